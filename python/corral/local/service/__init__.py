"""`corral service` and `corral logs`: run a deployment without a terminal, and read its logs.

`main` installs and controls the systemd user unit, whose text is in `stack.unit_file`. `nix_store`
finds what garbage collection would take from that unit. `logs` is `corral logs`.
"""
