"""Post the room notices that the ledger has queued: what the bridge itself says, without a job.

room_notices      delivers each notice, and gets its text from the others
command_replies   words the fixed notices, and the replies to commands that only read
named_messages    shows which messages a notice is about
pull_overview     `!pulls`
background        lists and ends an agent's background work
"""
