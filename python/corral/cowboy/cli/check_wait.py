"""`cowboy pr wait`: poll a commit's status until it has a result."""

import time
from collections.abc import Callable
from typing import Any, Final

from corral.cowboy.cli.forge_client import OutageError, ask_proxy

REQUEST_TIMEOUT_MIN_S: Final = 10.0
POLL_MIN_S: Final = 2.0
POLL_MAX_S: Final = 30.0
CHANGES_SHOWN_MAX: Final = 10
MISSING_SETTLES: Final = 4
EXIT_FAILED: Final = 1
EXIT_TIMEOUT: Final = 75
# By the status of the checks: the exit status, and what to add to the summary.
RESULTS: Final = {
    "passed": (0, ""),
    "failed": (EXIT_FAILED, "`cowboy pr show` has the details."),
    "cancelled": (EXIT_FAILED, "`cowboy pr show` has the details."),
    "none": (2, ""),
    "missing": (2, "Find out what starts it, or tell the user."),
    "waiting": (3, "No push changes that, so tell the user."),
}

Poll = dict[str, Any]


def wait_for_checks(
    request: dict[str, Any], timeout_s: float, settle_s: float, echo: Callable[[str], None]
) -> int:
    """Poll ever more slowly, and print each change and the result. Return the exit status."""
    started = time.monotonic()
    deadline = started + timeout_s
    changed = started
    last: Poll = {"commit": "", "summary": "", "lines": [], "text": ""}
    while True:
        now = time.monotonic()
        delay_s = min(POLL_MIN_S + (now - started) / 5, POLL_MAX_S)
        required_s = 0.0
        try:
            poll = ask_proxy("checks", request, max(deadline - now, REQUEST_TIMEOUT_MIN_S))
        except OutageError as error:
            reason = str(error)
            required_s = error.wait_s
        else:
            request = request | {"commit": ""}  # it was pushed; from now on, follow the branch
            change = _describe_change(last, poll)
            if change:
                changed = time.monotonic()
            last = poll
            reason = "a check is still pending"
            settles = _count_settles(poll)
            if settles is not None:
                if not settles or now >= changed + settles * settle_s:
                    return _conclude(poll, echo)
                reason = "more checks may still appear"
                delay_s = min(delay_s, changed + settles * settle_s - now)
            if change:
                echo(change)
        left_s = max(0, deadline - time.monotonic())
        time.sleep(min(max(delay_s, required_s), left_s))
        if required_s >= left_s:
            return _give_up(last, f"Timeout after {timeout_s} s: {reason}.", echo)


def _count_settles(poll: Poll) -> int | None:
    """Return for how many times `--settle` this result must stand. None if it is no result."""
    if poll["has_conflict"]:
        return 0
    if poll["checks"] not in RESULTS:
        return None
    if _has_failed(poll):
        return 0 if poll["has_ended"] else 1
    if poll["checks"] == "missing":  # the forge expects it, so a slow service gets more time
        return MISSING_SETTLES
    is_comparing = poll["has_conflict"] is None
    return 2 if poll["checks"] == "none" or is_comparing else 1


def _has_failed(poll: Poll) -> bool:
    return poll.get("checks") in ("failed", "cancelled")


def _conclude(poll: Poll, echo: Callable[[str], None]) -> int:
    if poll["has_conflict"]:
        status, advice = EXIT_FAILED, ""
    else:
        status, advice = RESULTS[poll["checks"]]
    echo(f"{poll['summary']} {advice}".strip())
    echo(poll["text"])
    return status


def _give_up(last: Poll, message: str, echo: Callable[[str], None]) -> int:
    """A failure is certain, however many checks still run."""
    if _has_failed(last):
        return _conclude(last, echo)
    echo(f"{message}\n{last['text']}".strip())
    return EXIT_TIMEOUT


def _describe_change(last: Poll, poll: Poll) -> str:
    """Return nothing if the two agree."""
    known = set(last["lines"]) if last["commit"] == poll["commit"] else None
    if known == set(poll["lines"]) and last["summary"] == poll["summary"]:
        return ""
    lines = [line for line in poll["lines"] if line not in (known or ())]
    heading = f"So far, for {poll['commit'][:12]}: {poll['summary']}"
    return "\n".join([heading, *lines[:CHANGES_SHOWN_MAX]])
