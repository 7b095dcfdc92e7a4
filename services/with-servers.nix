# `corral` with the servers that `corral up` starts.
{
  lib,
  bubblewrap,
  corral,
  matrix-synapse-unwrapped,
  postgresql,
  python3,
  redis,
  runtimeShell,
  tmux,
  writeTextFile,
}:
let
  synapse = import ./synapse-python.nix { inherit matrix-synapse-unwrapped python3; };
  servers = lib.makeBinPath [
    bubblewrap
    postgresql
    redis
    tmux
  ];
in
import ./program.nix {
  inherit
    lib
    corral
    runtimeShell
    writeTextFile
    ;
  name = "corral";
  description = "The corral program, with Redis, PostgreSQL and Synapse for `corral up`";
  setUp = ''
    export PATH="$PATH:${servers}"
    export CORRAL_SYNAPSE_PYTHON=${synapse}/bin/python3
  '';
}
