# What `nix flake check` builds: the package, the examples' configurations, and every scenario of
# tests/vm on machines of the NixOS test driver.
{
  pkgs,
  module,
  examples,
  evaluateHost,
}:
let
  inherit (pkgs) lib;

  # The evaluation is the check; to build whole systems would take hours.
  evaluated =
    name: example:
    let
      inherit ((evaluateHost example).config.system.build) toplevel;
    in
    pkgs.writeText "example-${name}" (builtins.unsafeDiscardStringContext toplevel.drvPath);

  prefixed = prefix: lib.mapAttrs' (name: lib.nameValuePair "${prefix}-${name}");
in
{
  package = pkgs.corral;
  lint = pkgs.runCommand "corral-nix-lint" { } ''
    cd ${../..}
    # That template names each option in full, as the manual does. statix would nest them.
    ${lib.getExe' pkgs.statix "statix"} check --ignore examples/templates/pull-requests/corral.nix
    ${lib.getExe' pkgs.deadnix "deadnix"} --fail
    touch "$out"
  '';
  docs = pkgs.corral-docs;
  inherit (pkgs) a2a-bridge corral-gateway tamq;
}
// prefixed "example" (builtins.mapAttrs evaluated examples)
// prefixed "vm" (import ./vm-checks.nix { inherit pkgs module; })
