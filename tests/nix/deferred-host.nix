# A NixOS configuration that is evaluated only when one of its values is used.
#
# `nix flake check` asks each configuration whether its `toplevel` is a derivation, and then keeps
# it in memory, at nearly half a gigabyte each. This one answers from a list of attribute names.
# `evaluate` returns a new evaluation at each call, so Nix can free the one that gave the names.
{ lib, evaluate }:
let
  host = evaluate { };
  names = listNames (evaluate { });

  listNames =
    probe:
    let
      found = builtins.mapAttrs (_: builtins.attrNames) {
        host = probe;
        inherit (probe) config;
        inherit (probe.config) system;
        inherit (probe.config.system) build;
      };
    in
    builtins.deepSeq found found;

  defer = keys: set: lib.genAttrs keys (key: set.${key});

  toplevel = defer [
    "drvPath"
    "meta"
    "name"
    "out"
    "outPath"
    "outputName"
    "outputs"
    "system"
  ] host.config.system.build.toplevel;
in
defer names.host host
// {
  config = defer names.config host.config // {
    system = defer names.system host.config.system // {
      build = defer names.build host.config.system.build // {
        toplevel = toplevel // {
          type = "derivation";
        };
      };
    };
  };
}
