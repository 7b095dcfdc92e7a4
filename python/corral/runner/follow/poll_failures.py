"""Keep count of a project's failed polls, so that following never stops in silence.

| What fails | At once | If it lasts |
| --- | --- | --- |
| The whole poll, also at a rate limit | a log line | an alert after 15 minutes |
| The token | a log line and an alert | |
| One pull request | a log line | a notice to its chat after three reads |

In each case `!pulls` says that its facts are stale. The counts start again after a restart.
"""

from typing import Final, NamedTuple

from corral.core import logs
from corral.core.clock import mono_s
from corral.core.diagnosis.findings import Finding, fault
from corral.runner.follow.poll_messages import PollResult

ALERT_AFTER_S = 15 * 60.0
FAILED_READS_MAX: Final = 3  # one or two in a row can be chance
RETRY_INTERVAL_S = 120.0  # after that, because a slow read delays the others' results
_RATE_LIMITED: Final = "the forge's rate limit is reached"

_log = logs.get("cowboy.runner")


class FailedReads(NamedTuple):
    """One pull request's failed reads since its last good one."""

    total: int
    error: str  # of the latest
    at_s: float


class PollFailures:
    """What is failing in one project's polls now, and since when."""

    def __init__(self, project: str) -> None:
        self.refusal = ""  # the error, while the forge refuses the token
        self._project = project
        self._error = ""
        self._since_s = 0.0
        self._is_rate_limited = False
        self._reads: dict[int, FailedReads] = {}

    def record_poll(self, result: PollResult) -> None:
        """Note how a poll has ended, and log what has begun or ceased to fail."""
        if result.refusal or result.snapshots:  # an outage proves nothing about the token
            if result.refusal and not self.refusal:
                _log.warning("forge_token_refused", project=self._project, error=result.refusal)
            self.refusal = result.refusal
        has_read = bool(result.snapshots or result.errors)
        self._is_rate_limited = result.is_rate_limited
        failure = _RATE_LIMITED if self._is_rate_limited else result.error
        self._record_error("" if has_read else failure)
        for number in result.snapshots.keys() - result.errors.keys():
            self._reads.pop(number, None)
        for number, error in result.errors.items():
            earlier = self._reads.get(number)
            if earlier is None:
                _log.warning("pull_not_read", project=self._project, number=number, error=error)
            self._reads[number] = FailedReads(earlier.total + 1 if earlier else 1, error, mono_s())

    def _record_error(self, error: str) -> None:
        """Note why the latest poll has read nothing, or "" if it has not failed."""
        if error and not self._error:
            self._since_s = mono_s()
            _log.warning("forge_not_polled", project=self._project, error=error)
        elif self._error and not error:
            _log.info("forge_polled_again", project=self._project)
        self._error = error

    def is_failing(self, number: int) -> bool:
        """Whether the last read of this pull request has failed, though the forge responded."""
        return number in self._reads

    def find_lasting_error(self, number: int) -> str:
        """Return why a pull request cannot be read, once that has lasted, or else ""."""
        reads = self._reads.get(number)
        return reads.error if reads and reads.total >= FAILED_READS_MAX else ""

    def is_backing_off(self, number: int) -> bool:
        """Whether polls leave this pull request out for now, because its reads keep failing."""
        if not self.find_lasting_error(number):
            return False
        return mono_s() - self._reads[number].at_s < RETRY_INTERVAL_S

    def explain_staleness(self, number: int) -> str:
        """Return why a pull request's stored facts are not being updated, or "" if they are."""
        if self.refusal:
            return "the forge refuses the token"
        if self._is_rate_limited:
            return _RATE_LIMITED
        if self._error:
            return "Corral cannot read the forge"
        return "Corral cannot read this pull request" if self.is_failing(number) else ""

    def list_faults(self, check: str) -> list[Finding]:
        """Return the alert for a refused token, or for polls that have failed for too long."""
        if self.refusal:
            hint = "following resumes once the forge accepts the token"
            return [fault(check, "forge_token_refused", self.refusal, hint)]
        if self._error and mono_s() - self._since_s >= ALERT_AFTER_S:
            hint = "check the runner's proxy, DNS and certificates; following resumes by itself"
            if self._is_rate_limited:
                hint = "check what else uses the token's account; following resumes by itself"
            return [fault(check, "forge_polls_failing", self._error, hint)]
        return []
