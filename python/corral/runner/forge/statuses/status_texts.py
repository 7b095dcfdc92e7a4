"""The sentences that describe a status to the agent and the chat. No I/O.

They contain no text from the forge.
"""

from corral.runner.forge.statuses.status import ChecksResult, Status


def describe_status(status: Status) -> str:
    """Return a few sentences on a commit's conflict and checks, and on a push by somebody else.

    A conflict comes first: it keeps most checks from starting, so the others prove little.
    """
    sentences = []
    if status.has_conflict:
        sentences.append("It conflicts with its base.")
    sentences.append(_describe_checks(status))
    if status.has_conflict is None:
        sentences.append("The forge has not yet said whether it conflicts with its base.")
    if status.is_ours is False:
        sentences.append(describe_others_push(status))
    return " ".join(sentences)


def describe_others_push(status: Status) -> str:
    return f"Somebody else has pushed its latest commit, `{status.commit[:7]}`."


def _describe_checks(status: Status) -> str:
    """Return the sentences on a commit's CI checks, such as how many have failed."""
    if status.checks is ChecksResult.UNKNOWN:
        return "The checks are unknown."
    if status.checks is ChecksResult.NONE:
        return "No check has run." if status.check_count else "The commit has no checks."
    if status.has_conflict and status.checks in (ChecksResult.PASSED, ChecksResult.MISSING):
        return "Most checks do not run until that is resolved."
    if status.checks is ChecksResult.PASSED:
        return _describe_success(status)
    sentences = []
    if status.has_only_unstarted_failures:
        sentences.append(
            _count_checks(status.failed, "has failed to start", "have failed to start")
        )
    elif status.failed:
        sentences.append(_count_checks(status.failed, "has failed", "have failed"))
    if status.remark:
        sentences.append(status.remark)
    if status.cancelled:
        sentences.append(_count_checks(status.cancelled, "was cancelled", "were cancelled"))
    if status.running:
        sentences.append(_count_checks(status.running, "is still pending", "are still pending"))
    if status.waiting:
        sentences.append(_count_checks(status.waiting, "waits for a person", "wait for a person"))
    if status.missing and not status.has_conflict:
        sentences.append(
            _count_checks(status.missing, "is required but missing", "are required but missing")
        )
    return " ".join(sentences)


def _describe_success(status: Status) -> str:
    """Return the sentence for passed checks."""
    sentence = "The checks have passed."
    if status.caveat:
        sentence = "The checks have passed, as far as the token sees them."
    if status.is_open and status.has_conflict is False:
        sentence += " It has no conflict with its base."
    return sentence


def _count_checks(names: tuple[str, ...], singular: str, plural: str) -> str:
    """Return a sentence such as "A check has failed." or "2 checks have failed."."""
    if len(names) == 1:
        return f"A check {singular}."
    return f"{len(names)} checks {plural}."
