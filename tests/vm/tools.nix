# The programs that every scenario may call, on NixOS and on the Debian guest. A host declares any
# other in its own environment.systemPackages.
{ config, pkgs, ... }:
{
  environment.systemPackages = [
    config.services.redis.package
    pkgs.iproute2
    pkgs.jq
    pkgs.python3
    pkgs.tmux
  ];
}
