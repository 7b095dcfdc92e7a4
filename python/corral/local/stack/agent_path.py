"""The PATH that agents inherit while `corral up` has restricted its own."""

import os
from collections.abc import Mapping
from typing import Final

INSIDE_PATH: Final = "CORRAL_SANDBOXED_PATH"
OUTSIDE_PATH: Final = "CORRAL_UNSANDBOXED_PATH"


def read_user_variables(*, is_sandboxed: bool) -> Mapping[str, str]:
    """Return this process's variables, with the agent's PATH."""
    if path := os.environ.get(INSIDE_PATH if is_sandboxed else OUTSIDE_PATH):
        return os.environ | {"PATH": path}
    return os.environ
