# Declared schedules. The bridge validates them when its settings are built.
{ lib, ... }:
let
  inherit (lib) mkOption types;
  inherit (import ../common/settings-options.nix { inherit lib; }) optionsOf schemas;

  schedule.options = optionsOf schemas.schedule {
    when.note = "The default zone is `settings.time_zone`.";
    prompt.note = "It is stored in the Nix store.";
  };
in
{
  options.services.a2a-bridge.schedules = mkOption {
    type = types.attrsOf (types.submodule schedule);
    default = { };
    example.morning = {
      when = "every weekday at 08:00";
      agent = "scout";
      room = "@alice:example.org";
      prompt = "Summarise what changed since yesterday.";
    };
    description = "Prompts that an agent gets at set times, by name.";
  };
}
