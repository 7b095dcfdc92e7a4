# `nix develop`: what `./corral` needs on a machine without Debian's packages.
{
  deadnix,
  git,
  mkShell,
  nixfmt,
  python3,
  redis,
  statix,
  tmux,
}:
mkShell {
  packages = [
    deadnix
    git
    nixfmt
    python3
    redis
    statix
    tmux
  ];
}
