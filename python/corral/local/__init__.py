"""Run Corral's services locally, without Nix or root.

`servers` and `stack` start and supervise the processes, `scenarios` sends traffic and kills them,
and `checker` verifies the result. `corral up`, `corral demo` and the crash tests use these parts.
"""
