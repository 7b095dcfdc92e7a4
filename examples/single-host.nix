# Synapse, the bridge, the gateway, Redis and one agent on one host. Replace the names, the file
# system, the boot loader and the command.
{ lib, pkgs, ... }:
{
  services = {
    corral.enable = true;
    # The bridge uses the Unix socket, so close the loopback port.
    postgresql.settings.listen_addresses = lib.mkForce "";

    cowboy.agents.scout = {
      # Each entry becomes one run: the prompt is its standard input, its output is the reply.
      runner = {
        kind = "exec";
        command = [
          "tr"
          "a-z"
          "A-Z"
        ];
        turn_timeout_s = 120;
      };
      path = [ pkgs.coreutils ];

      # Messages from rooms arrive through this source.
      sources.a2a = { };
      # Echoes each message, for testing.
      sources.echo.runner.kind = "echo";
    };

    matrix-synapse = {
      enable = true;
      settings = {
        server_name = "example.org";
        # SQLite is enough for a small server. For PostgreSQL, remove this line and follow the NixOS
        # manual before the first switch: `initialScript` runs only when the cluster is created.
        database.name = "sqlite3";
        # Synapse generates this secret, and root registers users with it.
        registration_shared_secret_path = "/var/lib/matrix-synapse/registration-secret";
      };
    };
  };

  networking.hostName = "corral";
  fileSystems."/" = lib.mkDefault {
    device = "/dev/disk/by-label/nixos";
    fsType = "ext4";
  };
  boot.loader.grub.device = lib.mkDefault "/dev/vda";
  documentation.nixos.enable = lib.mkDefault false;
  system.stateVersion = "26.11";
}
