"""`corral.toml`, which describes a deployment, and the pipeline that applies flags to it.

    corral.toml, earlier starts -> read -> patch -> check -> write -> start
                                             ^        |
                                   flags, as edits    +-> findings, which the command prints

read   Find the file, and what earlier starts of any release have left.
patch  Apply the edits to its tables.
check  `configure` validates the tables, and plans a `Configuration` for this machine. The checks
       yield findings about it, and neither print nor write.
write  Store what the next start needs, under the deployment's lock.

Nothing here prints. The other steps pass their findings to the command's `report`, and a mistake
that stops the command is an exception. `corral.local.starting.options` runs the first three steps.
"""
