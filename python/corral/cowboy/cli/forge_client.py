"""Send a request of `cowboy pr` or `cowboy issue` to the sandbox's proxy, which has the token."""

import contextlib
import json
import os
from typing import Any, Final

from corral.core.errors import UnavailableError, UsageError
from corral.runner.protocol.forge_route import URL_VARIABLE

REQUEST_TIMEOUT_S: Final = 300.0


class OutageError(UnavailableError):
    """A failure that may pass, though not before `wait_s`."""

    def __init__(self, message: str, *, hint: str = "", wait_s: float = 0) -> None:
        super().__init__(message, hint=hint)
        self.wait_s = wait_s


def require_proxy() -> None:
    if not os.environ.get(URL_VARIABLE):
        raise UsageError(
            "this works only in an isolated agent's conversation, in a project with a token",
            hint="the operator sets the project's token_env, or --project-token",
        )


def describe_subject(reference: str | None = None) -> dict[str, Any]:
    """Return the number or link, or else the clone's branch and commit, and where that is."""
    require_proxy()
    if reference:
        return {"reference": reference}
    commit = _run_git("rev-parse", "--verify", "HEAD")
    if not commit:
        raise UsageError("git finds no commit here", hint="run this in the project's clone")
    branch = _run_git("branch", "--show-current")
    upstream = _run_git("config", f"branch.{branch}.merge").removeprefix("refs/heads/")
    listing = ("for-each-ref", "--format=%(refname:lstrip=3)", "refs/remotes")
    return {
        "branches": [branch, upstream],
        "commit": commit,
        "pushed_to": _run_git(*listing, "--contains", commit).split(),
        "tips": _run_git(*listing, "--points-at", commit).split(),
    }


def _run_git(*arguments: str) -> str:
    import subprocess

    try:
        done = subprocess.run(["git", *arguments], capture_output=True, check=False)
    except OSError as error:
        raise UnavailableError(f"git cannot start: {error.strerror}") from None
    return done.stdout.decode(errors="replace").strip()


def ask_proxy(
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
        except OSError, HTTPException:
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
