"""The types of a project's settings for its branches and their pull requests."""

import re
from typing import Annotated, Final, Literal

from pydantic import AfterValidator, Field

from corral.core.flag import Flag
from corral.runner.protocol.names import find_stem

_FOLDER: Final = re.compile(r"\w[\w-]*(\.[\w-]+)*(?<!\.lock)", re.ASCII)
_RESERVED: Final = ("refs", "heads", "remotes", "tags", "origin", "upstream", "HEAD")


def _check_prefix(prefix: str) -> str:
    folders = prefix.removesuffix("/").split("/")
    if not (prefix.endswith("/") and all(map(_FOLDER.fullmatch, folders))):
        raise ValueError("must be like feature/ or bots/ai-1/, and end with a slash")
    if not find_stem(f"{prefix}abcdef01").startswith(prefix):
        raise ValueError("must not have a part like /1a2b3c4d-, which begins a conversation's id")
    if folders[0] in _RESERVED:
        raise ValueError(f"must not begin with {folders[0]}/, which git would read as another ref")
    return prefix


BranchPrefix = Annotated[
    str,
    Field(
        max_length=100,
        description="What the name of each new branch begins with. It has letters, digits, `_`, "
        "`-`, `.` and `/`, and ends with `/`.",
        examples=["feature/"],
    ),
    AfterValidator(_check_prefix),
    Flag(
        "--project-branch-prefix",
        "begin the names of its branches with this, such as shop=feature/; default: corral/",
        metavar="NAME=PREFIX",
    ),
]
Follow = Annotated[
    Literal["notify", "fix", "off"],
    Field(
        description="With a token: what a failed check, a conflict or a review of its pull "
        "requests causes. With `fix`, everybody who may write the repository can start turns.",
    ),
    Flag(
        "--follow",
        "what its pull requests' failures, conflicts and reviews cause; default: notify",
    ),
]
