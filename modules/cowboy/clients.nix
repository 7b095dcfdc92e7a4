# Producers on this host. Each gets access to Redis and the password of its source.
{ config, lib, ... }:
let
  cfg = config.services.cowboy;
  derived = import ./derived.nix { inherit lib cfg; };

  client =
    { unit, credential, ... }:
    {
      ${derived.serviceName unit} = lib.mkMerge [
        derived.redisNetwork
        derived.holder
        { serviceConfig.LoadCredential = [ (derived.loadCredential credential credential) ]; }
      ];
    };
in
{
  config = lib.mkIf cfg.enable { systemd.services = lib.mkMerge (map client derived.clients); };
}
