# Options for the programs' settings. A null value is omitted, so the program's default applies.
{ lib }:
let
  inherit (lib) mkOption types;

  integerType =
    schema:
    if schema ? minimum && schema ? maximum then
      types.ints.between schema.minimum schema.maximum
    else if schema.minimum or (-1) > 0 then
      types.ints.positive
    else if schema.minimum or (-1) == 0 then
      types.ints.unsigned
    else
      types.int;

  typeOf =
    schema:
    {
      any = types.anything;
      boolean = types.bool;
      enum = types.enum schema.choices;
      integer = integerType schema;
      list = types.listOf (typeOf schema.of);
      map = types.attrsOf (typeOf schema.of);
      inherit (types) number;
      numberOrFalse = types.either types.number (types.enum [ false ]);
      record = types.submodule { options = lib.mapAttrs (_: optionOf) schema.settings; };
      string = types.str;
    }
    .${schema.type};

  optionOf =
    schema:
    let
      hasDefault = schema.keepDefault or false;
      isOptional = !hasDefault && !schema.required or false;
      type = schema.nixType or (typeOf schema);
    in
    mkOption (
      builtins.intersectAttrs {
        description = null;
        example = null;
      } schema
      // {
        type = if isOptional then types.nullOr type else type;
      }
      // lib.optionalAttrs isOptional { default = null; }
      // lib.optionalAttrs hasDefault { inherit (schema) default; }
      // lib.optionalAttrs ((schema.of or schema) ? settings) { visible = "shallow"; }
    );
in
rec {
  schemas = import ../lib/schemas.nix;

  # One option for each setting of a model. `changes` adjusts single settings: `example`,
  # `description`, `nixType`, a `note` that follows the description, or `keepDefault` for an option
  # whose default is the `default` and not null.
  optionsOf =
    model: changes:
    let
      change =
        name: given:
        model.${name}
        // lib.optionalAttrs (given ? note) {
          description = "${model.${name}.description} ${given.note}";
        }
        // given;
    in
    lib.mapAttrs (_: optionOf) (model // lib.mapAttrs change changes);

  # The values of such options as the program reads them, at any depth.
  withoutUnset =
    value:
    if builtins.isList value then
      map withoutUnset value
    else if builtins.isAttrs value && !lib.isDerivation value then
      lib.mapAttrs (_: withoutUnset) (lib.filterAttrs (_: one: one != null) value)
    else
      value;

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
