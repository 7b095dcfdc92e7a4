"""Health checks and message traces across all services, through each service's own program."""

from typing import Final

# How long a service's program has for an answer unless told otherwise.
ANSWER_S: Final = 30.0
