"""What the bridge and an agent tell each other about schedules.

A reply's data part `{SCHEDULE_KEY: [request, …]}` asks for changes. A request has `when`, `prompt`
and `quiet`; or `move` and `when`; or `remove`.

If the agent's card declares the extension `CONTEXT_KEY`, a message's metadata has a `Context` under
that key. The gateway passes it on as a data attachment.
"""

from typing import Final, TypedDict

SCHEDULE_KEY: Final = "urn:corral:a2a:schedule:1"
CONTEXT_KEY: Final = "urn:corral:a2a:schedule-context:1"
CONTEXT_SUFFIX: Final = ".schedule-context"  # of the file in which the runner gives it to the tool
SCHEDULE_REQUESTS_MAX: Final = 10
SCHEDULE_PROMPT_MAX_BYTES: Final = 6_000  # with what the bridge adds, it fits a live session


class Listed(TypedDict):
    """One of the asker's schedules. `when` is in words, and `text` is the start of its prompt."""

    id: str
    when: str
    text: str
    changeable: bool  # by this reply


class Context(TypedDict):
    time_zone: str  # the asker's
    interval_min_s: float
    from_message: bool  # otherwise the reply can neither make nor move a schedule
    free: int  # how many more schedules the asker may have
    schedules: list[Listed]
