"""Inbound Matrix events, from an appservice or an account: mentions, commands and invites.

Intake decides what each event means, and `ledger.transactions` stores that. Start at `addressing`,
which passes an event on by its type.

    parsing      reads an event by itself
    rooms        reads a room's state and earlier messages
    pipeline     takes a message through the `stages`, and recognises `commands`
    edits        relates an edit to what its original did
    membership   handles invitations, joins and changes of a room
    notices      posts what the bridge itself says in a room

`catchup` admits events that the homeserver failed to deliver, and `timed_retries` a `!retry at`
that is due.
"""
