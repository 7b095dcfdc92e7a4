"""Agents for testing a deployment or a client. Their messages are scripts.

`a2a_agent` is the A2A server that the manual names. `a2a_script` is its language, and `a2a_tasks`
its store.
"""
