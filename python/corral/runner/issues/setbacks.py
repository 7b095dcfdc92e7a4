"""Name the shared cause for which an issue task's start has failed before its prompt. No I/O.

The bridge then pauses the tasks that would meet the same cause. It reads a provider's causes from
the failure's kind.
"""

from corral.core.wire.issues import Obstacle, PauseCause, Result
from corral.core.wire.run_facts import RunFacts
from corral.runner.issues.tasks import report_obstacle
from corral.runner.projects.clones.clone_requests import CloneError, NoRoomError, is_disk_full
from corral.runner.protocol.messages import RunResult
from corral.runner.replies.outcome import AgentError


def add_cause(result: RunResult, error: object) -> RunResult:
    """Return a failed start's result with its cause. `error` is what its prompt has ended with."""
    if isinstance(error, NoRoomError):
        cause = PauseCause.NO_CLONE if error.will_pass else PauseCause.CLONES_HELD
        found = Result(obstacle=Obstacle.NO_CLONE, cause=cause, holders=error.holders)
        return report_obstacle(found)
    diagnosis = error.diagnosis if isinstance(error, AgentError) else ""
    if is_disk_full(f"{result.detail} {diagnosis}"):
        found = Result(cause=PauseCause.DISK)
    elif isinstance(error, CloneError):
        cause = PauseCause.NO_FORGE if error.is_outage else PauseCause.CLONE_FAILED
        found = Result(cause=cause, detail=f"{error.reason[:1].upper()}{error.reason[1:]}.")
    else:
        return result
    return result.with_facts(RunFacts(issue_result=found))
