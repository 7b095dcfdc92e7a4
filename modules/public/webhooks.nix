# Room for a burst of webhook deliveries. GitHub and Gitea never retry one that is refused.
{ config, lib, ... }:
let
  inherit (config.services.corral.public) enable;
  bridge = config.services.a2a-bridge;
  burst = 64;
  # Webhooks get half of a room's queue, which cannot be larger than the global one.
  capacity = lib.min (2 * burst) (lib.defaultTo 256 bridge.settings.global_queue_capacity);
  hook = _: { burst = lib.mkIf enable (lib.mkDefault burst); };
in
{
  options.services.a2a-bridge.webhooks = lib.mkOption {
    type = lib.types.attrsOf (lib.types.submodule hook);
  };

  config = lib.mkIf (enable && bridge.webhooks != { }) {
    services.a2a-bridge.settings.room_queue_capacity = lib.mkDefault capacity;
  };
}
