"""Decide which artifacts or messages are chunks of one text. No I/O.

A2A does not say whether two pieces of text are one stream or separate texts. Protocol evidence
decides first: a shared id or `append` joins pieces, and different names or authors, or a tool call
between them, keep them apart. Pieces without evidence are one stream only if some of them meet at
a space, as a model's tokens do. No piece is dropped.
"""

import itertools
import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from corral.bridge.ports import Artifact

_REPORT = re.compile(r"[^\W\d_]{3}|\d ?[%/]")  # a word, a percentage or a count such as 1/3


class Joining(StrEnum):
    """The values of an agent's `text_pieces` setting."""

    AUTO = "auto"
    JOIN = "join"
    SEPARATE = "separate"
    LAST = "last"  # for an agent whose every piece is the whole text so far


@dataclass(slots=True)
class Piece:
    """One artifact or message: its text parts, its other parts, and its evidence."""

    texts: list[str]
    others: list[Artifact] = field(default_factory=list)
    ident: str = ""
    name: str = ""
    author: str = ""
    append: bool | None = None
    complete: bool = False  # evidence shows where its text starts and ends

    @property
    def text(self) -> str:
        return "".join(self.texts)


def are_chunks(pieces: Sequence[str]) -> bool:
    """Whether some of the pieces meet at a space."""
    seams = itertools.pairwise(piece for piece in pieces if piece)
    return any(left.endswith(" ") or right.startswith(" ") for left, right in seams)


def join_texts(texts: Sequence[str], joining: Joining, separator: str = "\n\n") -> str:
    """Make one text of pieces that have no evidence."""
    texts = [text for text in texts if text] or [""]
    *earlier, last = texts
    # Some frameworks end a stream with the whole of it.
    repeats = "".join(earlier) == last and are_chunks(earlier) and not are_chunks(texts[-2:])
    if joining is Joining.LAST or (joining is Joining.AUTO and repeats):
        return last
    if joining is Joining.JOIN or (joining is Joining.AUTO and are_chunks(texts)):
        return "".join(texts)
    joined = [texts[0]]
    for left, right in itertools.pairwise(texts):
        if _needs_separator(left, right):
            joined.append(separator)
        joined.append(right)
    return "".join(joined)


def complete_stream(texts: Sequence[str], final: str) -> str:
    """Return the reply, given the messages that end with the `final` status.

    The earlier ones are left out only if the status repeats them, or if each could report progress.
    """
    *earlier, last = [text for text in texts if text]
    nonblank = [text for text in earlier if text.strip()]
    repeats = len(nonblank) > 1 and "".join(earlier).strip() == final
    if repeats or earlier == [final]:
        return final
    continues_text = are_chunks(texts) or last.startswith("\n")
    if not continues_text and all(_REPORT.search(text) for text in earlier):
        return last
    return join_texts(texts, Joining.AUTO)


def _needs_separator(left: str, right: str) -> bool:
    """A separator must not split a surrogate pair, and is not needed beside a line break."""
    in_surrogate_pair = "\ud800" <= left[-1] <= "\udbff"
    return not (in_surrogate_pair or "\n" in (left[-1], right[0]))


def join_pieces(pieces: Sequence[Piece], joining: Joining) -> list[Piece]:
    """Return one piece for each separate text, in order."""
    if joining is Joining.AUTO:
        groups = group_streams(pieces)
    elif joining is Joining.SEPARATE:
        groups = [[piece] for piece in pieces]
    else:
        groups = [list(pieces)] if pieces else []
    return [
        replace(
            group[0],
            texts=[join_texts([piece.text for piece in group], joining)],
            others=[part for piece in group for part in piece.others],
        )
        for group in groups
    ]


def _merge_continued(pieces: Sequence[Piece]) -> list[Piece]:
    """Add each piece to the earlier one that it continues, by id or by `append`."""
    merged: list[Piece] = []
    by_id: dict[str, Piece] = {}
    for piece in pieces:
        earlier = by_id.get(piece.ident)
        if earlier is None and piece.append and merged:
            earlier = merged[-1]
        if earlier and _may_continue(piece, earlier):
            earlier.texts += piece.texts
            earlier.others += piece.others
            earlier.complete = True
        else:
            # A copy, because later pieces are added to it.
            earlier = replace(piece, texts=list(piece.texts), others=list(piece.others))
            merged.append(earlier)
        if piece.ident:
            by_id[piece.ident] = earlier
    return merged


def _may_continue(piece: Piece, earlier: Piece) -> bool:
    same_origin = piece.name in {"", earlier.name} and piece.author in {"", earlier.author}
    return same_origin and piece.append is not False


def group_streams(pieces: Sequence[Piece]) -> list[list[Piece]]:
    """Merge what evidence joins, and group the consecutive pieces that no evidence separates."""
    groups: list[list[Piece]] = []
    for piece in _merge_continued(pieces):
        last = groups[-1][-1] if groups else None
        is_open = last is not None and not (last.complete or last.others or piece.complete)
        if is_open and _may_continue(piece, groups[-1][0]):
            groups[-1].append(piece)
        else:
            groups.append([piece])
    return groups
