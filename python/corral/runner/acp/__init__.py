"""The Agent Client Protocol (ACP) runner.

`source` assembles what one source has, for the runs in `corral.runner.runs`. Its `pool` limits the
number of warm conversations, which the `roster` lists. The rules of a `conversation` are in
`machine`. Its shell has none: `observers` turn what happens into events, `driver` applies them, and
`replies`, `agent_control`, `recorder` and `output.late_output` perform the effects. What only some
agents do is in `corral.runner.vendors`.
"""
