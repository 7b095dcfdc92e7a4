# Shared option types. They reject at evaluation the values that would fail at run time.
{ lib }:
let
  names = import ../lib/names.nix;
  inherit (lib) types;
  matches =
    max_bytes: pattern: value:
    builtins.stringLength value <= max_bytes && builtins.match pattern value != null;
  isName = matches 31 "[a-z][a-z0-9-]*";
  checked =
    description: check:
    types.addCheck types.str check
    // {
      name = "checkedStr";
      inherit description;
    };

  octet = "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])";
  ipv4 = "${octet}([.]${octet}){3}";
  hostName = "[A-Za-z0-9][A-Za-z0-9-]*([.][A-Za-z0-9][A-Za-z0-9-]*)*";
  https = "https://((${hostName})(:([1-9][0-9]{0,4}))?)(/[A-Za-z0-9._~/-]*)?";
  portInRange =
    value:
    let
      found = builtins.match ".*:([0-9]+)(/.*)?" value;
    in
    found == null || lib.toInt (lib.head found) <= 65535;
in
rec {
  ipv4Address = checked "IPv4 address" (matches 15 ipv4);
  ipv4Network = checked "IPv4 address or network" (matches 18 "${ipv4}(/(3[0-2]|[12]?[0-9]))?");

  domainName = checked "DNS name in lower case" (
    value: matches 253 hostName value && value == lib.toLower value
  );

  hostPattern = checked "host name, optionally with a leading \"*.\" or a trailing \":port\"" (
    value: matches 259 "([*][.])?${hostName}(:[1-9][0-9]{0,4})?" value && portInRange value
  );

  httpsUrl = checked "https URL without credentials or query" (
    value: matches 1024 https value && portInRange value
  );
  urlParts =
    url:
    let
      group = lib.elemAt (builtins.match https url);
    in
    {
      authority = group 0;
      host = group 1;
      port = if group 4 == null then "443" else group 4;
      path = lib.removeSuffix "/" (toString (group 5));
    };

  # An internal option that checks the name of its submodule.
  checkedName =
    name:
    lib.mkOption {
      type = sourceName;
      default = name;
      readOnly = true;
      internal = true;
      description = "The checked name.";
    };

  # A read-only option with the path of a file in this repository.
  ourFile =
    file: description:
    lib.mkOption {
      type = types.path;
      readOnly = true;
      default = file;
      defaultText = lib.literalExpression "the file of this package";
      inherit description;
    };

  # Names become ACL patterns, keys, users, units and paths.
  sourceName = checked "name of 1 to 31 of a-z, 0-9 and '-' that begins with a letter" isName;

  agentName =
    checked
      (
        "name of 1 to 31 of a-z, 0-9 and '-' that begins with a letter, "
        + "and is neither \"ns\", \"rotate\" nor \"secrets\" nor begins with \"runner-\""
      )
      (value: isName value && !names.reservedAgent value);

  userName =
    checked "user name of 1 to 31 of a-z, 0-9, '_' and '-' that begins with a letter or '_'"
      (matches 31 "[a-z_][a-z0-9_-]*");

  # The store is readable by everybody, and a path literal is copied into it.
  secretPath = checked "absolute path, as a string, of a file outside of the Nix store" (
    value: lib.hasPrefix "/" value && !lib.hasPrefix "${builtins.storeDir}/" value
  );

  serviceUnit =
    checked "name of a systemd service, such as \"a2a-gateway.service\""
      (matches 255 "[A-Za-z0-9_@.-]+[.]service");

  runDirectory =
    checked "path below /run of a-z, 0-9, '-' and '/'"
      (matches 255 "/run(/[a-z0-9][a-z0-9-]*)+");
}
