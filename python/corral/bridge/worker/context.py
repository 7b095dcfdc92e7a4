"""State shared by a job's steps: its lease, clients, policy and retry helpers."""

import asyncio
import contextlib
import json
import random
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final

from corral.bridge import crashpoints, domain, ids
from corral.bridge.a2a import content
from corral.bridge.domain import TERMINAL_STATE_OF, Limits, Reason, State, storable
from corral.bridge.ledger.jobs import Change, Job, LeasedJob
from corral.bridge.limits import RoomRules
from corral.bridge.matrix.activity import Activity
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.ports import (
    Agents,
    Artifact,
    AuthFailed,
    Contents,
    NotSent,
    PossiblySent,
    Reply,
    Rooms,
    Submission,
    Unreachable,
)
from corral.core.crashpoints import crashpoint

if TYPE_CHECKING:  # mautrix is slow to import
    from corral.bridge.matrix.client import MatrixRooms

AVAILABLE_S: Final = 60.0  # a peer counts as available for this long after a response
AUTH_FAILURE_TTL_S: Final = 60.0  # an auth failure expires this long after its backoff ends
IN_PROCESS_DELAY_MAX_S: Final = 5.0  # a longer delay releases the lease


class Released(Exception):
    """The job's lease was released; this worker stops working on it."""


@dataclass(frozen=True, slots=True)
class AgentPolicy:
    """Per-agent settings."""

    task_timeout_s: float = 600.0
    reconcile: bool = False
    idempotent: bool = False


@dataclass(frozen=True, slots=True)
class Policy:
    """The worker's limits and timeouts."""

    agents: Mapping[str, AgentPolicy]
    limits: Limits = field(default_factory=Limits)
    lease_s: float = 30.0
    retry_initial_s: float = 1.0
    retry_max_s: float = 30.0
    attempts_max: int = 5
    input_wait_timeout_s: float = 600.0
    reconcile_timeout_s: float = 60.0
    placeholder_after_s: float = 2.0
    pin: bool = False
    poll_attempts_max: int | None = None  # None: `attempts_max`
    partial_output_interval_s: float = 2.0


class AuthBackoff:
    """Tracks peers that rejected our credentials, for backoff and readiness."""

    MATRIX: Final = ""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}
        self._served: dict[str, float] = {}

    def pause(self, side: str, seconds: float) -> None:
        """`side` is an agent's name, or MATRIX."""
        self._until[side] = asyncio.get_running_loop().time() + seconds

    def record_success(self, side: str) -> None:
        self._until.pop(side, None)
        self._served[side] = asyncio.get_running_loop().time()

    def is_available(self, side: str) -> bool:
        """Whether the peer recently served any request."""
        served = self._served.get(side)
        return served is not None and asyncio.get_running_loop().time() - served < AVAILABLE_S

    def record_response(self, side: str, response: object) -> None:
        """Record a response. Any definite one shows that our credentials work."""
        if not isinstance(response, AuthFailed | Unreachable | NotSent | PossiblySent):
            self.record_success(side)

    @property
    def failing(self) -> list[str]:
        """Peers that recently rejected our credentials and have not accepted them since."""
        since = asyncio.get_running_loop().time() - AUTH_FAILURE_TTL_S
        return sorted(side for side, until in self._until.items() if until > since)

    def paused_peers(self) -> list[str]:
        now = asyncio.get_running_loop().time()
        return [side for side, until in self._until.items() if until > now]


@dataclass(frozen=True, slots=True)
class Homeserver:
    """Room state, downloads and typing. A worker without it only sends events."""

    client: "MatrixRooms"
    directory: RoomDirectory
    activity: Activity
    rules: RoomRules
    follows_rooms: Callable[[], bool]  # transactions keep this process's directory current


@dataclass(slots=True)
class JobRun:
    """A running job and the dependencies of its steps."""

    held: LeasedJob
    agents: Agents
    rooms: Rooms
    contents: Contents
    policy: Policy
    pauses: AuthBackoff
    rng: random.Random
    files: tuple[Artifact, ...] = ()  # attachments of the message being sent
    homeserver: Homeserver | None = None

    @property
    def job(self) -> Job:
        return self.held.job

    @property
    def agent_policy(self) -> AgentPolicy | None:
        return self.policy.agents.get(self.job.ghost)

    def show_typing(self) -> contextlib.AbstractContextManager[None]:
        """Show the ghost as typing for the duration of the block."""
        if self.homeserver is None:
            return contextlib.nullcontext()
        return self.homeserver.activity.typing(self.job.ghost, self.job.room_id)

    async def commit_result(
        self,
        reason: Reason,
        *,
        text: str = "",
        artifacts: Sequence[Artifact] = (),
        context_id: str | None = None,
        task_id: str | None = None,
        code: str | None = None,
        together: Sequence[Change] = (),
    ) -> None:
        """Commit the job's outcome and reply, atomically with the changes in `together`."""
        result = (
            "result",
            TERMINAL_STATE_OF[reason].value,
            reason.value,
            storable(text) if text else None,
            pack_artifacts(artifacts) if artifacts else None,
            context_id,
            None if code is None else domain.error_code(code),
            task_id,
        )
        await (self.held.commit(*together, result) if together else self.held.change(*result))
        crashpoint(crashpoints.RESULT)

    def build_submission(
        self, message_id: str, text: str | None, task_id: str | None
    ) -> Submission:
        """Build a message from this job's sender, in the job's context."""
        job = self.job
        return Submission(
            agent=job.ghost,
            message_id=message_id,
            context_id=job.context_id,
            task_id=task_id,
            text=text or "",
            user=job.sender,
            traceparent=job.traceparent,
            files=self.files,
            question_id=None if task_id is None else job.question_id,
        )

    async def commit_reply(self, response: Reply, together: Sequence[Change] = ()) -> None:
        """Commit a direct reply as the job's result."""
        text, files = content.compose_reply(response.text, response.artifacts)
        await self.commit_result(
            Reason.ANSWERED,
            text=text,
            artifacts=files,
            # An agent that assigns no context id still gets a stable one from now on.
            context_id=response.context_id or self.job.context_id or ids.context(self.job.job_id),
            together=together,
        )

    async def retry_later(self, code: str, *, fault: bool = False) -> None:
        """Release the job for a retry with backoff.

        `fault` marks an internal error. Those are counted separately from outages.
        """
        await self.postpone(self.retry_delay(), code, spent=1, faults=int(fault))

    async def postpone(
        self, pause: timedelta, code: str, *, spent: int = 0, faults: int = 0
    ) -> None:
        await self.held.change("failed", pause, spent, domain.error_code(code), faults)
        raise Released

    def retry_delay(self) -> timedelta:
        policy = self.policy
        pause_s = domain.retry_delay_s(
            self.job.failures + 1, policy.retry_initial_s, policy.retry_max_s, self.rng
        )
        return timedelta(seconds=pause_s)

    async def back_off_from(self, side: str, code: str) -> None:
        """Back off from a peer that rejects our credentials, without spending an attempt."""
        self.pauses.pause(side, self.policy.retry_max_s)
        await self.postpone(timedelta(seconds=self.policy.retry_max_s), code)

    async def sleep(self, seconds: float) -> None:
        """Sleep until the time is up or `held.wake` is set."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(0.0, seconds)):
                await self.held.wake.wait()


def intended_outcome(job: Job) -> tuple[State, Reason]:
    """The terminal state and reason of a job in `reply_pending`."""
    if job.intended is None or job.reason is None:
        raise ValueError(f"job {job.job_id} has no intended terminal state")
    return job.intended, job.reason


def pack_artifacts(artifacts: Sequence[Artifact]) -> bytes:
    """Serialise artifacts for the ledger."""
    rows = [
        {
            "artifact_id": storable(artifact.artifact_id),
            "name": storable(artifact.name),
            "text": None if artifact.text is None else storable(artifact.text),
            "data": None if artifact.data is None else b64encode(artifact.data).decode(),
            "media_type": storable(artifact.media_type),
            "url": None if artifact.url is None else storable(artifact.url),
        }
        for artifact in artifacts
    ]
    return json.dumps(rows).encode()


def unpack_artifacts(stored: bytes | None) -> list[Artifact]:
    rows: list[dict[str, Any]] = json.loads(stored) if stored else []
    return [
        Artifact(**{**row, "data": None if row["data"] is None else b64decode(row["data"])})
        for row in rows
    ]
