"""`corral up --account`: the steps of a start for agents with ordinary Matrix accounts.

`checks` checks the accounts before and after the bridge starts. It uses `cross_signing` to get
consent for new keys, and `first_chats` to tell people how to begin a chat.
"""
