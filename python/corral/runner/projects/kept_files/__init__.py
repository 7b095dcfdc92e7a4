"""Keep a clone's ignored files when it is removed, and return them with its conversation's next.

`selection` chooses the files, `archives` writes and unpacks them, and `store` decides whose they
are, how long they stay and what the next clone's note says. The agent controls a clone's contents,
so nothing here follows a link in one.
"""
