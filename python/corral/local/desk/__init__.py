"""`corral handoff` and `corral resume`: move a conversation between a terminal and a chat.

`handoff` and `resume` are the commands. Both ask their questions with `dialogue`, and reach an
agent through `runners`. `resume` shows the agent's program through `relay` and `screen_filter`.
"""
