# `nix develop`: what `./corral` needs on a machine without Debian's packages.
{
  bubblewrap,
  deadnix,
  git,
  gita,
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
