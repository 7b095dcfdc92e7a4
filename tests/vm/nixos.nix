# What a scenario's machine has on NixOS beside its host: the programs that scenarios call. On the
# Debian machine of `./corral vm` tests/vm/payload.py does this.
{ config, pkgs, ... }:
let
  inherit (config.services.cowboy.package) python;

  programs = pkgs.runCommand "corral-vm-programs" { } ''
    site=$out/${python.sitePackages}/tests/vm
    mkdir -p "$site"
    cp -r ${./programs} "$site/programs"
  '';

  environment = python.withPackages (packages: [
    (packages.toPythonModule config.services.cowboy.package)
    (packages.toPythonModule programs)
  ]);

  corral-vm = pkgs.writeShellScriptBin "corral-vm" ''
    export CORRAL_VM_PYTHON=${environment}/bin/python
    exec ${pkgs.bash}/bin/bash ${./programs/corral-vm.sh} "$@"
  '';
in
{
  imports = [ ./tools.nix ];
  environment.systemPackages = [ corral-vm ];

  # A scenario fills the disk, and reads in the journal what came of it.
  environment.etc."systemd/journald.conf.d/volatile.conf".text = ''
    [Journal]
    Storage=volatile
  '';
}
