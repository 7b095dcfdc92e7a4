"""The data part in which an agent's reply asks the bridge for schedules.

It is `{SCHEDULE_KEY: [request, …]}`. A request has `when`, `prompt` and `quiet`, or `remove`.
"""

from typing import Final

SCHEDULE_KEY: Final = "urn:corral:a2a:schedule:1"
SCHEDULE_REQUESTS_MAX: Final = 10
SCHEDULE_PROMPT_MAX_BYTES: Final = 6_000  # with what the bridge adds, it fits a live session
