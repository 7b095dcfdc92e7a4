"""Read a Matrix event by itself, without its room or the ledger. No I/O.

events          classifies the events of a transaction
mentions        finds the ghosts that a message mentions
quotes          extracts its file, or the message that it replies to
message_types   sorts messages by their `msgtype`
"""
