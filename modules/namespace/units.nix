# The unit that creates the network namespace. The namespace has a loopback interface and, with
# `egress`, a veth pair.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.cowboy;
  derived = import ../cowboy/derived.nix { inherit lib cfg; };
  inherit (cfg.namespace) egress hostAddress insideAddress;
  rules = import ./rules.nix { inherit lib cfg; };

  # These are files and not part of the unit, so that a change reloads it and restarts no member.
  files = {
    "cowboy/namespace.nft" = rules.inside;
    "cowboy/namespace-host.nft" = rules.host;
    "cowboy/namespace.addresses" =
      lib.optionalString (egress != [ ]) "${hostAddress} ${insideAddress}" + "\n";
  };

  membership = {
    version = 1;
    inherit (cfg.namespace) name;
    path = derived.namespacePath;
    inherit (derived) members;
  };
in
{
  config = lib.mkIf cfg.enable {
    systemd.services.cowboy-ns = {
      description = "Network namespace of cowboy";
      wantedBy = [ "multi-user.target" ];
      path = [
        pkgs.iproute2
        pkgs.nftables
        pkgs.util-linux
      ];
      # A restart propagates to dependent units. A stop and a start would leave them stopped.
      stopIfChanged = false;
      startLimitIntervalSec = 0;
      environment = {
        NAMESPACE = cfg.namespace.name;
        RULES = "/etc/cowboy/namespace.nft";
        HOST_RULES = "/etc/cowboy/namespace-host.nft";
        ADDRESSES = "/etc/cowboy/namespace.addresses";
      };
      # The host's firewall may flush all tables when it loads.
      after = [ "nftables.service" ];
      unitConfig.ReloadPropagatedFrom = "nftables.service";
      reloadTriggers = lib.attrValues files;
      reload = builtins.readFile ./up.sh;
      script = builtins.readFile ./up.sh;
      preStop = builtins.readFile ./down.sh;
      serviceConfig = {
        Type = "oneshot";
        TimeoutStartSec = lib.mkDefault "5min";
        RemainAfterExit = true;
        # Other units must see the mount at /run/netns, so this unit has no file system sandbox.
        PrivateMounts = false;
        CapabilityBoundingSet = [
          "CAP_NET_ADMIN"
          "CAP_SYS_ADMIN"
        ];
        NoNewPrivileges = true;
        LockPersonality = true;
        MemoryDenyWriteExecute = true;
        RestrictRealtime = true;
        RestrictSUIDSGID = true;
        SystemCallArchitectures = "native";
        UMask = "0022";
      };
    };

    environment.etc = lib.mapAttrs (_: text: { inherit text; }) files // {
      # Operator commands enter the namespace named here to reach Redis.
      "cowboy/namespace.json" = lib.mkIf derived.localRedis {
        text = builtins.toJSON membership + "\n";
      };
    };

    networking = lib.mkIf (egress != [ ]) {
      nat = {
        enable = true;
        internalInterfaces = [ cfg.namespace.name ];
      };
      dhcpcd.denyInterfaces = [ cfg.namespace.name ];
      networkmanager.unmanaged = [ "interface-name:${cfg.namespace.name}" ];
    };
  };
}
