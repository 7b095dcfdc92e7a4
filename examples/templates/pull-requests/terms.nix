# What you agree to by using this template.
{
  # The subscriber agreement of Let's Encrypt: https://letsencrypt.org/repository/
  security.acme.acceptTerms = true;
  # Claude Code's licence.
  nixpkgs.config.allowUnfreePackages = [ "claude-code" ];
}
