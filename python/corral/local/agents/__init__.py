"""Small agents for the demo and a first `corral up`, and the saved path of the chat agent.

Saved deployments run `chat`, `scripted` and `uppercase` by their paths, so those must not move.
`a2a_echo` is an A2A server. `ack_session` and `reply_session` are the demo's terminal sessions.
"""
