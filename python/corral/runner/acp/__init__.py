"""The Agent Client Protocol (ACP) runner.

`pool` keeps conversations warm for `runs.acp_run`. The rules of a `conversation` are in `machine`.
Its shell has none: `observers` turn what happens into events, `driver` applies them, and `replies`,
`agent_control`, `recorder` and `output.late_output` perform the effects. What only some agents
do is in `corral.runner.vendors`.
"""
