"""The state machine of one conversation. It has no I/O, clock or asyncio: see README.md."""
