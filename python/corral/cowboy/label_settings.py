"""The types of a project's settings for issues that are handed over by a label."""

import re
from typing import Annotated

from pydantic import AfterValidator, Field

from corral.core.flag import Flag
from corral.core.issue_labels import fold_label
from corral.core.text import has_control


def _check_label(label: str) -> str:
    """A forge reads a comma as a list of labels, and a notice shows the label as code."""
    is_invisible = bool(label) and not fold_label(label)
    if is_invisible or has_control(label) or re.search("[,`]", label):
        raise ValueError("must be one label, without commas or backticks")
    return label


def _check_owner(owner: str) -> str:
    if owner and not re.fullmatch(r"@[^\s:*]+:[^\s*]+", owner):
        raise ValueError("must be a user id, such as @ann:example.org")
    return owner


IssueLabel = Annotated[
    str,
    Field(
        max_length=100,
        description="With a token: everybody who may write the repository can hand over an issue "
        "by adding this label.",
    ),
    AfterValidator(_check_label),
    Flag("--issue-label", "do the issues to which a writer adds this label", metavar="LABEL"),
]
IssueOwner = Annotated[
    str,
    Field(
        max_length=255,
        description="The Matrix user in whose direct chat those tasks run. It must be set if "
        "several people may use the agent.",
    ),
    AfterValidator(_check_owner),
    Flag("--issue-owner", "whom those tasks run for; default: the only person", metavar="USER"),
]
