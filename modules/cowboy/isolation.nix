# What an agent with `isolate` needs beside its two units. isolation.json has only this host's paths
# and names, from which the runner plans its sandboxes.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.cowboy;
  derived = import ./derived.nix { inherit lib cfg; };
  inherit (derived) names serviceName;

  isolated = lib.filterAttrs (_: options: options.isolate) derived.agents;
  each = f: lib.mkMerge (lib.mapAttrsToList f isolated);

  hostServicesOf =
    options:
    map (name: "127.0.0.1:${toString cfg.hostServices.${name}.port}") (
      lib.filter (name: cfg.hostServices ? ${name}) options.hostServices
    );

  isolationText =
    agent: options:
    builtins.toJSON {
      state = derived.agentHome agent;
      owner = lib.defaultTo "" options.owner;
      client = derived.bridgeClient;
      allowed_hosts = options.egress.allowedHosts ++ hostServicesOf options;
      askable_hosts = options.egress.askableHosts;
      api_ports = lib.catAttrs "port" (lib.attrValues options.apis);
      credentials = lib.attrNames options.credentials;
      tokens = lib.listToAttrs (
        map (token: lib.nameValuePair token.variable token.credential) (derived.tokens options)
      );
      forges = lib.listToAttrs (
        map (forge: lib.nameValuePair forge.name forge.server.host) (
          lib.filter (forge: forge.server != null) (derived.forges options)
        )
      );
      inherit (options.sandbox) readable writable;
      hidden =
        derived.runnerSecrets options ++ lib.catAttrs "keyFile" (lib.attrValues options.apis);
    }
    + "\n";

  keyUnit = agent: "corral-post-key-${agent}";
  keyFile = agent: "/run/${keyUnit agent}/key";

  units =
    agent: options:
    let
      needsKey = {
        requires = [ "${keyUnit agent}.service" ];
        after = [ "${keyUnit agent}.service" ];
      };
    in
    {
      # With this key, `cowboy post` reaches only its own conversation. The key goes with its unit
      # when `isolate` is turned off, because runs then have no proof to show.
      ${keyUnit agent} = {
        description = "Key for the posts of agent ${agent}";
        startLimitIntervalSec = 0;
        script = "head -c 33 /dev/urandom | base64 -w 0 >${keyFile agent}";
        serviceConfig = import ../common/strict.nix // {
          Type = "oneshot";
          RemainAfterExit = true;
          TimeoutStartSec = lib.mkDefault "5min";
          User = options.user;
          Group = names.daemonUser agent;
          PrivateNetwork = true;
          RemoveIPC = false; # the user may be a person
          RuntimeDirectory = keyUnit agent;
          RuntimeDirectoryMode = "0750";
          UMask = "0027";
        };
      };
      ${serviceName (names.daemonUnit agent)} = needsKey;
      ${serviceName (names.runnerUnit agent)} = needsKey // {
        path = [ pkgs.bubblewrap ];
        restartTriggers = [ (isolationText agent options) ];
      };
    };

  runtimeFiles = agent: _: {
    "${derived.daemonDirectory agent}/post.key"."L+".argument = keyFile agent;
    # A sandbox shows this directory, which has the reply socket alone.
    "${derived.daemonDirectory agent}/reply".d = {
      mode = "0755";
      user = names.daemonUser agent;
      group = names.daemonUser agent;
    };
  };

  etc = agent: options: { "cowboy/${agent}/isolation.json".text = isolationText agent options; };
in
{
  config = lib.mkIf cfg.enable {
    environment.etc = each etc;
    systemd.services = each units;
    systemd.tmpfiles.settings."10-cowboy" = each runtimeFiles;
  };
}
