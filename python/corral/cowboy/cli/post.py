"""`cowboy post`: send a message to an agent's conversation, outside any reply."""

import contextlib
import os
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from corral.core.cli import Output, json_option
from corral.core.errors import UsageError
from corral.cowboy.cli.common import settings_of_host
from corral.cowboy.cli.reply import read_body, request_with_retry, wait_option

if TYPE_CHECKING:
    from corral.runner.replies.redaction import Secrets

# The text and the files travel base64-encoded in one control frame of 1 MiB.
POST_MAX_BYTES: Final = 700 * 1024


@click.command()
@click.argument("text", nargs=-1)
@click.option(
    "--file", "-f", metavar="FILE|-", type=click.Path(path_type=Path), help="File with the text."
)
@click.option(
    "--attach",
    "-a",
    metavar="FILE",
    type=click.Path(path_type=Path),
    multiple=True,
    help="File to send with it. Repeatable.",
)
@click.option("--turn", metavar="TURN_ID", help="Post to this turn's conversation.")
@click.option("--key", help="Idempotency key: a conversation gets one post for each key.")
@wait_option
@json_option
@click.pass_obj
def post(
    output: Output,
    text: tuple[str, ...],
    file: Path | None,
    attach: tuple[Path, ...],
    turn: str | None,
    key: str | None,
    wait_s: int,
) -> None:
    """Post to a conversation outside a reply.

    A program that an agent runs posts to its own conversation. A live session names one with
    --turn. The source needs "late_output". Exit status 0 means that the post is committed.

    \b
    Examples:
      cowboy post "the tests pass; deploying now"
      cowboy post --attach report.pdf --key nightly-42 "here is the report"
      make 2>&1 | tail | cowboy post --turn scout.a2a.1.1732935482123-0 --file -
    """
    import base64

    from corral.core.ids import new_uuid
    from corral.runner.replies.redaction import add_withheld_note

    socket, target = _find_conversation(turn)
    secrets = load_secrets()

    has_only_attachments = bool(attach) and not text and not file
    body = b"" if has_only_attachments else read_body(text, file)
    files = []
    for path in attach:
        if item := _read_file(path, secrets):
            files.append(item)
        else:
            body = add_withheld_note(body, path.name)
            click.echo(f"{path} contains a secret, and is not sent", err=True)
    body = secrets.redact(body)
    attached_bytes = sum(len(item["base64"]) * 3 // 4 for item in files)  # once decoded
    if len(body) + attached_bytes > POST_MAX_BYTES:
        raise UsageError(f"a post can have at most {POST_MAX_BYTES} bytes, with its files")

    request = {
        "op": "post",
        "key": key or new_uuid(),
        **target,
        "body": base64.b64encode(body).decode(),
        "attachments": files,
    }
    answer = request_with_retry(socket, request, time.monotonic() + wait_s)
    result = "posted already" if answer["repeated"] else f"posted: {answer['turn_id']}"
    if output.as_json:
        output.show(answer, result)
    else:
        click.echo(result, err=True)  # a script's standard output is its reply


def load_secrets() -> Secrets:
    from corral.runner.replies.redaction import Secrets

    # Only this process has the agent's environment. Corral's own ids are not secrets.
    secrets = Secrets({k: v for k, v in os.environ.items() if not k.startswith("CORRAL_")})
    secrets.reload()
    return secrets


def _find_conversation(turn: str | None) -> tuple[Path, dict[str, str]]:
    """Return the daemon's socket and the request's fields that name the conversation."""
    from corral.cowboy.doctor.collect_host import unit_settings
    from corral.cowboy.domain import classify_id
    from corral.runner.protocol.late import POST_KEY_FILE, POST_PROOF_VARIABLE, POST_SOCKET_VARIABLE

    environ = os.environ
    turn = turn or environ.get("CORRAL_TURN_ID")
    if turn:
        if classify_id(turn) != "turn":
            raise UsageError(f"{turn!r} is not a turn id", hint="AGENT.SOURCE.N.ENTRY-ID")
        agent = turn.partition(".")[0]
        target = {"turn_id": turn}
    elif environ.get("CORRAL_AGENT") and "CORRAL_SOURCE" in environ:
        agent = environ["CORRAL_AGENT"]
        target = {"source": environ["CORRAL_SOURCE"], "channel": environ.get("CORRAL_CHANNEL", "")}
    else:
        raise UsageError("no agent started this program", hint="name a conversation with --turn")
    if agent != environ.get("CORRAL_AGENT"):
        settings = unit_settings(settings_of_host(), agent)
        with contextlib.suppress(OSError):  # most agents have none
            target["proof"] = (settings.runtime_path(agent) / POST_KEY_FILE).read_text("ascii")
        return settings.reply_socket(agent), target
    if proof := environ.get(POST_PROOF_VARIABLE):
        target["proof"] = proof
    if POST_SOCKET_VARIABLE not in environ:
        raise UsageError("this source does not accept posts", hint='it needs "late_output": true')
    return Path(environ[POST_SOCKET_VARIABLE]), target


def _read_file(path: Path, secrets: Secrets) -> dict[str, Any] | None:
    """Return the file as an attachment, or None if it contains a secret."""
    import base64
    import mimetypes

    try:
        with path.open("rb") as file:
            body = file.read(POST_MAX_BYTES + 1)
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {error.strerror}") from error
    if len(body) > POST_MAX_BYTES:
        raise UsageError(f"{path} is larger than a post's limit of {POST_MAX_BYTES} bytes")
    if secrets.redact(body) != body:
        return None
    media_type, compression = mimetypes.guess_type(path)
    return {
        "name": secrets.redact(os.fsencode(path.name)).decode(errors="replace"),
        "media_type": media_type if media_type and not compression else "application/octet-stream",
        "base64": base64.b64encode(body).decode(),
    }
