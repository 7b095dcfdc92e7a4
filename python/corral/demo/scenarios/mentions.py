"""The demo's rooms: three people mention two agents while the services are killed.

They ask in six rooms of a real Synapse, one of them encrypted, and retry under the same transaction
id as any client does. One of them also makes a reminder, and a script posts late reports on some
turns. A seeded plan kills the bridge, the gateway, PostgreSQL, Synapse, the live session and its
cowboy, each while an agent works on a request. The other scenarios kill Redis, the second cowboy
and TAMQ.
"""

import asyncio
import base64
import contextlib
import json
import random
import shutil
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final, Self

from corral.bridge.domain import OPEN, State
from corral.core.control_socket import ask
from corral.core.errors import CorralError
from corral.demo.checker.evidence import Evidence
from corral.demo.checker.mentions import (
    ANSWER,
    LATE_REPORT,
    LIVE,
    Mention,
    MentionEvidence,
    add_jobs,
    collect_late,
    collect_replies,
    collect_scheduled,
)
from corral.demo.deployment import Deployment
from corral.demo.plan import SECRET_WORD
from corral.demo.scenarios import webhooks
from corral.demo.scenarios.faults import Fault
from corral.demo.scenarios.live_session import PILOT_DAEMON, PILOT_RUNNER, PILOT_SESSION, Pilot
from corral.demo.scenarios.live_session import PROCESSES as PILOTS
from corral.demo.scenarios.pacing import EXTRA_WORK_S, WAIT_MAX_S, Runs, Send, Work, play_plan
from corral.local.agents.scripted import prompt_for
from corral.local.servers import wait
from corral.local.servers.encrypting_client import ENCRYPTION_ON, EncryptingPerson
from corral.local.servers.matrix_client import unless_down
from corral.local.stack.bridge import (
    BRIDGE,
    POSTGRES,
    START_TIMEOUT_S,
    SYNAPSE,
    BridgeStack,
    Options,
    ghost_of,
)
from corral.local.stack.gateway import GATEWAY, SOURCE, Front
from corral.local.stack.topology import passable_base

AGENT: Final = "scout"
AGENTS: Final = {AGENT: "Works for a while.", LIVE: "Sits in a terminal."}
GHOSTS: Final = {agent: ghost_of(agent) for agent in AGENTS}
PEOPLE: Final = ("ada", "grace", "edsger")
ROOMS: Final = 6
ENCRYPTED_ROOM: Final = ROOMS - 1
MENTIONS: Final = 60
# A session handles one turn at a time, which blocks a room's later mentions. So these rooms take
# turns to mention it, and all other mentions go to the program.
LIVE_ROOMS: Final = 3
SENDING_S: Final = 12.0
WORK_S: Final[Mapping[str, tuple[float, float]]] = {AGENT: (0.1, 0.5), LIVE: (0.2, 0.4)}
# Each is killed twice. Synapse takes seconds to restart, and everything waits for it.
KILLS: Final = (BRIDGE, GATEWAY, POSTGRES, SYNAPSE) * 2
PILOT_KILLS: Final = (PILOT_DAEMON, PILOT_RUNNER) * 2
# A session is not a service, so it is killed only once: the first time it is busy after this.
SESSION_KILL_S: Final = (2.0, 6.0)
KILLS_FROM_S: Final = 1.0
REMINDER: Final = prompt_for(f"{SECRET_WORD} reminder".encode(), work_s=0.2).decode()
REMINDER_IN_S: Final = 6
LATE_EVERY: Final = 7  # mentions; this reaches both agents and every room
QUIET_S: Final = WAIT_MAX_S
LOOK_S: Final = 0.1


@dataclass(frozen=True)
class Planned:
    key: int
    at_s: float
    agent: str
    person: int
    room: int
    text: str


def plan(rng: random.Random, count: int = MENTIONS) -> list[Planned]:
    """Plan each mention's sender, text, room and time. No I/O."""
    times = sorted(rng.uniform(0.0, SENDING_S) for _ in range(count))
    planned = []
    for key, at_s in enumerate(times):
        turn, room = divmod(key, ROOMS)
        agent = LIVE if room == turn % LIVE_ROOMS else AGENT
        text = _write_prompt(key, rng.uniform(*WORK_S[agent]))
        planned.append(Planned(key, at_s, agent, rng.randrange(len(PEOPLE)), room, text))
    return planned


def _write_prompt(key: int, work_s: float) -> str:
    return prompt_for(f"{SECRET_WORD} mention {key}".encode(), work_s=work_s).decode()


def allow_posts(sources: dict[str, Any]) -> None:
    sources["sources"][SOURCE]["late_output"] = True


def plan_kills(rng: random.Random, processes: Sequence[str]) -> list[tuple[float, str]]:
    """Plan when each process is killed, in seeded order. Pure."""
    order = list(processes)
    rng.shuffle(order)
    step_s = (SENDING_S - KILLS_FROM_S) / len(order)
    return [
        (KILLS_FROM_S + step_s * (number + rng.uniform(0.0, 0.6)), name)
        for number, name in enumerate(order)
    ]


class Mentions:
    """An async context manager. Entering starts the services and joins the people to the rooms."""

    def __init__(self, deployment: Deployment, pilot: Pilot, rng: random.Random) -> None:
        self.base = passable_base("corral-rooms-")
        self.pilot = pilot
        self._runs = Runs(deployment.effects_file, AGENT, SOURCE)
        self.front = Front(deployment, self.base, AGENTS)
        self.stack = BridgeStack(
            Options(
                self.base / "rooms",
                settings={
                    "encryption": True,
                    "loop_turns_max": 0,
                    "webhooks": webhooks.hook_settings(AGENT),
                },
                agents=self.front.agent_entries(),
            )
        )
        self.supervisor = self.stack.supervisor
        self._sender = webhooks.Sender(self.stack)
        self.supervisor.in_flight = self._in_flight
        for service in (self.front.service(), *pilot.services()):
            self.supervisor.add(service)
        self.planned = plan(rng)
        self.kills = [*plan_kills(rng, KILLS), *plan_kills(rng, PILOT_KILLS)]
        self.kills.append((rng.uniform(*SESSION_KILL_S), PILOT_SESSION))
        self.trouble: list[str] = []
        self.asked: dict[int, Mention] = {}
        self.ended: set[str] = set()
        self._command_id: str | None = None  # of the message that makes the reminder
        self.posted: dict[str, str] = {}
        self._replies: dict[str, str] = {}  # by mention
        self._runtime_dir = deployment.topology.runtime_dir
        self._people: list[EncryptingPerson] = []
        self._rooms: list[str] = []
        self._closing = contextlib.AsyncExitStack()

    async def __aenter__(self) -> Self:
        try:
            await self._closing.enter_async_context(self.pilot)
            await self._closing.enter_async_context(self.stack)
            await asyncio.gather(
                self.supervisor.start(GATEWAY, *PILOTS, timeout_s=START_TIMEOUT_S),
                self.stack.start(POSTGRES),
                self.stack.start(SYNAPSE),
            )
            for name in PEOPLE:
                person = EncryptingPerson(await self.stack.person(name))
                self._people.append(await self._closing.enter_async_context(person))
                await person.publish_keys()
            await self.stack.start(BRIDGE)
            self._rooms = await asyncio.gather(*map(self._create_room, range(ROOMS)))
        except BaseException:
            await self._closing.aclose()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._closing.aclose()
        shutil.rmtree(self.base, ignore_errors=True)

    async def _create_room(self, number: int) -> str:
        owner = self._people[number % len(PEOPLE)]
        others = [member for member in self._people if member is not owner]
        ghosts = [GHOSTS[agent] for agent in AGENTS if agent != LIVE or number < LIVE_ROOMS]
        invited = [*ghosts, *(member.user_id for member in others)]
        state = ENCRYPTION_ON if number == ENCRYPTED_ROOM else []
        alias = {"room_alias_name": webhooks.NAME} if state else {}
        room_id = await owner.create_room(f"room {number}", invited, initial_state=state, **alias)
        if state:
            for person in self._people:
                person.encrypted_rooms.add(room_id)
        for other in others:
            await other.join(room_id)
        await self.stack.joined(owner, room_id, *ghosts)
        return room_id

    # ------------------------------------------------------------ the run

    async def play(self) -> None:
        """Send mentions and kill services, then wait for every reply.

        Raises WaitTimeoutError, in an exception group.
        """
        sends = [Send(item.at_s, partial(self._send_mention, item)) for item in self.planned]
        kills = [Fault(at_s, "kill", (name,)) for at_s, name in self.kills if name not in PILOTS]
        live_kills = [Fault(at_s, "kill", (name,)) for at_s, name in self.kills if name in PILOTS]
        work = Work(self._count_runs, self._top_up)
        live_work = Work(self.pilot.runs.count, self._top_up_live)
        async with asyncio.TaskGroup() as outer:
            watching = outer.create_task(self._watch_rooms())
            async with asyncio.TaskGroup() as group:
                group.create_task(self._schedule_reminder())
                group.create_task(self._sender.send_all(time.monotonic(), SENDING_S))
                for item in self.planned[::LATE_EVERY]:
                    group.create_task(self._post_report(item.key))
                group.create_task(play_plan(self.supervisor, sends, kills, work))
                group.create_task(play_plan(self.supervisor, [], live_kills, live_work))
            await wait.until_true(
                self._all_ended, QUIET_S, "every mention to get a reply or notice"
            )
            await wait.until_async(self.pilot.is_idle, QUIET_S, f"{LIVE} to become idle")
            watching.cancel()

    def _count_runs(self) -> int:
        """Count the bridge's requests that either agent is working on."""
        return self._runs.count() + self.pilot.runs.count()

    async def _top_up(self) -> None:
        if not self._in_flight():
            await self._send_extra(AGENT)

    async def _top_up_live(self) -> None:
        if all(self._has_ended(item.key) for item in self.planned if item.agent == LIVE):
            await self._send_extra(LIVE)

    async def _send_extra(self, agent: str) -> None:
        key = len(self.planned)
        extra = Planned(key, 0.0, agent, person=0, room=0, text=_write_prompt(key, EXTRA_WORK_S))
        self.planned.append(extra)
        await self._send_mention(extra)

    def _has_ended(self, key: int) -> bool:
        return key in self.asked and self.asked[key].event_id in self.ended

    async def _send_mention(self, planned: Planned) -> None:
        """Send a mention, retrying under one transaction id as any client does."""
        person = self._people[planned.person]
        room_id = self._rooms[planned.room]
        mention = [ghost_of(planned.agent)]
        txn = f"mention-{planned.key}"

        async def try_send() -> str | None:
            return await unless_down(person.say(room_id, planned.text, mention=mention, txn=txn))

        event_id = await wait.until_async(
            try_send, QUIET_S, f"the mention {planned.key} to be sent"
        )
        if event_id is not None:
            self.asked[planned.key] = Mention(
                key=planned.key,
                agent=planned.agent,
                person=person.localpart,
                room_id=room_id,
                text=planned.text,
                event_id=event_id,
                at_ms=0,  # `evidence` sets these two
                place=0,
            )

    async def _post_report(self, key: int) -> None:
        """After the reply, make the request of `cowboy post`, and retry it under one key."""
        await wait.until_true(lambda: self._has_ended(key), QUIET_S, "a reply to report on")
        asked = self.asked[key]
        answer = ANSWER.fullmatch(self._replies[asked.event_id])
        if answer is None:
            return  # a notice names no turn
        text = f"{LATE_REPORT}{asked.key}"
        socket = self._runtime_dir / asked.agent / "reply.sock"
        body = base64.b64encode(text.encode()).decode()
        request = {"op": "post", "turn_id": answer[2], "key": text, "body": body}

        async def try_post() -> bool:
            with contextlib.suppress(CorralError):
                return bool(await asyncio.to_thread(ask, socket, request))
            return False

        await wait.until_async(try_post, QUIET_S, "a post to be committed")
        self.posted[text] = asked.room_id

    async def _schedule_reminder(self) -> None:
        """It is due amid the kills, in the encrypted room."""
        say = self._people[0].say
        room_id = self._rooms[ENCRYPTED_ROOM]
        text = f"!schedule in {REMINDER_IN_S}s {REMINDER}"
        self._command_id = await wait.until_async(
            lambda: unless_down(say(room_id, text, txn="reminder")), QUIET_S, "the reminder"
        )

    async def _watch_rooms(self) -> None:
        """Record the agents' events, as seen by a person who is in every room."""
        person = self._people[0]
        seen = 0
        while True:
            await unless_down(person.sync())
            events = [item for room in person.timeline.values() for item in room]
            if len(events) > seen:
                seen = len(events)
                replies = collect_replies(events, GHOSTS)
                self._replies = {item.reply_to: item.text for item in replies if item.final}
                self.ended = set(self._replies)
            else:
                await wait.at(time.monotonic() + LOOK_S)

    def _all_ended(self) -> bool:
        """Whether every mention, late report, webhook and the reminder has reached its room."""
        events = [event for room in self._people[0].timeline.values() for event in room]
        has_late_reports = set(collect_late(events)) >= self.posted.keys()
        has_webhook_posts = all(delivery.posts for delivery in self._sender.collect(events))
        if self._in_flight() or not has_late_reports or not has_webhook_posts:
            return False
        return bool(collect_scheduled(events))

    def _in_flight(self) -> int:
        return sum(asked.event_id not in self.ended for asked in self.asked.values())

    def counts(self) -> str:
        """Return a progress line."""
        ended = len(self.asked) - self._in_flight()
        return f"mentions sent {len(self.asked)} of {len(self.planned)}, ended {ended}"

    async def is_idle(self) -> bool:
        """Whether the bridge has no open job, and the pilot no open turn."""
        is_open = any(job["state"] in OPEN for job in await self._list_jobs())
        return not is_open and await self.pilot.is_idle()

    # ------------------------------------------------------------ results

    async def evidence(self, *, finished: bool = True) -> MentionEvidence:
        """Collect the checker's evidence. `add_turns` adds the records from behind the gateway."""
        await self.supervisor.ready(SYNAPSE, START_TIMEOUT_S)
        left = await self.pilot.left(self.supervisor, finished=finished)
        evidence = MentionEvidence(
            planned=len(self.planned),
            posted=self.posted,
            turns=left.turns,
            effects=left.effects,
            trouble=[*self.trouble, *left.trouble],
        )
        times: dict[str, int] = {}
        for room_id in self._rooms:
            events = await self._people[0].history(room_id)
            times |= {event["event_id"]: int(event["origin_server_ts"]) for event in events}
            replies = collect_replies(events, GHOSTS)
            evidence.told += [reply for reply in replies if reply.reply_to != self._command_id]
            evidence.scheduled.setdefault(REMINDER, []).extend(collect_scheduled(events))
            if room_id == self._rooms[ENCRYPTED_ROOM]:
                evidence.deliveries = self._sender.collect(events)
            evidence.late += [(room_id, text) for text in collect_late(events)]
        for asked in self.asked.values():
            evidence.asked.append(replace(asked, at_ms=times.get(asked.event_id, 0)))
        add_jobs(evidence, await self._list_jobs())
        happened = [event for event in self.supervisor.timeline if event.lethal]
        evidence.kills = dict(Counter(event.process for event in happened))
        evidence.kills_in_flight = sum(event.in_flight > 0 for event in happened)
        sessions = [event for event in happened if event.process == PILOT_SESSION]
        evidence.session_ends_ms = [session.at_ms for session in sessions]
        return evidence

    async def _list_jobs(self) -> list[dict[str, Any]]:
        """List the bridge's jobs, newest first."""
        await self.supervisor.ready(POSTGRES, START_TIMEOUT_S)
        states: list[str] = []
        for state in State:
            states += ["--state", state.value]
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-P",
            "-m",
            "corral.bridge.main",
            "jobs",
            "list",
            "--json",
            "--limit",
            "1000",
            *states,
            env=dict(self.supervisor.services[BRIDGE].environment),
            stdout=asyncio.subprocess.PIPE,
        )
        printed, _ = await process.communicate()
        answer: dict[str, Any] = json.loads(printed)
        return list(answer["jobs"])

    def keep_logs(self, folder: Path) -> None:
        """Copy the logs to the deployment's, where they are scanned and kept. Blocking."""
        terminal = self.supervisor.log_file(PILOT_SESSION)  # it echoes message content
        for log in {*self.supervisor.logs.iterdir()} - {terminal}:
            shutil.copyfile(log, folder / log.name)


def add_turns(mentions: MentionEvidence, inbound: Evidence) -> None:
    """Move the records of the gateway's source into the mention checker's evidence."""
    turns = [row for row in inbound.rows if row.source == SOURCE]
    ours = {row.turn_id for row in turns}
    mentions.turns += turns
    mentions.effects += [effect for effect in inbound.effects if effect.turn in ours]
    inbound.rows = [row for row in inbound.rows if row.source != SOURCE]
    inbound.effects = [effect for effect in inbound.effects if effect.turn not in ours]
    inbound.notes = [note for note in inbound.notes if note.source != SOURCE]
