"""Build the text of one reply from an agent's message and artifacts. No I/O."""

import json
import mimetypes
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from corral.bridge.a2a.chunks import Joining, join_texts
from corral.bridge.ports import Artifact, TaskView
from corral.core.failures.kinds import Kind
from corral.core.text import storable
from corral.core.wire.a2a import WORK_ENDING
from corral.core.wire.released_texts import find_reset_ms, says_nothing_ran
from corral.core.wire.status_facts import Failure
from corral.core.wire.waits import AGENT_ERROR_OUTCOME, NOT_STARTED_OUTCOME

INLINE_TEXT_MAX_BYTES: Final = 64 * 1024  # of all artifacts together; the rest becomes files
INLINE_DATA_MAX_BYTES: Final = 8 * 1024
QUESTION_MAX_BYTES: Final = 6_000
STATUS: Final = "status"  # id prefix of the artifacts that were parts of the status message
NO_QUESTION: Final = "The agent needs more input."

_GENERATED_NAME: Final = re.compile(r"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}", re.IGNORECASE)


def may_be_chunk(text: str) -> bool:
    """Whether a status message could be one token of a streamed reply, and not a phrase."""
    return bool(text) and (" " not in text or text != text.strip(" "))


def may_be_last_chunk(text: str) -> bool:
    """Any final status can end a stream: only the messages before it tell."""
    return bool(text)


def message_text(parts: Sequence[str], joining: Joining = Joining.AUTO) -> str:
    """The text of a message's parts. Separate ones each get a line."""
    return join_texts(parts, Joining.AUTO if joining is Joining.LAST else joining, "\n")


def history_text(messages: Sequence[str], joining: Joining = Joining.AUTO) -> str:
    """The text of consecutive messages. Separate ones each get a paragraph."""
    return join_texts(messages, joining)


def compose_reply(text: str, artifacts: Sequence[Artifact]) -> tuple[str, tuple[Artifact, ...]]:
    """Return the reply's Markdown, and the files and links that follow it.

    A status `text` that only repeats an artifact, or all of them, is left out.
    """
    sections: list[tuple[str, str]] = []
    files: dict[object, Artifact] = {}
    space = INLINE_TEXT_MAX_BYTES
    data_chars = 0
    for part in artifacts:
        inline = part.text
        if part.structured and data_chars <= INLINE_TEXT_MAX_BYTES:  # indenting JSON is slow
            inline = _inline_text(part)
            data_chars += len(inline or "")
        if inline is not None:
            size = len(storable(inline).encode())
            if size <= space:
                space -= size
                if inline.strip():
                    title = "" if part.structured else display_name(part.name)
                    sections.append((title, inline))
                continue
            if inline.strip() == text.strip():  # the status has it already
                continue
        # The part is a file or link, or is too large for the message.
        identity = (part.name, part.data, part.url, part.text)  # equal files are posted once
        files.setdefault(identity, _name_file(part))
    return _join_sections(text, sections), tuple(files.values())


def _join_sections(status: str, sections: Sequence[tuple[str, str]]) -> str:
    """Each section is a title and a body. Titles are shown only if there are several."""
    bodies = [body for _, body in sections]
    is_repeated = status.strip() in {body.strip() for body in (*bodies, "".join(bodies))}
    blocks = [] if is_repeated else [status]
    titles = {title for title, _ in sections if title}
    for title, body in sections:
        if title and len(titles) > 1:
            blocks.append(f"{title}:\n{body}")
        else:
            blocks.append(body)
    return "\n\n".join(block for block in blocks if block.strip())


def status_text(view: TaskView) -> str:
    """The text, data and links of the status message alone. Files are listed by name."""
    text, files = compose_reply(view.text, [part for part in view.artifacts if _in_status(part)])
    listed = [part.url or f"[{part.name}]" for part in files]
    return "\n\n".join(block for block in (text, *listed) if block)


def partial_output(view: TaskView) -> str:
    """The text of the task's artifacts so far."""
    text, _ = compose_reply("", [part for part in view.artifacts if not _in_status(part)])
    return text


def read_failure(view: TaskView) -> Failure:
    """Return the facts of a notice. Up to release 0.5, they are only in its words."""
    if view.failure is not None:
        return view.failure
    cause = view.text.partition("\n")[0]  # the agent's own text may follow
    return Failure(
        actions=view.actions or find_work_list(view),
        nothing_ran=view.notice == NOT_STARTED_OUTCOME or says_nothing_ran(cause),
        resets_at_ms=find_reset_ms(cause),
    )


def did_no_work(view: TaskView) -> bool:
    """Whether nothing ran, or the model failed before any tool call. A crash proves neither."""
    failure = read_failure(view)
    if failure.actions or failure.made_progress or not view.notice or failure.kind == Kind.TASK_CAP:
        return False
    return view.notice == AGENT_ERROR_OUTCOME or failure.nothing_ran or bool(failure.resets_at_ms)


def find_work_list(view: TaskView) -> str:
    """The line in which the notice of an interruption lists what was done, if it has one."""
    line = view.text.strip().rpartition("\n")[2]
    return line if line.endswith(WORK_ENDING) else ""


def question_text(view: TaskView) -> str:
    """The text to post for a task in `input-required`."""
    return storable(status_text(view) or partial_output(view) or NO_QUESTION)


def question_files(view: TaskView) -> list[Artifact]:
    """The files to post with a question, including its own text if an event may not hold it."""
    _, files = compose_reply(view.text, [part for part in view.artifacts if _in_status(part)])
    attached = [part for part in files if part.url is None]
    text = question_text(view).encode()
    if len(text) > QUESTION_MAX_BYTES:
        attached.append(Artifact("question", "question.txt", data=text))
    return attached


def _in_status(artifact: Artifact) -> bool:
    return artifact.artifact_id.startswith(f"{STATUS}/")


def display_name(name: str) -> str:
    """An artifact's name, unless a framework generated it."""
    return "" if _GENERATED_NAME.fullmatch(name) else name


def _inline_text(artifact: Artifact) -> str | None:
    """Return the artifact as message text, with data as a JSON block. None if it has no text."""
    data = artifact.data
    if not artifact.structured or data is None or len(data) > INLINE_DATA_MAX_BYTES:
        return artifact.text
    try:
        value = json.loads(data)
        pretty = ""
        # Encoded piece by piece, to stop early: indentation can multiply the size.
        for piece in json.JSONEncoder(ensure_ascii=False, indent=2).iterencode(value):
            pretty += piece
            if len(pretty) > INLINE_TEXT_MAX_BYTES:  # it becomes a file
                break
    except ValueError, RecursionError:
        return None
    # No line of JSON starts with a backtick, so the data cannot close the fence.
    return value if isinstance(value, str) else f"```json\n{pretty}\n```"


def _name_file(artifact: Artifact) -> Artifact:
    """Give a file a name that a person can use."""
    name = display_name(artifact.name)
    if artifact.url is not None:
        return replace(artifact, name=name or "link")
    if artifact.structured:
        name = f"{name.removesuffix('.json') or 'data'}.json"
    name = name or f"file{mimetypes.guess_extension(artifact.media_type) or ''}"
    return replace(artifact, name=name)
