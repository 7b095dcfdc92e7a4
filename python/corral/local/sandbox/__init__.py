"""`corral sandbox`: run a command in an agent's sandbox, or rehearse its work on a project.

`main` parses the flags and runs the command. `push_access` is `--ssh-key`. `--project` goes to
`rehearsal` for a `corral up` and to `host_rehearsal` on a NixOS host, and both use
`rehearsal_runs`. Afterwards, `host_offers` offers to allow each host that was refused.
"""
