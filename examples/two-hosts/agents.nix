# The agents' host: an agent, the gateway and a second bridge worker. The worker takes over running
# jobs if the bridge of rooms.nix dies.
{ lib, pkgs, ... }:
{
  imports = [ ./both.nix ];

  services = {
    # cowboy, the gateway with every agent, the bridge.
    corral.enable = true;

    cowboy.agents.scout = {
      runner = {
        kind = "exec";
        command = [
          "tr"
          "a-z"
          "A-Z"
        ];
      };
      path = [ pkgs.coreutils ];
    };

    a2a-gateway = {
      # A proxy forwards this address to the gateway's Unix socket.
      listen = [ "192.0.2.20:8080" ];
      clients.bridge.tokenFile = "/run/secrets/gateway-bridge";
    };

    a2a-bridge = {
      database = {
        createLocally = false;
        # postgresql://a2a-bridge:PASSWORD@192.0.2.10/a2a-bridge
        urlFile = "/run/secrets/bridge-database";
      };
      # Synapse sends transactions only to the bridge on its own host.
      settings.takes_transactions = false;
    };
  };

  networking.firewall.interfaces.wg0.allowedTCPPorts = [ 8080 ];

  networking.hostName = "agents";
  fileSystems."/" = lib.mkDefault {
    device = "/dev/disk/by-label/nixos";
    fsType = "ext4";
  };
  boot.loader.grub.device = lib.mkDefault "/dev/vda";
  documentation.nixos.enable = lib.mkDefault false;
  system.stateVersion = "26.11";
}
