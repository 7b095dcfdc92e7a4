# Top-level options of cowboy.
{ lib, pkgs, ... }:
let
  inherit (lib) mkEnableOption mkOption types;
  format = pkgs.formats.json { };
  optionTypes = import ../common/option-types.nix { inherit lib; };
  agentOptions = import ./agent-options.nix { inherit lib format; };

  # Set by services.tamq.
  tamqDirectory = mkOption {
    type = types.str;
    default = "/run/tamq";
    internal = true;
    description = "Has the folder with the TAMQ's socket of each user.";
  };
in
{
  options.services.cowboy = {
    enable = mkEnableOption "cowboy, which carries messages to AI agents and their replies back";

    package = mkOption {
      type = types.package;
      default = pkgs.corral or (pkgs.callPackage ../../services/corral/package.nix { });
      defaultText = lib.literalExpression "pkgs.corral, from the overlay or built here";
      description = "The package with the program `cowboy`.";
    };

    agents = mkOption {
      type = types.attrsOf (types.submodule agentOptions);
      default = { };
      example = lib.literalExpression ''
        {
          scout = {
            runner = { kind = "exec"; command = [ "my-agent" ]; };
            sources.a2a = { };
            path = [ pkgs.my-agent ];
          };
        }
      '';
      description = "The agents of this host.";
    };

    drainOnSwitch = mkOption {
      type = types.bool;
      default = true;
      example = false;
      description = ''
        Whether to stop new starts and wait up to five minutes for running turns, before a switch or
        a changed secret restarts a runner. If false, the restart interrupts them at once.
      '';
    };

    inherit tamqDirectory;

    runtimeDir = mkOption {
      type = optionTypes.runDirectory;
      default = "/run/cowboy";
      example = "/run/agents";
      description = "Directory of the sockets, the ACL file and the operator's environment.";
    };

    metrics = {
      directory = mkOption {
        type = types.nullOr (types.strMatching "/[A-Za-z0-9._/-]+");
        default = null;
        example = "/var/lib/node-exporter-text-files";
        description = ''
          Directory for node exporter textfile metrics, writable by the group `corral-metrics`.
          Unset: no metrics.
        '';
      };

      rules = optionTypes.ourFile ../../monitoring/cowboy.rules.yml ''
        Alert rules on these metrics, each with a runbook:
        `services.prometheus.ruleFiles = [ config.services.cowboy.metrics.rules ];`
      '';

      dashboard = optionTypes.ourFile ../../monitoring/cowboy.dashboard.json ''
        A dashboard of these metrics for Grafana: the `options.path` of a provider in
        `services.grafana.provision.dashboards.settings`.
      '';
    };

    operator.environmentFile = mkOption {
      type = types.path;
      readOnly = true;
      description = ''
        Root-only shell file that sets `REDIS_URL`, `REDISCLI_AUTH` and a `PATH` whose `redis-cli`
        logs in as `operator`. `cowboy` reads it automatically.
      '';
    };

    secrets = {
      directory = mkOption {
        type = optionTypes.secretPath;
        default = "/var/lib/cowboy/secrets";
        example = "/persist/cowboy-secrets";
        description = "Root-only directory of the generated Redis passwords.";
      };
      files = mkOption {
        type = types.attrsOf optionTypes.secretPath;
        default = { };
        example = {
          redis-agent-scout = "/run/secrets/redis-agent-scout";
        };
        description = ''
          Redis password files to use instead of generated ones, by credential:
          `redis-agent-<agent>`, `redis-source.<agent>.<source>`, `redis-operator` or
          `redis-metrics`. A password has 16 to 512 of the characters `A-Z a-z 0-9 . _ ~ + / = -`.
        '';
      };
    };
  };
}
