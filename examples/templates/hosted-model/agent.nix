# Claude Code over ACP. It asks before it uses a tool, and it never holds the API key.
{
  config,
  lib,
  pkgs,
  ...
}:
{
  sops = {
    # Create this file with sops, with an entry `anthropic-key`. To keep it in the flake instead,
    # set ./secrets.yaml here and remove validateSopsFiles.
    defaultSopsFile = "/var/lib/sops-nix/secrets.yaml";
    validateSopsFiles = false;
    age.keyFile = "/var/lib/sops-nix/key.txt";
    secrets.anthropic-key = { };
  };

  nixpkgs.config.allowUnfreePredicate = package: lib.hasPrefix "claude-" (lib.getName package);

  services.cowboy.agents.claude = {
    runner = {
      preset = "claude";
      turn_timeout_s = 1800;
    };
    path = [
      pkgs.claude-agent-acp
      pkgs.git
    ];
    apis.anthropic.keyFile = config.sops.secrets.anthropic-key.path;
    egress.allowedHosts = [
      "github.com"
      "*.githubusercontent.com"
    ];
    resources = {
      memoryMax = "4G";
      cpuQuota = "200%";
      tasksMax = 1024;
    };
  };
}
