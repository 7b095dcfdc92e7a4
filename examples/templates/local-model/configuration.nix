# The machine and its homeserver. Replace the names, the file system and the boot loader.
{ lib, ... }:
{
  services = {
    corral = {
      enable = true;
      backup.enable = true;
    };

    a2a-bridge = {
      encryption.enable = true;
      settings.order = "conversation";
      settings.merge_messages = true;
      # Unset, every user of this homeserver may invite and address the agents.
      # settings.allowed_senders = [ "@alice:example.org" ];
    };

    matrix-synapse = {
      enable = true;
      settings = {
        server_name = "example.org";
        database.name = "sqlite3";
        registration_shared_secret_path = "/var/lib/matrix-synapse/registration-secret";
      };
    };

    # The bridge uses the Unix socket.
    postgresql.settings.listen_addresses = lib.mkForce "";
  };

  networking.hostName = "corral";
  fileSystems."/" = {
    device = "/dev/disk/by-label/nixos";
    fsType = "ext4";
  };
  boot.loader.grub.device = "/dev/vda";
  documentation.nixos.enable = false;
  system.stateVersion = "26.05";
}
