"""Names for a message that is meant for its sender's running turn. No I/O.

In A2A it is a task of its own whose chat has `steer` set. That task completes if the agent has
accepted the message, and is rejected only if the agent certainly did not get it.
"""

from typing import Final

STEERING_URI: Final = "urn:corral:a2a:steering:1"  # a card extension
STEER_KIND: Final = "steer"  # of the inbox entry
# Such a turn has this in place of an approval id. Like an answer, it then needs no slot and is
# never repeated.
STEER_ID: Final = b"steer"
