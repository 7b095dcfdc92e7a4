"""Build the text of one reply from an agent's message and artifacts. No I/O.

A2A does not say whether two pieces of text are chunks of one stream or separate texts, except for
the parts of one artifact. The other cases are decided by how the pieces meet.
"""

import itertools
import json
import mimetypes
import re
import unicodedata
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from corral.bridge.ports import Artifact, TaskView
from corral.core.text import storable

INLINE_TEXT_MAX_BYTES: Final = 64 * 1024  # of all artifacts together; the rest becomes files
INLINE_DATA_MAX_BYTES: Final = 8 * 1024
QUESTION_MAX_BYTES: Final = 6_000
STATUS: Final = "status"  # id prefix of the artifacts that were parts of the status message
NO_QUESTION: Final = "The agent needs more input."

_QUOTATION_MIN_CHARS: Final = 40  # a shorter text may occur inside another by chance
_TOKEN_MAX_CHARS: Final = 4
_SENTENCE_ENDS: Final = (".", "!", "?", ":", "…")
_SEARCH_MAX_CHARS: Final = 16_000  # keeps a result with thousands of artifacts cheap
_GENERATED_NAME: Final = re.compile(r"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}", re.IGNORECASE)


def are_chunks(pieces: Sequence[str], blanks: str = " \n") -> bool:
    """Whether separate messages or artifacts look like one text that was cut at any position.

    Separate texts do not meet at one of `blanks`.
    """
    seams = list(itertools.pairwise(filter(None, pieces)))
    if any(a[-1] in blanks or b[0] in f"{blanks},;!?" or b == "." for a, b in seams):
        return True
    # The tokens of one word or number.
    if len(seams) > 1 and all(
        max(len(a), len(b)) <= _TOKEN_MAX_CHARS and a[-1] != "%" and not b[0].isupper()
        for a, b in seams
    ):
        return True
    # One sentence: it starts with a capital, and the pieces after a cut do not.
    in_word = sum(a[-1].isalpha() and b[0].islower() for a, b in seams)
    if in_word and seams[0][0][0].isupper() and (in_word > 1 or seams[-1][1][-1] in ".!?"):
        return True
    # Chinese, Japanese and Thai have no spaces to go by.
    uncased = [{unicodedata.category(c) for c in (a[-1], b[0])} == {"Lo"} for a, b in seams]
    return sum(uncased) > 1


def may_be_chunk(text: str) -> bool:
    """Whether a status message could be a piece of a streamed reply. A phrase is not."""
    return bool(text) and not (text[0].isupper() and " " in text and text == text.strip(" "))


def may_be_last_chunk(text: str) -> bool:
    """Whether a text looks like the end of a sentence that began elsewhere."""
    continues = text.startswith((" ", ",", ".", "!", "?"))
    return continues or (text[:1].islower() and text.endswith((".", "!", "?")))


def message_text(parts: Sequence[str]) -> str:
    """Concatenate the text parts of a message. Whole sentences each get a line."""
    sentences = all(
        left.endswith(_SENTENCE_ENDS) and right[:1].isupper()
        for left, right in itertools.pairwise(parts)
    )
    return ("\n" if sentences else "").join(parts)


def history_text(messages: Sequence[str]) -> str:
    """The reply in consecutive agent messages: all chunks, or else the last message."""
    pieces = [text for text in messages if text] or [""]
    if _is_cumulative(pieces) or _ends_with_repeat(pieces) or not are_chunks(pieces):
        return pieces[-1]
    return _join_chunks(pieces)


def compose_reply(text: str, artifacts: Sequence[Artifact]) -> tuple[str, tuple[Artifact, ...]]:
    """Return the reply's Markdown, and the files and links that follow it, without repeats."""
    sections: list[tuple[str, str]] = []
    files: dict[object, Artifact] = {}
    seen: set[tuple[str, str]] = set()
    space, status = INLINE_TEXT_MAX_BYTES, text.strip()
    for part in _merge_chunks(artifacts):
        inline = _inline_text(part)
        if inline is not None:
            body, name = inline.strip(), "" if part.structured else _display_name(part)
            if not body or _contains(status, body) or seen & {("", body), (name, body)}:
                continue
            seen.add((name, body))
            if (size := len(storable(inline).encode())) <= space:
                space -= size
                sections.append((name, inline))
                continue
        files.setdefault((part.name, part.data, part.url, part.text), _name_file(part))
    if any(_contains(body.strip(), status) for _, body in sections):
        text = ""
    titled = len({name for name, _ in sections if name}) > 1
    blocks = [text, *(f"{name}:\n{body}" if titled and name else body for name, body in sections)]
    return "\n\n".join(block for block in blocks if block.strip()), tuple(files.values())


def status_text(view: TaskView) -> str:
    """The text, data and links of the status message alone. Files are listed by name."""
    text, files = compose_reply(view.text, [part for part in view.artifacts if _in_status(part)])
    listed = [part.url or f"[{part.name}]" for part in files]
    return "\n\n".join(filter(None, (text, *listed)))


def partial_output(view: TaskView) -> str:
    """The text of the task's artifacts so far."""
    return compose_reply("", [part for part in view.artifacts if not _in_status(part)])[0]


def question_text(view: TaskView) -> str:
    """The text to post for a task in `input-required`."""
    return storable(status_text(view) or partial_output(view) or NO_QUESTION)


def question_files(view: TaskView) -> list[Artifact]:
    """The files to post with a question, including its own text if an event may not hold it."""
    _, files = compose_reply(view.text, [part for part in view.artifacts if _in_status(part)])
    attached = [part for part in files if part.url is None]
    if len(text := question_text(view).encode()) > QUESTION_MAX_BYTES:
        attached.append(Artifact("question", "question.txt", data=text))
    return attached


def _in_status(artifact: Artifact) -> bool:
    return artifact.artifact_id.startswith(f"{STATUS}/")


def _merge_chunks(artifacts: Sequence[Artifact]) -> Iterator[Artifact]:
    """Join consecutive text artifacts that are chunks of one text."""
    for (is_text, _), group in itertools.groupby(artifacts, _stream_key):
        run = list(group)
        pieces = [part.text or "" for part in run]
        numbered = (
            len({_display_name(part) for part in run}) > 1
        )  # "Option 1" may well end with a newline
        if not is_text:
            yield from run
        elif not numbered and _is_cumulative(pieces):
            yield run[-1]
        elif are_chunks(pieces, " " if numbered else " \n") or _have_one_id(run):
            text = _join_chunks(pieces[:-1] if _ends_with_repeat(pieces) else pieces)
            yield replace(run[0], text=text)
        else:
            yield from run


def _have_one_id(artifacts: Sequence[Artifact]) -> bool:
    return len({part.artifact_id for part in artifacts}) == 1


def _is_cumulative(pieces: Sequence[str]) -> bool:
    """Whether each piece is the text so far, not an addition to it."""
    grows = all(later.startswith(earlier) for earlier, later in itertools.pairwise(pieces))
    return grows and len(pieces[-1]) > _TOKEN_MAX_CHARS


def _ends_with_repeat(pieces: Sequence[str]) -> bool:
    """Whether the last piece repeats several before it. Some frameworks end a stream that way."""
    last = pieces[-1].strip()
    before = next((piece.strip() for piece in reversed(pieces[:-1]) if piece.strip()), last)
    longer = len(last) > max(len(before), _TOKEN_MAX_CHARS)
    return longer and "".join(pieces[:-1]).rstrip().endswith(last)


def _join_chunks(pieces: Sequence[str]) -> str:
    """Join chunks. Whole sentences before the first, such as "Let me check.", stay apart."""
    apart = 0
    for left, right in itertools.pairwise(pieces):
        if not (left.endswith(_SENTENCE_ENDS) and right[:1].isupper()):
            break
        apart += 1
    return "\n\n".join([*pieces[:apart], "".join(pieces[apart:])])


def _stream_key(artifact: Artifact) -> tuple[bool, str]:
    return artifact.text is not None, _display_name(artifact).rstrip("0123456789")


def _display_name(artifact: Artifact) -> str:
    return "" if _GENERATED_NAME.fullmatch(artifact.name) else artifact.name


def _contains(whole: str, part: str) -> bool:
    searchable = _QUOTATION_MIN_CHARS <= len(part) <= len(whole) <= _SEARCH_MAX_CHARS
    return whole == part or (searchable and part in whole)


def _inline_text(artifact: Artifact) -> str | None:
    data = artifact.data
    if not artifact.structured or data is None or len(data) > INLINE_DATA_MAX_BYTES:
        return artifact.text
    try:
        value = json.loads(data)
        pretty = json.dumps(value, ensure_ascii=False, indent=2)
    except (ValueError, RecursionError):
        return None
    # No line of JSON starts with a backtick, so the data cannot close the fence.
    return value if isinstance(value, str) else f"```json\n{pretty}\n```"


def _name_file(artifact: Artifact) -> Artifact:
    """Give a file a name that a person can use."""
    name = _display_name(artifact)
    if artifact.url is not None:
        return replace(artifact, name=name or "link")
    if artifact.structured:
        name = f"{name.removesuffix('.json') or 'data'}.json"
    name = name or f"file{mimetypes.guess_extension(artifact.media_type) or ''}"
    return replace(artifact, name=name)
