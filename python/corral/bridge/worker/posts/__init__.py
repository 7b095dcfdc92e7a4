"""Post a job's messages in its room, once each.

send_event      sends one event under its transaction id
earlier_posts   recognises a post that the ledger has lost to a crash or a restore
placeholder     stands in for a slow reply; `endings` has its last text
readers         checks that the asker can read a reply in an encrypted room
"""
