"""A home and a working directory for each person, group room and webhook of one agent.

The owner has those of the agent's own settings. The others' are in one folder, of which a sandbox
sees only its own part.
"""
