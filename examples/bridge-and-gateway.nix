# The preset with a remote homeserver and a remote PostgreSQL. The homeserver calls this host and
# needs a copy of the registration.
{ lib, pkgs, ... }:
{
  services = {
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

    a2a-gateway.agents.scout.description = "Says it louder.";

    a2a-bridge = {
      homeserver = {
        url = "https://matrix.example.org";
        domain = "example.org";
      };
      database = {
        createLocally = false;
        urlFile = "/run/secrets/bridge-database";
      };
      agents.scout.display_name = "Scout";
      settings.listen_host = "192.0.2.7";
    };
  };

  networking.firewall.allowedTCPPorts = [ 29331 ];

  networking.hostName = "corral";
  fileSystems."/" = lib.mkDefault {
    device = "/dev/disk/by-label/nixos";
    fsType = "ext4";
  };
  boot.loader.grub.device = lib.mkDefault "/dev/vda";
  documentation.nixos.enable = lib.mkDefault false;
  system.stateVersion = "26.11";
}
