# Helpers for optional settings. A null value is omitted, so the program's default applies.
{ lib }:
let
  inherit (lib) mkOption types;
in
rec {
  setting =
    type: example: description:
    mkOption {
      type = types.nullOr type;
      default = null;
      inherit example description;
    };
  count = setting types.ints.positive;
  time = setting types.number;
}
