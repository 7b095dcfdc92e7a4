"""The outcome that an issue task's agent has stated with `cowboy issue result`.

The proxy stores it, and the runner adds it to each result until a new request clears it. A retry is
no new request, so the statement outlasts a kill.
"""

from pathlib import Path

from corral.core.wire.issues import Outcome
from corral.runner.forge.records import journal
from corral.runner.forge.records.journal import Step
from corral.runner.forge.routes import ForgeRoute
from corral.runner.storage import records
from corral.runner.storage.directories import Channel


def begin_task(channel: Channel, task: str) -> None:
    """Clear the outcome, unless the request repeats the same task. Raises `OSError`."""
    if not task or task != channel.read_record(records.ISSUE_OUTCOME).get("task"):
        channel.write_record(records.ISSUE_OUTCOME, records.IssueOutcome(task=task), flush=True)


def clear_outcome(channel: Channel) -> None:
    """Clear the outcome within its task. Raises `OSError`."""
    record = channel.read_record(records.ISSUE_OUTCOME)
    if "outcome" in record:
        cleared = records.IssueOutcome(task=record.get("task", ""))
        channel.write_record(records.ISSUE_OUTCOME, cleared, flush=True)


def store_outcome(route: ForgeRoute, outcome: Outcome, line: str) -> None:
    """Durably replace the outcome of the route's issue task. Raises `OSError`."""
    channel = Channel.of_record(Path(route["issue_record"]))
    record = records.IssueOutcome(
        task=channel.read_record(records.ISSUE_OUTCOME).get("task", ""),
        outcome=outcome,
        line=line,
        journal_end=journal.read_entries(route["journal"])[1],
    )
    channel.write_record(records.ISSUE_OUTCOME, record, flush=True)


def read_outcome(channel: Channel) -> tuple[str, str]:
    """Return the outcome and its line, or two empty strings.

    A pull request that was opened afterwards disproves any outcome but a question.
    """
    record = channel.read_record(records.ISSUE_OUTCOME)
    outcome = record.get("outcome", "")
    if outcome and outcome != Outcome.ASKS:
        path = channel.locate_record(records.FORGE_JOURNAL)
        later, _ = journal.read_entries(path, record.get("journal_end", 0))
        if any(entry.step is Step.OPENED for entry in later):
            return "", ""
    return outcome, record.get("line", "")
