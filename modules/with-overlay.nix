# The flake's nixosModules.default: the modules, and the overlay that provides `pkgs.tamq` and the
# other packages. Under readOnlyPkgs and runNixOSTest, nixpkgs.overlays is not a mergeable list.
# There the overlay is skipped, and the `package` options build their own defaults.
{ lib, options, ... }:
{
  imports = [ ./. ];
  nixpkgs.overlays = lib.mkIf (options.nixpkgs.overlays.type.name == "listOf") [
    (import ../services/overlay.nix)
  ];
}
