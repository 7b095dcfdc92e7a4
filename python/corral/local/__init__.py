"""Run Corral's services locally, without Nix or root.

`config` reads the flags and `corral.toml`. `stack` and `servers` start and supervise the processes.
"""
