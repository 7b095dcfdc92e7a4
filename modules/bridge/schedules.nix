# Declared schedules. The bridge validates them when its settings are built.
{ lib, ... }:
let
  inherit (lib) mkOption types;
  inherit (import ../common/settings-options.nix { inherit lib; }) setting;
  text =
    example: description:
    mkOption {
      type = types.nonEmptyStr;
      inherit example description;
    };

  schedule.options = {
    when = text "every weekday at 08:00" ''
      When it runs, such as `every 2h` or `cron 0 9 * * 1-5`. A time zone may follow; the default is
      `settings.time_zone`.
    '';
    agent = text "scout" "The agent that is asked.";
    room = text "#ops:example.org" ''
      Id or alias of a room that the agent has joined, or a user id for their direct chat.
    '';
    prompt = text "Summarise what changed since yesterday." ''
      What the agent is asked. It is stored in the Nix store.
    '';
    owner = setting types.str "@alice:example.org" ''
      The user who gets notifications and approvals. Unset: approvals are denied.
    '';
    quiet = setting types.bool true "Whether a run with nothing to report posts nothing.";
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
