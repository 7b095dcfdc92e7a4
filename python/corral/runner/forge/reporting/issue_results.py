"""Name an issue task's pull request among the facts of its results."""

from collections.abc import Mapping

from corral.core.wire.issues import Result
from corral.core.wire.run_facts import RunFacts
from corral.runner.forge.records import journal
from corral.runner.forge.records.journal import Step
from corral.runner.forge.statuses.status import Status
from corral.runner.protocol.messages import RunResult
from corral.runner.storage import records
from corral.runner.storage.directories import Channel


def add_pull(channel: Channel, result: RunResult, statuses: Mapping[str, Status]) -> RunResult:
    """Add the latest pull request that an issue task's conversation has opened, if there is one.

    `statuses` are the forge's latest words on its branches. They supply what a kill has kept out
    of the journal.
    """
    if "issue_result" in result.facts or not channel.has_record(records.ISSUE):
        return result
    entries, _ = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL))
    for entry in reversed(entries):
        url = entry.url if entry.step is Step.OPENED else ""
        status = statuses.get(entry.branch)
        if entry.step is Step.OPENING and status and status.pull:
            url = status.pull.url
        if number := journal.PULL_NUMBER.search(url):
            pull = Result(pull_number=int(number[1]), pull_url=url)
            return result.with_facts(RunFacts(issue_result=pull))
    return result
