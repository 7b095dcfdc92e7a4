# Claude Code over ACP. It asks before it uses a tool, and it never holds the API key.
{
  config,
  lib,
  pkgs,
  ...
}:
{
  sops = {
    age.keyFile = lib.mkDefault "/var/lib/sops-nix/key.txt";
    # Create this file with sops, with an entry `anthropic-key`. To keep it in the flake instead,
    # set ./secrets.yaml here and remove validateSopsFiles.
    secrets.anthropic-key.sopsFile = "/var/lib/sops-nix/secrets.yaml";
    validateSopsFiles = lib.mkDefault false;
  };

  nixpkgs.config.allowUnfreePackages = [ "claude-code" ];

  services.cowboy.agents.claude = {
    runner.preset = "claude";
    # Each person, group room and webhook gets a sandbox with its own home.
    isolate = true;
    path = [
      pkgs.claude-agent-acp
      pkgs.git
    ];
    apis.anthropic.keyFile = config.sops.secrets.anthropic-key.path;
    # Its network is closed. Allow the package registries that it needs. A project's `tokenFile`
    # needs no entry for its forge.
    egress.allowedHosts = [ ];
    resources = {
      memoryMax = "4G";
      cpuQuota = "200%";
      tasksMax = 1024;
    };
  };
}
