# `pkgs.testers.runNixOSTest`: the machines of a test are evaluated, nothing is run.
{
  lib,
  pkgs,
  test,
}:
let
  evaluated = lib.evalModules {
    modules = [
      test
      {
        options = {
          name = lib.mkOption { type = lib.types.str; };
          nodes = lib.mkOption {
            type = lib.types.lazyAttrsOf nodeType;
            default = { };
          };
          testScript = lib.mkOption { type = lib.types.either lib.types.str lib.types.raw; };
        };
      }
    ];
  };
  inherit (evaluated) config;
  nodeType = lib.mkOptionType {
    name = "node";
    merge = path: definitions: (machine (lib.last path) (lib.head definitions).value).config;
  };
  machine =
    name: module:
    import ./eval-config.nix { inherit lib; } {
      specialArgs.readOnlyPkgs = true;
      modules = [
        module
        {
          nixpkgs = {
            inherit pkgs;
            inherit (pkgs) overlays;
          };
          networking.hostName = lib.mkDefault name;
        }
      ];
    };
in
pkgs.runCommand "vm-test-run-${config.name}" {
  nodes = lib.mapAttrsToList (_: node: node.system.build.toplevel) config.nodes;
  inherit (config) testScript;
} "exit 1\n"
// {
  inherit config;
}
