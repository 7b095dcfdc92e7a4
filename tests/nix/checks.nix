# What `nix flake check` builds: the package, the examples' configurations, and every scenario of
# tests/vm on machines of the NixOS test driver.
{
  pkgs,
  module,
  hosts,
}:
let
  inherit (pkgs) lib;

  # The evaluation is the check; to build whole systems would take hours.
  evaluated =
    name: host:
    pkgs.writeText "example-${name}" (
      builtins.unsafeDiscardStringContext host.config.system.build.toplevel.drvPath
    );

  prefixed = prefix: lib.mapAttrs' (name: lib.nameValuePair "${prefix}-${name}");
in
{
  package = pkgs.corral;
  lint = pkgs.runCommand "corral-nix-lint" { } ''
    cd ${../..}
    ${lib.getExe' pkgs.statix "statix"} check
    ${lib.getExe' pkgs.deadnix "deadnix"} --fail
    touch "$out"
  '';
  docs = pkgs.corral-docs;
  inherit (pkgs) a2a-bridge corral-gateway tamq;
}
// prefixed "example" (builtins.mapAttrs evaluated hosts)
// prefixed "vm" (import ./vm-checks.nix { inherit pkgs module; })
