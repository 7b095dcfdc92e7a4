"""Run Corral's services locally, without Nix or root.

Imports go down this list only. The contract in `pyproject.toml` has the exact order.

    up, say, demo        The programs for `python -P -m`
    add_user             `corral add-user`
    sandbox, backups     `corral sandbox`; `corral backup` and `restore` with `--dir`
    service              `corral service` and `corral logs`
    starting, saying     The work of `corral up` and of `corral say`
    desk                 `corral handoff` and `corral resume`
    accounts             The steps of a start for `--account`
    locating             Which deployment a command means, and Corral's own PATH
    config               The flags and `corral.toml`
    tools                The user's tools in a sandbox
    stack                Corral's services in one directory
    servers              Redis, PostgreSQL, Synapse and the supervisor

Every folder may talk to the user through `hints`, `notes` and `terminal`. `agents` and `testing`
hold agents that run as programs of their own.
"""
