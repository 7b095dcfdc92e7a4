# Adds Corral to the machine's own ./configuration.nix, which keeps its disks, users and sshd.
{
  inputs = {
    # If the machine follows a newer channel, such as nixos-unstable, name that one here.
    # `nix-channel --list` shows it. An older release may be unable to read the machine's data.
    nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.11";
    corral = {
      url = "git+file:///srv/corral"; # Replace with the location of your copy.
      inputs.nixpkgs.follows = "nixpkgs";
    };
  };

  outputs =
    inputs:
    let
      host = inputs.nixpkgs.lib.nixosSystem {
        modules = [
          inputs.corral.nixosModules.default
          (
            if builtins.pathExists ./configuration.nix then
              ./configuration.nix
            else
              throw "configuration.nix is missing: use this template in the machine's /etc/nixos"
          )
          ./corral.nix
          ./terms.nix
          ./upgrade.nix
        ];
      };
    in
    {
      # Without `--flake`, nixos-rebuild builds the configuration that has the machine's name.
      nixosConfigurations = inputs.nixpkgs.lib.genAttrs [
        "corral"
        host.config.networking.hostName
      ] (_: host);
    };
}
