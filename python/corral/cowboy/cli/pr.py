"""`cowboy pr`: a conversation's pull request. Its proxy holds the token and makes the calls."""

import contextlib
import json
import os
import time
from typing import Any, Final

import click

from corral.core.errors import UnavailableError, UsageError
from corral.cowboy.cli.post import load_secrets
from corral.runner.protocol.forge_route import URL_VARIABLE

REQUEST_TIMEOUT_S: Final = 300.0
REQUEST_TIMEOUT_MIN_S: Final = 10.0
POLL_MIN_S: Final = 2.0
POLL_MAX_S: Final = 30.0
EXIT_TIMEOUT: Final = 75
RESULTS: Final = {
    "passed": (0, "The checks have passed."),
    "failed": (1, "A check has failed. `cowboy pr show` has the details."),
    "none": (2, "The commit has no checks. Some start only for a pull request without conflicts."),
}


class OutageError(UnavailableError):
    """A failure that may pass, though not before `wait_s`."""

    def __init__(self, message: str, *, hint: str = "", wait_s: float = 0) -> None:
        super().__init__(message, hint=hint)
        self.wait_s = wait_s


@click.group()
def pr() -> None:
    """Open and follow a conversation's pull request.

    An isolated agent runs these in its clone, after `git push`. The project needs a token.

    \b
    Example:
      cowboy pr open --title "Fix the cart" && cowboy pr wait
    """


@pr.command("open")
@click.option("--title", required=True, metavar="TEXT", help="The title.")
@click.option("--body", metavar="TEXT", help="The description; an update without it keeps the old.")
@click.option("--draft", is_flag=True, help="Open it as a draft, which a person marks as ready.")
def open_pull(title: str, body: str | None, draft: bool) -> None:
    """Open or update the branch's pull request.

    Prints its link. A repeat makes no second one.

    \b
    Example:
      cowboy pr open --title "Fix the cart" --body "The total now includes tax."
    """
    request = _describe_clone()
    title, body = load_secrets().redact_json([title, body])
    click.echo(_ask_proxy("open", request | {"title": title, "body": body, "draft": draft})["text"])


@pr.command()
def show() -> None:
    """Show its state, checks and comments.

    Includes the end of a failed check's log, where the forge offers that.

    \b
    Example:
      cowboy pr show
    """
    click.echo(_ask_proxy("show", _describe_clone())["text"])


@pr.command()
@click.option(
    "--timeout",
    "timeout_s",
    type=click.IntRange(1, 86_400),
    default=3600,
    show_default=True,
    help="Seconds to wait in all.",
)
@click.option(
    "--settle",
    "settle_s",
    type=click.IntRange(1, 3600),
    default=30,
    show_default=True,
    help="Seconds to wait for a further check; twice that for the first.",
)
def wait(timeout_s: int, settle_s: int) -> int:
    """Wait for the pushed commit's checks.

    Exits with 0 if they pass, 1 if one fails, 2 if there are none, and 75 at the timeout.
    After a further push, it waits for that commit.

    \b
    Example:
      cowboy pr wait || cowboy pr show
    """
    status, text = wait_for_checks(_describe_clone(), timeout_s, settle_s)
    click.echo(text.strip())
    return status


def wait_for_checks(request: dict[str, Any], timeout_s: float, settle_s: float) -> tuple[int, str]:
    """Poll ever more slowly. Return the exit status and the text."""
    started = time.monotonic()
    deadline = started + timeout_s
    changed = started
    last = {"seen": None, "text": ""}
    while True:
        now = time.monotonic()
        delay_s = min(POLL_MIN_S + (now - started) / 5, POLL_MAX_S)
        required_s = 0.0
        try:
            poll = _ask_proxy("checks", request, max(deadline - now, REQUEST_TIMEOUT_MIN_S))
        except OutageError as error:
            reason = str(error)
            required_s = error.wait_s
        else:
            request = request | {"commit": ""}  # it was pushed; from now on, follow the branch
            if poll["seen"] != last["seen"]:
                changed = time.monotonic()
            last = poll
            reason = "a check is still pending"
            if poll["result"] != "pending":
                quiet_s = 2 * settle_s if poll["result"] == "none" else settle_s
                if poll["result"] == "failed" or now >= changed + quiet_s:
                    status, sentence = RESULTS[poll["result"]]
                    return status, f"{sentence}\n{poll['text']}"
                reason = "more checks may still appear"
                delay_s = min(delay_s, changed + quiet_s - now)
        left_s = max(0, deadline - time.monotonic())
        time.sleep(min(max(delay_s, required_s), left_s))
        if required_s >= left_s:
            return EXIT_TIMEOUT, f"Timeout after {timeout_s} s: {reason}.\n{last['text']}"


def _describe_clone() -> dict[str, Any]:
    """Return the current branch and its upstream, the commit, and where git has pushed that."""
    if not os.environ.get(URL_VARIABLE):
        raise UsageError(
            "`cowboy pr` works only in an isolated agent's conversation, in a project with a token",
            hint="the operator sets the project's token_env, or --project-token",
        )
    commit = _run_git("rev-parse", "--verify", "HEAD")
    if not commit:
        raise UsageError("git finds no commit here", hint="run this in the project's clone")
    branch = _run_git("branch", "--show-current")
    upstream = _run_git("config", f"branch.{branch}.merge").removeprefix("refs/heads/")
    name_format = "--format=%(refname:lstrip=3)"
    pushed_to = _run_git("for-each-ref", "--contains", commit, name_format, "refs/remotes")
    return {"branches": [branch, upstream], "commit": commit, "pushed_to": pushed_to.split()}


def _run_git(*arguments: str) -> str:
    import subprocess

    try:
        done = subprocess.run(["git", *arguments], capture_output=True, check=False)
    except OSError as error:
        raise UnavailableError(f"git cannot start: {error.strerror}") from None
    return done.stdout.decode(errors="replace").strip()


def _ask_proxy(
    command: str, request: dict[str, Any], timeout_s: float = REQUEST_TIMEOUT_S
) -> dict[str, Any]:
    from http.client import HTTPConnection, HTTPException

    address = os.environ[URL_VARIABLE].removeprefix("http://")
    with contextlib.closing(HTTPConnection(address, timeout=timeout_s)) as connection:
        try:
            connection.connect()
        except OSError as error:
            raise _explain_refusal(error) from None
        try:
            connection.request("POST", f"/pr/{command}", json.dumps(request).encode())
            response = connection.getresponse()
            text = response.read().decode(errors="replace")
        except (OSError, HTTPException):
            raise OutageError("Corral's proxy gave no response", hint="a repeat is safe") from None
    if response.headers.get_content_type() != "application/json":
        raise UnavailableError(text.strip())
    result: dict[str, Any] = json.loads(text)
    if "retry_after_s" in result:
        raise OutageError(result["error"], hint=result["hint"], wait_s=result["retry_after_s"])
    if "error" in result:
        kind = UsageError if result["is_usage"] else UnavailableError
        raise kind(result["error"], hint=result["hint"])
    return result


def _explain_refusal(error: OSError) -> UnavailableError:
    """The proxy lives as long as Corral's sandbox, so an inner one is in the way."""
    hint = "run this command outside the agent's own sandbox, with escalated permissions"
    if os.environ.get("CODEX_SANDBOX_NETWORK_DISABLED"):
        return UnavailableError("Codex's sandbox has no network", hint=hint)
    return UnavailableError(f"Corral's proxy is unreachable: {error.strerror}", hint=hint)
