"""`cowboy reply`: send a live session's reply to a turn."""

import os
import sys
import time
from pathlib import Path
from typing import Any, Final

import click

from corral.core.cli import Output, json_option
from corral.core.errors import UnavailableError, UsageError
from corral.core.system.sandbox import SandboxError
from corral.cowboy.cli.common import COMMAND_TIMEOUT_S, find_turn_owner, settings_of_host

PAUSE_S: Final = 0.3
_TURN: Final = "scout.a2a.1.1732935482123-0"


wait_option = click.option(
    "--wait",
    "wait_s",
    type=click.IntRange(0, 3600),
    default=30,
    show_default=True,
    help="Seconds to retry while the daemon is unavailable.",
)


@click.command(
    help=f"""Reply to a turn from a live session.

    Give the UTF-8 reply as TEXT or with --file ("-" reads standard input). Exit status 0 means that
    it is committed. Sending the same reply again is safe.

    \b
    Examples:
      cowboy reply {_TURN} "issue 7 is closed"
      cowboy reply {_TURN} --file answer.md
      cowboy reply {_TURN} --state input_required "which of the two?"
    """
)
@click.argument("turn_id")
@click.argument("text", nargs=-1)
@click.option(
    "--file", "-f", metavar="FILE|-", type=click.Path(path_type=Path), help="File with the reply."
)
@click.option(
    "--state",
    type=click.Choice(["completed", "input_required", "failed"]),
    default="completed",
    show_default=True,
    help="Whether the reply is a result, a question or a failure.",
)
@wait_option
@json_option
@click.pass_obj
def reply(
    output: Output, turn_id: str, text: tuple[str, ...], file: Path | None, state: str, wait_s: int
) -> None:
    import base64

    from corral.cowboy.doctor.collect_host import unit_settings
    from corral.runner.replies.redaction import Secrets

    agent = find_turn_owner(turn_id)
    secrets = Secrets(os.environ)  # only this process has the session's environment
    secrets.reload()
    body = base64.b64encode(secrets.redact(read_body(text, file))).decode()
    settings = settings_of_host()
    socket = unit_settings(settings, agent).reply_socket(agent)
    request = {"op": "reply", "turn_id": turn_id, "outcome": state, "body": body}
    answer = request_with_retry(socket, request, time.monotonic() + wait_s)
    again = " already" if answer.get("repeated") else ""
    output.show(answer, f"taken{again}: {turn_id}")


def read_body(text: tuple[str, ...], file: Path | None) -> bytes:
    has_both = bool(text) and file is not None
    has_neither = not text and file is None
    if has_both or has_neither:
        raise UsageError("give the reply as TEXT or with --file", hint='"--file -" reads it')
    if file is None:
        return " ".join(text).encode(errors="surrogateescape")
    limit = 1024 * 1024
    try:
        if str(file) == "-":
            return sys.stdin.buffer.read(limit)
        with file.open("rb") as opened:
            return opened.read(limit)
    except OSError as error:
        raise UsageError(f"{file} cannot be read: {error.strerror}") from error


def request_with_retry(socket: Path, request: dict[str, Any], until_s: float) -> dict[str, Any]:
    """Retry while the daemon is unavailable, until the monotonic clock reaches `until_s`."""
    from corral.core.control_socket import PeerDeniedError, RemoteError, ask

    while True:
        try:
            return ask(socket, request, COMMAND_TIMEOUT_S)
        except SandboxError:
            raise
        except (UnavailableError, RemoteError) as error:
            is_unavailable = error.exit_code == UnavailableError.exit_code
            is_transient = is_unavailable and error.code != PeerDeniedError.code
            if not is_transient or time.monotonic() >= until_s:
                raise
        time.sleep(PAUSE_S)
