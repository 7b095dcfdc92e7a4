"""Back up a host's state into one folder, and restore it: `corral backup` and `corral restore`.

The services keep running. They are copied in the direction that messages travel: bridge, gateway,
Redis, cowboy, TAMQ. If a restored service resends a message, the next one already knows its id.

Replies travel the other way, and cowboy does not resend a reply that Redis has accepted. The copies
of the gateway, Redis and cowboy are therefore retried until Redis had no write between them.
"""
