# `nix run .#demo`: the demo and every server that it starts.
{
  bash,
  coreutils,
  corral,
  matrix-synapse-unwrapped,
  postgresql,
  python3,
  redis,
  tmux,
  writeShellApplication,
}:
let
  synapse = import ./synapse-python.nix { inherit matrix-synapse-unwrapped python3; };
in
writeShellApplication {
  name = "corral-demo";
  runtimeInputs = [
    (corral.python.withPackages (packages: [ (packages.toPythonModule corral) ]))
    bash
    coreutils
    postgresql
    redis
    tmux
  ];
  text = ''
    export CORRAL_SYNAPSE_PYTHON=${synapse}/bin/python3
    unset PYTHONPATH
    exec python3 -P -m corral.demo.main "$@"
  '';
}
