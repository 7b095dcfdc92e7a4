"""The Agent Client Protocol (ACP) runner.

`run` serves one turn, `pool` keeps conversations warm, `conversation` speaks the protocol, and
`process` contains the agent. `content`, `approvals` and `forms` translate between ACP and messages.
`late_output` and `background` follow an agent between its turns.
"""
