# Options of a source and its runner. A null value is omitted from sources.json, so cowboy's default
# applies.
{ lib }:
let
  inherit (lib) mkOption types;
  optionTypes = import ../common/option-types.nix { inherit lib; };
  inherit (import ../common/settings-options.nix { inherit lib; }) count setting;
  limit = lib.flip count;

  presets = lib.importJSON ../../python/corral/cowboy/presets.json;

  # Each value of a preset is a default, so one variable can be overridden by itself.
  fromPreset =
    { config, ... }:
    let
      preset = presets.${config.preset}.runner;
    in
    {
      config = lib.mkIf (config.preset != null) {
        kind = lib.mkDefault preset.kind;
        command = lib.mkDefault preset.command;
        mode = lib.mkDefault (preset.mode or null);
        linked_files = lib.mkDefault (preset.linked_files or null);
        environment = lib.mapAttrs (_: lib.mkDefault) (preset.environment or { });
      };
    };

  runner = types.submodule {
    imports = [ fromPreset ];
    options = {
      kind = mkOption {
        type = types.enum [
          "exec"
          "acp"
          "tamq"
          "echo"
        ];
        example = "exec";
        description = ''
          `exec` runs a program per message. `acp` talks to an Agent Client Protocol agent. `tamq`
          wakes a terminal session of the agent's user. `echo` returns the message.
        '';
      };
      preset = setting (types.enum (lib.attrNames presets)) "claude" ''
        Sets `kind`, `command`, `environment`, `mode` and `linked_files` for a known ACP agent. Add
        the agent's package to `path`.
      '';
      permissions = setting (types.enum [
        "ask"
        "deny"
        "allow"
      ]) "deny" "For `acp`: policy for permission requests. Unset: ask the sender.";
      approval_timeout_s = limit "For `acp`: a request is denied after this time." 300;
      processes_max = limit "For `acp`: maximum warm agent processes, one per channel." 8;
      idle_timeout_s = limit "For `acp`: an idle agent process stops after this time." 1800;
      background_timeout_s = limit ''
        For `acp` with `late_output`: background work stops this long after the last turn.
      '' 28800;
      background_max = setting types.ints.unsigned 4 ''
        For `acp` with `late_output`: processes with background work, beyond `processes_max`.
      '';
      mode = setting types.str "plan" "For `acp`: the session mode.";
      modes = setting (types.listOf types.str) [ "plan" ] ''
        For `acp`: modes that a sender may choose with `!mode`. Unset: `plan` and `read-only`.
      '';
      allow_always = setting types.bool true ''
        For `acp`: whether a sender may answer "always" to a permission request.
      '';
      redact_secrets = setting types.bool true ''
        For `exec`: whether the program's credentials are replaced in its replies. Unset: false.
      '';
      linked_files = setting (types.enum [
        "ignore"
        "send"
        "offer"
      ]) "ignore" "For `acp`: `send` attaches linked files; `offer` also tells the agent so.";
      mcp_servers = mkOption {
        type = types.nullOr (types.attrsOf (types.attrsOf types.anything));
        default = null;
        example.github = {
          command = "github-mcp-server";
          args = [ "stdio" ];
          env_files.GITHUB_PERSONAL_ACCESS_TOKEN = "github-token";
        };
        description = ''
          For `acp`: MCP servers by name. A local one has `command`, `args`, `env` and `env_files`.
          A remote one has `url`, `type`, `headers`, `header_files` and `token_file`. Each file is
          the name of one of the agent's `credentials`, or an absolute path.
        '';
      };
      working_directory = setting (types.strMatching "/.*") "/srv/shop" ''
        For `acp`: the working directory. Unset: one directory per channel.
      '';
      repo = mkOption {
        type = types.nullOr types.str;
        default = null;
        example = "shop";
        description = "For `tamq`: the repository that the session serves, as gita names it.";
      };
      command = mkOption {
        type = types.listOf types.str;
        default = [ ];
        example = [
          "my-agent"
          "--answer"
        ];
        description = ''
          For `exec` and `acp`: program and arguments, run without a shell. The program is an
          absolute path or a name in the agent's `path`.
        '';
      };
      output = mkOption {
        type = types.nullOr (
          types.enum [
            "text"
            "json"
          ]
        );
        default = null;
        example = "json";
        description = "Whether the output of `exec` is the reply, or a JSON envelope of it.";
      };
      environment = mkOption {
        type = types.attrsOf types.str;
        default = { };
        example = {
          LANG = "C.UTF-8";
        };
        description = ''
          For `exec` and `acp`: extra environment variables. They are stored in the Nix store, so do
          not put secrets here.
        '';
      };
      turn_timeout_s = limit "Timeout of one turn. Unset: 600 s, or 3600 s for `tamq`." 120;
      reply_max_bytes = limit "Longest reply, in bytes." 65536;
    };
  };
in
{
  inherit runner;

  limits.options.turns_concurrent_max = limit "Maximum concurrent runs over all sources." 16;

  source =
    { name, ... }:
    {
      options = {
        name = optionTypes.checkedName name;
        runner = mkOption {
          type = types.nullOr runner;
          default = null;
          example = {
            kind = "echo";
          };
          description = "Runner of this source. Unset: the agent's `runner`.";
        };
        ack = mkOption {
          type = types.enum [
            "dispatch"
            "reply"
          ];
          default = "dispatch";
          example = "reply";
          description = "Acknowledge an entry when it is handed to the runner, or with its reply.";
        };
        on_interrupt = mkOption {
          type = types.enum [
            "notify"
            "resume"
            "hold"
          ];
          default = "notify";
          example = "hold";
          description = ''
            Handling of an interrupted turn: `notify` the sender, `resume` it, or `hold` it for the
            operator.
          '';
        };
        read_count = mkOption {
          type = types.ints.between 1 1000;
          default = 10;
          example = 100;
          description = "Maximum entries per read.";
        };
        reclaim_idle_ms = mkOption {
          type = types.ints.between 100 86400000;
          default = 600000;
          example = 60000;
          description = "An entry that is pending for longer is claimed again.";
        };
        progress = setting types.bool true ''
          Whether `acp` runners write progress entries to the outbox. It is enabled for the
          gateway's source.
        '';
        late_output = setting types.bool true ''
          Whether posts, and what `acp` runners send between turns, are written to the outbox. It
          is enabled for the gateway's source.
        '';
        late_per_hour_max = limit "Limit on posts, and on late messages, per channel and hour." 120;
        schedule_tool = setting types.bool true ''
          Whether `acp` agents get the tool that asks the bridge for schedules. It is enabled for
          the gateway's source if the bridge runs on this host.
        '';
        attachments_max_bytes = setting (types.ints.between 0 8388608) 1048576 ''
          Maximum size of an entry's encoded attachments.
        '';
        ack_attempts_max = limit "Attempt limit for one acknowledgement." 5;
        backlog_max = limit "Maximum open turns. Reading pauses at this limit." 1000;
        block_ms = limit "How long an idle read waits for an entry." 2000;
        channel_backlog_max = limit "Maximum open turns per channel." 100;
        content_max_bytes = limit "Longest content of an entry." 1048576;
        dispatch_attempts_max = limit "Maximum attempts to start one turn." 3;
        metadata_max_bytes = limit "Longest value of any other field of an entry." 1024;
        outbox_attempts_max = limit "Maximum attempts to write one reply to the outbox." 10;
        retention_h = limit "Retention period of finished turns." 24;
        trim_interval_ms = limit "Interval between trims of the inbox." 1000;
        turns_concurrent_max = limit "Maximum concurrent runs of this source." 4;
        client.units = mkOption {
          type = types.listOf optionTypes.serviceUnit;
          default = [ ];
          example = [ "a2a-gateway.service" ];
          description = ''
            Your services that write this inbox and read its outbox. Each joins the namespace of a
            local Redis and gets the systemd credential `redis-source.<agent>.<source>`.
          '';
        };
      };
    };
}
