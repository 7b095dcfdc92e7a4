"""Show the user's tools in a sandbox, and report what it hides from its agent.

`discovery` finds the tools on PATH. `installations`, `sources` and `scripts` tell what each one
needs. `visibility` names what stays hidden, and the `sockets` that lead out of the sandbox.
`trials` runs the tools there, for `corral doctor`.
"""
