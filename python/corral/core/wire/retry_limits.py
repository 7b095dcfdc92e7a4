"""The time limits of the bridge's automatic retries, on which `cowboy resubmit` relies too."""

from datetime import timedelta
from typing import Final

RESET_WAIT_MAX: Final = timedelta(hours=6)
RENEWAL_MAX: Final = timedelta(hours=24)  # after the request
LATE_MAX: Final = timedelta(hours=1)
