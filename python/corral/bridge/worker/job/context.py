"""State shared by a job's steps: its lease, clients, policy and retry helpers."""

import asyncio
import contextlib
import functools
import json
import random
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, Final

from corral.bridge import crashpoints, domain, ids, ports
from corral.bridge.a2a import content
from corral.bridge.connection import Connection
from corral.bridge.domain import Limits, Reason, State, storable
from corral.bridge.ledger import background, restores
from corral.bridge.ledger.issue_tasks import issues
from corral.bridge.ledger.issue_tasks.blockers import list_other_pulls
from corral.bridge.ledger.queue.jobs import Change, Job
from corral.bridge.ledger.queue.lease import LeasedJob, Write
from corral.bridge.ledger.schedules.runs import read_time_zone
from corral.bridge.scheduler.agent_requests import apply_requests, read_context, split_requests
from corral.bridge.worker.job.chats import describe_chat
from corral.bridge.worker.job.homeserver import Homeserver
from corral.core.chat.commands import MODE, AgentKind
from corral.core.crashpoints import crashpoint
from corral.core.wire.chats import Chat
from corral.core.wire.issues import Assignment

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
    input_wait_timeout_s: float | None = None  # None: that of `Policy`
    # False: the timeout is only a default, which a gateway's card replaces.
    is_task_timeout_set: bool = True
    is_input_timeout_set: bool = True
    automatic_retries: bool = True

    def trusts_idempotency(self, card: ports.CardResult) -> bool:
        """Whether both the operator and the card allow a possibly sent call to be repeated."""
        return self.idempotent and isinstance(card, ports.Card) and bool(card.idempotent_for_s)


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
    order_per_conversation: bool = False  # False: per room
    agent_concurrency: int | None = None  # slots that one agent may have
    offline_wait_s: float = 43_200.0
    # False: the limit is only a default, and `offline_wait_s` replaces it for an offline agent.
    is_attempt_limit_set: bool = True
    is_poll_limit_set: bool = True
    is_recovery_limit_set: bool = True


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
        if not isinstance(
            response, ports.AuthFailed | ports.Unreachable | ports.NotSent | ports.PossiblySent
        ):
            self.record_success(side)

    @property
    def failing(self) -> list[str]:
        """Peers that recently rejected our credentials and have not accepted them since."""
        since = asyncio.get_running_loop().time() - AUTH_FAILURE_TTL_S
        return sorted(side for side, until in self._until.items() if until > since)

    def paused_peers(self) -> list[str]:
        now = asyncio.get_running_loop().time()
        return [side for side, until in self._until.items() if until > now]


@dataclass(slots=True)
class JobRun:
    """A running job and the dependencies of its steps."""

    lease: LeasedJob
    agents: ports.Agents
    rooms: ports.Rooms
    contents: ports.Contents
    policy: Policy
    pauses: AuthBackoff
    rng: random.Random
    homeserver: Homeserver
    files: tuple[ports.Artifact, ...] = ()  # attachments of the message being sent
    rejected_by_agent: bool = False  # the agent has refused our credentials during this lease
    # The transaction ids that were sent. None if an earlier lease may have sent any.
    sent_txn_ids: set[str] | None = None
    schedule_context: Mapping[str, object] | None = None  # of the message being sent
    chat: Chat | None = None  # likewise
    issue: issues.IssueTask | None = None  # in whose conversation that is
    refused_file: str = ""  # the name of an attachment that could not be loaded
    has_slot: bool = True  # False: it must not start new work; see worker/slots.py

    @property
    def job(self) -> Job:
        return self.lease.job

    @property
    def input_wait_timeout_s(self) -> float:
        own_s = self.agent_policy.input_wait_timeout_s if self.agent_policy else None
        return own_s or self.policy.input_wait_timeout_s

    @property
    def agent_policy(self) -> AgentPolicy | None:
        return self.policy.agents.get(self.job.ghost)

    def show_typing(self) -> contextlib.AbstractContextManager[None]:
        """Show the ghost as typing for the duration of the block, unless the job waits."""
        if self.job.wait_cause is not None:
            return contextlib.nullcontext()
        return self.homeserver.activity.typing(self.job.ghost, self.job.room_id)

    async def commit_result(
        self,
        reason: Reason,
        *,
        text: str = "",
        artifacts: Sequence[ports.Artifact] = (),
        context_id: str | None = None,
        task_id: str | None = None,
        code: str | None = None,
        together: Sequence[Change] = (),
        requests: Sequence[object] = (),
        own_turns: int = 0,
    ) -> None:
        """Commit the job's outcome and reply, atomically with `together` and schedule requests."""
        writes: list[Write] = []
        if requests:
            limits = await self.read_schedule_limits()
            writes.append(functools.partial(apply_requests, self.job, requests, limits))
        if own_turns:
            job = self.job
            writes.append(
                functools.partial(background.count_turns, job.ghost, job.sender, own_turns)
            )

        async def write_all(connection: Connection) -> None:
            for write in writes:
                await write(connection)

        # An automatic retry may find that the agent has finished by itself during the wait.
        may_be_quiet = self.job.quiet or bool(self.job.start_by_ms and text.strip())
        may_stay_silent = may_be_quiet and reason is Reason.ANSWERED and not artifacts
        if may_stay_silent and domain.is_quiet_reply(text):
            reason = Reason.NOTHING_TO_REPORT
        is_restored = functools.partial(restores.is_job_restored, self.job.job_id)
        if reason in domain.NOT_RUN and await self.lease.read_with(is_restored):
            # The agent may have been called after the backup that this ledger came from.
            code = code or reason
            reason = Reason.MAY_HAVE_RUN
            text = ""
        await self.lease.store_result(
            reason,
            text=storable(text) or None,
            files=pack_artifacts(artifacts) if artifacts else None,
            context_id=context_id,
            task_id=task_id,
            code=code,
            together=together,
            also=write_all if writes else None,
        )
        crashpoint(crashpoints.RESULT)

    async def load_metadata(self, card: ports.Card, lineage: str = "") -> None:
        """Read the asker's time zone, schedules and chat, if the agent's card asks for them."""
        if card.chat:
            self.chat = await describe_chat(self.job, self.homeserver, lineage)
            self.chat = self._add_spending(self.chat)
            self.chat = await self._add_issue(self.chat)
            if self.job.retry_of and MODE in self.job.summary.commands:
                self.chat = replace(self.chat, mode_changed=await self.lease.is_mode_changed())
            if card.agent_kind is AgentKind.CHAT:
                self.chat = replace(self.chat, time_zone=await self._read_time_zone(self.chat))
        if card.schedule_context:
            read = functools.partial(read_context, self.job, await self.read_schedule_limits())
            self.schedule_context = await self.lease.read_with(read)

    async def _add_issue(self, chat: Chat) -> Chat:
        """Name the issue whose conversation this is. The runner derives its limits from that."""
        job = self.job
        if task_id := job.issue:
            self.issue = await self.lease.read_with(lambda rows: issues.read_task(rows, task_id))
        task = self.issue
        if task is None:
            return chat
        other_pulls = {}
        if task.heeds_others:
            issue = (task.ghost, task.repository, [task.number])
            other_pulls = await self.lease.read_with(lambda rows: list_other_pulls(rows, *issue))
        assignment = Assignment(
            project=task.project,
            repository=task.repository,
            number=task.number,
            digest=task.digest,
            by_label=task.by_label,
            starts=job.starts_issue,
            continues=task.continues,
            handed_over_s=task.handed_over_s,
            model=task.model,
            mode_limit=task.mode_limit,
            label=task.label,
            heeds_links=task.heeds_others,
            other_pulls=other_pulls.get(task.number, ()),
            anyway=task.anyway,
        )
        unprompted = not job.rules.is_prompted
        return replace(chat, issue=assignment, unprompted=unprompted, one_off=False, lineage="")

    def _add_spending(self, chat: Chat) -> Chat:
        """Name the task that pays, a person's retry of it, and whether a budget limits its cost."""
        job = self.job
        budgets = self.policy.limits.budgets
        accounts = job.rules.list_accounts(job.ghost, job.sender, job.origin_name)
        return replace(
            chat,
            task=job.first_job,
            grant=job.job_id if job.retry_of and not job.failed_job else "",
            has_budget=any(budgets.get(account).cost is not None for account in accounts),
        )

    async def _read_time_zone(self, chat: Chat) -> str:
        """Return the zone of the chat agent's date. A group has one, to keep the prompt's cache."""
        zone = None
        if chat.unprompted:
            zone = await self.lease.read_with(functools.partial(read_time_zone, self.job.job_id))
        elif not chat.group:
            zone = (await self.read_schedule_limits()).time_zone
        zone = zone or self.policy.limits.schedules.time_zone
        return "" if zone == "UTC" else zone  # the default must not override the agent's own `TZ`

    async def read_schedule_limits(self) -> domain.ScheduleLimits:
        """Return the limits, with the asker's own time zone if they have one."""
        job = self.job
        limits = self.policy.limits.schedules
        zone = None
        if job.rules.may_schedule:
            zone = await self.homeserver.directory.time_zone(job.ghost, job.sender)
        return replace(limits, time_zone=zone or limits.time_zone)

    def build_submission(
        self, message_id: str, text: str | None, task_id: str | None
    ) -> ports.Submission:
        """Build a message from this job's sender, in the job's context."""
        job = self.job
        is_answer = task_id is not None
        return ports.Submission(
            agent=job.ghost,
            message_id=message_id,
            context_id=job.context_id,
            task_id=task_id,
            text=text or "",
            user=job.sender,
            traceparent=job.traceparent,
            files=self.files,
            question_id=job.question_id if is_answer else None,
            schedule_context=None if is_answer else self.schedule_context,
            chat=None if is_answer else self.chat,
        )

    async def commit_reply(self, response: ports.Reply, together: Sequence[Change] = ()) -> None:
        """Commit a direct reply as the job's result."""
        requests, artifacts = split_requests(response.artifacts)
        text, files = content.compose_reply(response.text, artifacts)
        await self.commit_result(
            Reason.ANSWERED,
            text=text,
            artifacts=files,
            requests=requests,
            # An agent that assigns no context id still gets a stable one from now on.
            context_id=response.context_id or self.job.context_id or ids.context(self.job.job_id),
            together=together,
        )

    async def retry_later(self, code: str, *, fault: bool = False) -> None:
        """Release the job with backoff. A `fault` is an internal error, not an outage."""
        await self.postpone(self.retry_delay(), code, spent=1, faults=int(fault))

    async def postpone(
        self, pause: timedelta, code: str, *, spent: int = 0, faults: int = 0
    ) -> None:
        """Release the job for `pause`, and raise `Released`. `spent` failures are counted."""
        await self.lease.release_after_failure(code, delay=pause, failures=spent, faults=faults)
        raise Released

    def retry_delay(self) -> timedelta:
        delay_s = domain.retry_delay_s(
            self.job.failures + 1, self.policy.retry_initial_s, self.policy.retry_max_s, self.rng
        )
        return timedelta(seconds=delay_s)

    def pause_peer(self, side: str) -> timedelta:
        """Stop calling a peer that rejects our credentials, and return for how long."""
        self.pauses.pause(side, self.policy.retry_max_s)
        if side == self.job.ghost:
            self.rejected_by_agent = True
        return timedelta(seconds=self.policy.retry_max_s)

    async def back_off_from(self, side: str, code: str) -> None:
        """Back off from a peer that rejects our credentials, without spending an attempt."""
        await self.postpone(self.pause_peer(side), code)

    async def sleep(self, seconds: float) -> None:
        """Sleep until the time is up or `lease.wake` is set."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(0.0, seconds)):
                await self.lease.wake.wait()


def intended_outcome(job: Job) -> tuple[State, Reason]:
    """The terminal state and reason of a job in `reply_pending`."""
    if job.intended is None or job.reason is None:
        raise ValueError(f"job {job.job_id} has no intended terminal state")
    return job.intended, job.reason


def pack_artifacts(artifacts: Sequence[ports.Artifact]) -> bytes:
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


def unpack_artifacts(stored: bytes | None) -> list[ports.Artifact]:
    rows: list[dict[str, Any]] = json.loads(stored) if stored else []
    for row in rows:
        if row["data"] is not None:
            row["data"] = b64decode(row["data"])
    return [ports.Artifact(**row) for row in rows]
