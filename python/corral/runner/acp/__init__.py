"""The Agent Client Protocol (ACP) runner.

`pool` keeps conversations warm for `runs.acp_run`. A `conversation` joins parts with
different lifetimes: a `connection` to one process, its `session`, the latest `prompt`, and the open
`questions`. `prompt_driver` sends each prompt. What only some agents do is in
`corral.runner.vendors`.
"""
