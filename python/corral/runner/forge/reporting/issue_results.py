"""Name an issue task's pull request and its agent's outcome among the facts of its results."""

from collections.abc import Mapping
from dataclasses import replace

from corral.core.wire.issues import Result
from corral.core.wire.run_facts import RunFacts
from corral.runner.forge.records import journal, outcomes
from corral.runner.forge.records.journal import Step
from corral.runner.forge.statuses.status import Status
from corral.runner.protocol.messages import RunResult
from corral.runner.storage import records
from corral.runner.storage.directories import Channel


def add_result(channel: Channel, result: RunResult, statuses: Mapping[str, Status]) -> RunResult:
    """Add what an issue task's conversation has come to, if there is anything to say.

    `statuses` are the forge's latest words on its branches. They supply what a kill has kept out
    of the journal.
    """
    if "issue_result" in result.facts or not channel.has_record(records.ISSUE):
        return result
    outcome, line = outcomes.read_outcome(channel)
    found = replace(_find_pull(channel, statuses), outcome=outcome, outcome_line=line)
    if found == Result():
        return result
    return result.with_facts(RunFacts(issue_result=found))


def _find_pull(channel: Channel, statuses: Mapping[str, Status]) -> Result:
    """Return a result with the latest pull request that the conversation has opened, if any."""
    entries, _ = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL))
    for entry in reversed(entries):
        url = entry.url if entry.step is Step.OPENED else ""
        status = statuses.get(entry.branch)
        if entry.step is Step.OPENING and status and status.pull:
            url = status.pull.url
        if number := journal.PULL_NUMBER.search(url):
            return Result(pull_number=int(number[1]), pull_url=url)
    return Result()
