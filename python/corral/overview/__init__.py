"""Health checks and message traces across all services, through each service's own program."""

from typing import Final

# The default timeout for a service's program.
ANSWER_S: Final = 30.0
