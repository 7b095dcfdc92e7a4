# Options of a source and its runner. A null value is omitted from sources.json, so cowboy's default
# applies.
{ lib }:
let
  inherit (lib) mkOption types;
  optionTypes = import ../common/option-types.nix { inherit lib; };
  inherit (import ../common/settings-options.nix { inherit lib; }) optionsOf schemas setting;

  presets = lib.importJSON ../../python/corral/runner/vendors/presets.json;

  unattended = import ./unattended.nix { inherit lib; };

  # Each value of a preset is a default, so one variable can be overridden by itself. The mode and
  # the turn's timeout also yield to `unattended`.
  fromPreset =
    { config, ... }:
    let
      preset = presets.${config.preset}.runner;
    in
    {
      config = lib.mkIf (config.preset != null) {
        kind = lib.mkDefault preset.kind;
        command = lib.mkDefault preset.command;
        mode = lib.mkOverride 1200 (preset.mode or null);
        linked_files = lib.mkDefault (preset.linked_files or null);
        shared_memory = lib.mkDefault (preset.shared_memory or null);
        turn_timeout_s = lib.mkOverride 1200 preset.turn_timeout_s;
        approval_timeout_s = lib.mkDefault preset.approval_timeout_s;
        environment = lib.mapAttrs (_: lib.mkDefault) (preset.environment or { });
      };
    };

  # One option serves every kind of runner that has the setting. The module derives `socket`.
  runnerSettings = builtins.zipAttrsWith (_: mergeKinds) (
    lib.mapAttrsToList (
      kind: model:
      lib.mapAttrs (_: schema: schema // { inherit kind; }) (removeAttrs model [ "socket" ])
    ) schemas.runners
  );
  mergeKinds =
    variants:
    let
      first = lib.head variants;
    in
    first
    // lib.optionalAttrs (first ? maximum) {
      maximum = lib.foldl' lib.max first.maximum (lib.catAttrs "maximum" variants);
    }
    // {
      required = false;
      description = lib.concatMapStringsSep "\n" (
        schema: "For `${schema.kind}`: ${schema.description}"
      ) variants;
    };

  withDefault = default: {
    inherit default;
    keepDefault = true;
  };

  runnerModule = {
    imports = [ fromPreset ];
    options =
      optionsOf runnerSettings {
        command = withDefault [ ] // {
          example = [
            "my-agent"
            "--answer"
          ];
          description = ''
            For `exec` and `acp`: program and arguments, run without a shell. The program is an
            absolute path or a name in the agent's `path`.
          '';
        };
        environment = withDefault { } // {
          example.LANG = "C.UTF-8";
          description = ''
            For `exec` and `acp`: extra environment variables. They are stored in the Nix store, so
            do not put secrets here.
          '';
        };
        mcp_servers = {
          example.github = {
            command = "github-mcp-server";
            args = [ "stdio" ];
            env_files.GITHUB_PERSONAL_ACCESS_TOKEN = "github-token";
          };
          note = "Each file is the name of one of the agent's `credentials`, or an absolute path.";
        };
        projects = {
          example.shop.path = "/srv/shop";
          of = lib.recursiveUpdate runnerSettings.projects.of {
            settings.tokenFile.nixType = optionTypes.secretPath;
          };
          note = ''
            The agent's user must be able to read each path, and to write a shared one. A clone adds
            git to its `path`. With `isolate`, the key `tokenFile` names a file with the forge's
            token, which runs never see. It opens the hosts of `forge_url`, by default GitHub's, to
            the runner and to no sandbox.
            With `follow = "fix"` or `issue_label`, everybody who may write the repository can steer
            the agent and spend money, up to the bridge's `unprompted_budget`.
          '';
        };
        transcriber = {
          example = [ "transcribe" ];
          note = "The program is an absolute path or a name in the agent's `path`.";
        };
        working_directory.nixType = types.strMatching "/.*";
      }
      // {
        kind = mkOption {
          type = types.enum (lib.attrNames schemas.runners);
          example = "exec";
          description = ''
            `exec` runs a program per message. `acp` talks to an Agent Client Protocol agent. `tamq`
            wakes a terminal session of the agent's user. `echo` returns the message.
          '';
        };
        preset = setting (types.enum (lib.attrNames presets)) "claude" ''
          Sets `kind`, `command`, `environment`, `mode`, `linked_files`, `shared_memory` and longer
          timeouts for a known ACP agent. Add the agent's package to `path`.
        '';
      };
  };

  # The type of a runner of the agent with these options.
  runner =
    agent:
    types.submodule [
      runnerModule
      (unattended agent)
    ];

  sourceSettings = optionsOf schemas.source (
    lib.mapAttrs (_: withDefault) (import ../lib/sources.nix).defaults
    // {
      progress.note = "It is enabled for the gateway's source.";
      late_output.note = "It is enabled for the gateway's source.";
      schedule_tool.note = "It is enabled for the gateway's source if the bridge is on this host.";
    }
  );
in
{
  inherit runner;

  limits.options = optionsOf schemas.limits { };

  source =
    agent:
    { name, ... }:
    {
      options = sourceSettings // {
        name = optionTypes.checkedName name;
        runner = mkOption {
          type = types.nullOr (runner agent);
          default = null;
          example = {
            kind = "echo";
          };
          description = "Runner of this source. Unset: the agent's `runner`.";
        };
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
