# Options of one agent.
{ lib, format }:
let
  inherit (lib) mkOption types;
  optionTypes = import ../common/option-types.nix { inherit lib; };
  sourceOptions = import ./source-options.nix { inherit lib; };

  settings = types.submodule {
    freeformType = format.type;
    options = {
      redis_protocol = mkOption {
        type = types.enum [
          2
          3
        ];
        default = 3;
        example = 2;
        description = "Version of the Redis protocol, RESP2 or RESP3.";
      };
    };
  };
in
{ name, config, ... }:
{
  options = {
    enable = mkOption {
      type = types.bool;
      default = true;
      example = false;
      description = ''
        Whether to run this agent. A disabled agent keeps its ledger and streams, but has no
        identity, units or users.
      '';
    };
    name = mkOption {
      type = optionTypes.agentName;
      default = name;
      readOnly = true;
      internal = true;
      description = "The agent's name.";
    };
    user = mkOption {
      type = optionTypes.userName;
      default = name;
      defaultText = lib.literalMD "the agent's name";
      example = "alice";
      description = ''
        User of the runner and its runs. The daemon has another user, so runs cannot read the ledger
        or the Redis password.
      '';
    };
    createUser = mkOption {
      type = types.bool;
      default = config.user == name;
      defaultText = lib.literalMD "true when `user` is the agent's name";
      example = false;
      description = "Whether to create `user` as a system user.";
    };
    sources = mkOption {
      type = types.attrsOf (types.submodule (sourceOptions.source config));
      default = { };
      example = lib.literalExpression ''{ a2a = { ack = "reply"; }; }'';
      description = "Message sources of the agent. Each has an inbox and an outbox.";
    };
    runner = mkOption {
      type = types.nullOr (sourceOptions.runner config);
      default = null;
      example = {
        kind = "exec";
        command = [ "my-agent" ];
      };
      description = "Default runner of the agent's sources.";
    };
    limits = mkOption {
      type = types.submodule sourceOptions.limits;
      default = { };
      example = {
        turns_concurrent_max = 4;
      };
      description = "Limits over all sources of the agent together.";
    };
    unattended = mkOption {
      type = types.bool;
      default = false;
      example = true;
      description = ''
        Whether a coding agent gets, as defaults, what `corral up --unattended` saves: `isolate`, a
        `mode` in which a model reviews commands, `auto_continue`, a long `turn_timeout_s`, and its
        only project as `default_project`.
      '';
    };
    isolate = mkOption {
      type = types.bool;
      default = config.unattended;
      defaultText = lib.literalMD "the value of `unattended`";
      example = true;
      description = ''
        Whether to give each person, group room and webhook a sandbox with its own home. Sandboxes
        do not reach `namespace.egress`; use `hostServices`.
      '';
    };
    owner = mkOption {
      type = types.nullOr (types.strMatching "@[^:* ]+:[^* ]+");
      default = null;
      example = "@alice:example.org";
      description = ''
        With `isolate`, the person whose direct chats work in the runner's `working_directory`.
        The first owner stays.
      '';
    };
    sandbox = {
      readable = mkOption {
        type = types.listOf (types.strMatching "/.*");
        default = [ ];
        example = [ "/srv/handbook" ];
        description = "With `isolate`, further paths that every sandbox can read.";
      };
      writable = mkOption {
        type = types.listOf (types.strMatching "/.*");
        default = [ ];
        example = [ "/srv/exchange" ];
        description = "With `isolate`, further paths that every sandbox can write.";
      };
    };
    resources = {
      memoryMax = mkOption {
        type = types.nullOr (types.strMatching "[1-9][0-9]*([.][0-9]+)?[MGT]|([1-9][0-9]?|100)%");
        default = "80%";
        example = "4G";
        description = ''
          Memory limit of the runner and all its runs, which then use no swap. A run that is killed
          at the limit gets a notice. `null` removes the limit.
        '';
      };
      sharedMemoryMax = mkOption {
        type = types.nullOr (types.strMatching "[1-9][0-9]*[MGT]|([1-9][0-9]?|100)%");
        default = null;
        example = "1G";
        description = ''
          Size of the agent's private `/dev/shm`. Its files count against `memoryMax`, and are
          deleted when the runner stops. Unset: a quarter of `memoryMax`, or of the host's memory.
        '';
      };
      cpuQuota = mkOption {
        type = types.nullOr (types.strMatching "[1-9][0-9]*%");
        default = null;
        example = "200%";
        description = "CPU limit, where 100% is one core. Runs are throttled, not killed.";
      };
      tasksMax = mkOption {
        type = types.nullOr types.ints.positive;
        default = null;
        example = 512;
        description = "Limit on processes and threads. Unset: systemd's `DefaultTasksMax`.";
      };
    };
    settings = mkOption {
      type = settings;
      default = { };
      example = {
        redis_protocol = 2;
      };
      description = ''
        Extra settings of the daemon and the runner; see the settings reference. They are stored in
        the Nix store, so do not put secrets here.
      '';
    };
    environmentFiles = mkOption {
      type = types.listOf optionTypes.secretPath;
      default = [ ];
      example = [ "/run/secrets/scout.env" ];
      description = ''
        Environment files for runs, in the format of systemd's `EnvironmentFile=`. Runs can read and
        disclose these values, so use `apis` for API keys.
      '';
    };
    credentials = mkOption {
      type = types.attrsOf optionTypes.secretPath;
      default = { };
      example = {
        api-key = "/run/secrets/scout-api-key";
      };
      description = ''
        systemd credentials for runs, which find each as a file in `$CREDENTIALS_DIRECTORY`. Use
        `apis` for API keys.
      '';
    };
    path = mkOption {
      type = types.listOf (types.either types.path types.package);
      default = [ ];
      example = lib.literalExpression "[ pkgs.git pkgs.my-agent ]";
      description = ''
        Packages on the `PATH` of runs, also in a login shell. They come before bash, coreutils and
        the packages of the agent's user and of the system.
      '';
    };
  };
}
