# The local Redis: nixpkgs' module, in the namespace, with durable writes and an ACL.
{ config, lib, ... }:
let
  cfg = config.services.cowboy;
  derived = import ../cowboy/derived.nix { inherit lib cfg; };
  inherit (derived.topology.redis) settings;
  data = config.services.redis.servers.cowboy.settings.dir;

  # Options of nixpkgs' module; the other settings are written as they are.
  own = [
    "appendonly"
    "appendfsync"
    "maxclients"
  ];
in
{
  config = lib.mkIf (cfg.enable && derived.localRedis) {
    services.redis.servers.cowboy = {
      enable = true;
      bind = lib.mkDefault "127.0.0.1";
      inherit (cfg.redis) port;
      # A socket in a directory can be reached from every network namespace.
      unixSocket = lib.mkDefault null;
      appendOnly = lib.mkDefault true;
      appendFsync = lib.mkDefault settings.appendfsync;
      databases = 1;
      # Durability is the append-only file alone.
      save = [ ];
      maxclients = lib.mkIf (settings ? maxclients) (lib.toInt settings.maxclients);
      settings = removeAttrs settings own // {
        aclfile = derived.aclFile;
      };
    };

    systemd.services.redis-cowboy = lib.mkMerge [
      derived.membership
      derived.holder
      {
        startLimitIntervalSec = 0;
        serviceConfig = {
          ExecStartPre = [
            # Without its manifest, Redis would start empty and overwrite its data.
            "${lib.getExe' cfg.package "cowboy"} check-aof ${data}/appendonlydir"
            # A power cut can leave zero bytes at the end of the append-only file.
            "-${lib.getExe' cfg.package "cowboy"} strip-aof-zeros ${data}/appendonlydir"
          ];
          Restart = "always";
          RestartSec = "1s";
          # The server is ready when it has read its append-only file, however long that takes.
          TimeoutStartSec = "15min";
        };
      }
    ];
  };
}
