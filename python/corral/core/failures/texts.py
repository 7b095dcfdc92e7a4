"""The sentences that tell a sender of a failure. Nothing reads them back."""

from typing import Final

AUDIO_NOT_UNDERSTOOD: Final = (
    "The audio was not understood, so the agent did not get it. "
    "Type your message, or add a caption to pass the file on."
)
