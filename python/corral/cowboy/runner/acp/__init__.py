"""The Agent Client Protocol (ACP) runner.

`run` serves one turn, and `pool` keeps conversations warm. A `conversation` joins parts with
different lifetimes: a `connection` to one process, its `session`, the latest `prompt`, and the open
`questions`. What only some agents do is in `corral.cowboy.vendors`.
"""
