"""Read a room's state and messages from the homeserver during intake.

lookups          makes the requests, and decides what happens when they fail
visibility       limits what is read to what the asker may see
history          collects the messages before a request
remote_senders   finds the senders who are people on a bridged network
"""
