# system.autoUpgrade updates only channels, which a flake ignores. This updates its nixpkgs first.
{ config, lib, ... }:
let
  inherit (config.system) autoUpgrade;
in
{
  systemd.services.nixos-upgrade = lib.mkIf (autoUpgrade.enable && autoUpgrade.flake == null) {
    preStart = ''
      nix --extra-experimental-features 'nix-command flakes' flake update nixpkgs --flake /etc/nixos
    '';
  };
}
