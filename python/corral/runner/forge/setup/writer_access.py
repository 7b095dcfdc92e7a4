"""What is said if a token cannot find out who may write its repository. No I/O."""

from typing import Final

from corral.runner.forge.routes import ForgeRoute

REMEDY: Final = "give the token's account admin rights to the repository"
CHECK_MODULE: Final = "corral.runner.forge.setup.writer_check_main"


def describe_unknown_writers(route: ForgeRoute) -> str:
    """Return the fault and its effects, for a start, a rehearsal and the doctor."""
    return (
        f"the forge does not tell the token in {route['variable']} who may write "
        f"{route['repository']}, so labels and reviews start nothing, and issue tasks read no new "
        "comments"
    )
