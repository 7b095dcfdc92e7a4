# `nix develop`: what `./corral` needs on a machine without Debian's packages.
{
  bubblewrap,
  deadnix,
  git,
  gita,
  iproute2,
  mkShell,
  nixfmt,
  openssh,
  openssl,
  postgresql,
  python3,
  redis,
  socat,
  statix,
  systemd,
  tmux,
}:
mkShell {
  packages = [
    bubblewrap
    deadnix
    git
    gita
    iproute2
    nixfmt
    openssh
    openssl
    postgresql
    python3
    redis
    socat
    statix
    systemd
    tmux
  ];
}
