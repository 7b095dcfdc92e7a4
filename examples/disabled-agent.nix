# A disabled agent, which keeps its ledger and streams but has no identity, units or users. The
# other agent runs as a person's own user.
{ lib, pkgs, ... }:
{
  services.cowboy = {
    enable = true;

    agents.scout = {
      enable = false;
      runner.kind = "echo";
      sources.a2a = { };
    };

    agents.helper = {
      user = "alice";
      runner = {
        kind = "exec";
        command = [ "cat" ];
      };
      path = [ pkgs.coreutils ];
      sources.notes = { };
    };
  };

  users.users.alice = {
    isNormalUser = true;
    uid = 1000;
  };

  networking.hostName = "switched-off";
  fileSystems."/" = lib.mkDefault {
    device = "/dev/disk/by-label/nixos";
    fsType = "ext4";
  };
  boot.loader.grub.device = lib.mkDefault "/dev/vda";
  documentation.nixos.enable = lib.mkDefault false;
  system.stateVersion = "26.11";
}
