"""The query for the terms on which a chat's issue tasks run. No I/O.

It is the text of a steering message in the chat's conversation, and its reply is a `Terms`. The
runner answers from its records, and asks neither the forge nor the model.
"""

from dataclasses import dataclass
from typing import Final

from corral.core import codec
from corral.core.wire.issues import DEFAULT_MODEL, Model
from corral.core.wire.values import Text, decode_command

QUERY: Final = "/corral-issues-terms"


@dataclass(frozen=True, slots=True, kw_only=True)
class Terms:
    model: Model = DEFAULT_MODEL  # the chat's
    mode: Text = ""  # the one in which its tasks would start; empty: the agent's own default
    project: Text = ""  # one that can do tasks on the query's repository, if there is one
    label: Text = ""  # that project's `issue_label`

    def encode(self) -> str:
        return codec.encode(self)


@dataclass(frozen=True, slots=True)
class TermsQuery:
    """Of several projects on the `repository`, the runner prefers the one named `project`."""

    repository: Text
    project: Text

    def encode(self) -> str:
        return f"{QUERY} {codec.encode(self)}"


def decode_query(text: str) -> TermsQuery | None:
    """Return None unless all of the text is a query."""
    return decode_command(text, QUERY, TermsQuery)


def decode_terms(text: str) -> Terms | None:
    """Return None unless all of the text is a reply to the query."""
    return codec.convert_or_none(codec.parse(text), Terms)
