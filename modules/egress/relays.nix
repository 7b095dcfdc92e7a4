# Relays out of the namespace: systemd listens inside it, and systemd-socket-proxyd runs outside.
# The namespace's firewall limits each port to the users that may connect.
{ config, lib, ... }:
let
  cfg = config.services.cowboy;
  cowboy = import ../cowboy/derived.nix { inherit lib cfg; };
  derived = import ./derived.nix { inherit lib cfg; };
  inherit (cowboy.units) namespace;

  name = relay: "corral-relay-${relay.id}";
  each = f: lib.listToAttrs (map (relay: lib.nameValuePair (name relay) (f relay)) derived.relays);

  socket = relay: {
    description = "Port of the relay ${relay.id}";
    wantedBy = [
      "multi-user.target"
      namespace
    ];
    # By default, sockets start before all services, including the namespace.
    unitConfig.DefaultDependencies = false;
    bindsTo = [ namespace ];
    after = [ namespace ];
    # No run may bind the port first.
    before = map cowboy.names.runnerUnit (lib.attrNames cowboy.agents);
    listenStreams = [ "127.0.0.1:${toString relay.port}" ];
    socketConfig = {
      NetworkNamespacePath = cowboy.namespacePath;
      NoDelay = true;
      TriggerLimitIntervalSec = 0;
    };
  };

  service = relay: {
    description = "Relay ${relay.id} from the agents' namespace";
    requires = [ "${name relay}.socket" ];
    after = [ "${name relay}.socket" ] ++ lib.optional (relay ? unit) "${relay.unit}.service";
    # NixOS rebinds a changed socket only when its service changes too.
    restartTriggers = [ (toString relay.port) ];
    startLimitIntervalSec = 0;
    serviceConfig = import ./hardening.nix // {
      Type = "exec";
      ExecStart = "${config.systemd.package}/lib/systemd/systemd-socket-proxyd ${relay.target}";
      Restart = "on-failure";
      SupplementaryGroups = lib.optional (relay ? api) "corral-api";
    };
  };
in
{
  config.systemd = lib.mkIf cfg.enable {
    sockets = each socket;
    services = each service;
  };
}
