"""Play plans, each in its own room: first the faults and actions, and then a calm until the end.

The bridge's ledger serves only to read and skip waits, and to see that a moment will not come.
"""

import asyncio
import fcntl
import json
import shutil
import time
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import IO

from corral.local.servers import wait
from corral.local.servers.matrix_client import shown
from corral.local.stack.bridge import ghost_of
from tests.harness.chain.stack import AGENT, PATIENCE_S
from tests.harness.night import checker, evidence, plans
from tests.harness.night.evidence import Evidence, Fact
from tests.harness.night.plans import Moment, Plan, Scene
from tests.harness.night.stack import NightStack

GHOST = ghost_of(AGENT)
NO_WELCOME = "^(?!Hi, I am)"
POLL_S = 0.2
PAUSE_S = 1.0  # without news, before the next event
QUIET_S = 4.0  # without news, an open request or a notice to post, nothing more is expected
STALL_S = 30.0  # without news, even what a rule promises is no longer expected
TIMER_S = 130.0  # the real Claude fires a timer of a minute within this time
FACTS_MAX = 500  # a night with more goes round in circles
OPEN = """SELECT count(*), extract(epoch FROM min(retry_at))::float8,
                 (SELECT count(*) FROM bridge_room_notices WHERE room_id = $1 AND done_at IS NULL)
                 + (SELECT count(notice_pending) FROM bridge_delegations WHERE room_id = $1),
                 bool_or(wait_cause = 'conversation')
            FROM bridge_delegations WHERE room_id = $1 AND terminal_at IS NULL"""
DUE = """UPDATE bridge_delegations AS d SET retry_at = now() FROM bridge_delegations AS planned
          WHERE (SELECT true FROM bridge_intake FOR UPDATE) AND planned.job_id = d.job_id
            AND d.room_id = $1 AND d.terminal_at IS NULL AND d.retry_at > now()
         RETURNING extract(epoch FROM planned.retry_at)::text"""

Condition = Callable[[Evidence], object]


class Night:
    """One plan in play. `overlaps` pairs each event with what was seen to go on at its time.

    The nights that share the `barrier` each wait at their own moment for one shared kill.
    """

    rules = checker.RULES
    poll_s = POLL_S
    stall_s = STALL_S

    def __init__(self, stack: NightStack, plan: Plan, barrier: asyncio.Barrier) -> None:
        self.plan = plan
        self.overlaps: set[tuple[str, str]] = set()
        self.evidence = Evidence()
        self._stack = stack
        self._barrier = barrier
        self._folder = stack.model_folder / str(plan.seed)
        self._room = ""
        self._gates: dict[str, IO[str]] = {}
        self._deeds: list[Fact] = []
        self._sent: dict[str, str] = {}  # each message's name, by event id
        self._approved: set[str] = set()
        self._open_jobs = 0
        self._retry_at: float | None = None  # of the first retry that waits
        self._notices = 0
        self._waits_at_runner = False  # a message waits for a turn that is no request
        self._busy_at = 0.0
        self._looked_at = 0.0  # when the latest look began
        self._fault = ""  # the latest that has failed a turn

    async def play(self) -> Night:
        try:
            await self._prepare()
            # All nights start their agents at once, so the first step takes longer than any other.
            if self.plan.earlier:
                await self._request("earlier")
                await self._watch(lambda seen: seen.search("DONE-earlier"), PATIENCE_S)
            await self._request("main")
            await self._watch(lambda seen: seen.select("started", self.plan.steps[0]), PATIENCE_S)
            for scene in self.plan.scenes:
                await self._play_scene(scene)
            await self._finish()
        finally:
            self._open_gates(*self._gates)
        return self

    def list_violations(self) -> list[tuple[int, str]]:
        return checker.list_violations(self.evidence, self.rules)

    async def _prepare(self) -> None:
        self._folder.mkdir()
        shutil.copy(Path(__file__).with_name("step.sh"), self._folder / "step")
        tasks = plans.OTHER_TASKS | {"earlier": self.plan.earlier, "main": self.plan.steps}
        (self._folder / "tasks.json").write_text(json.dumps(tasks))
        for name in ("model.log", "lineage"):
            (self._folder / name).touch()
        gates = [name_gate(scene) for scene in self.plan.scenes if scene.step]
        for name in (*gates, *(f"{step}.gate" for step in plans.BACKGROUND + plans.TIMERS)):
            self._gates[name] = (self._folder / name).open("w")
            fcntl.flock(self._gates[name], fcntl.LOCK_EX)
        stack = self._stack
        guests = [stack.guest.user_id] if "guest" in self.plan.events else []
        self._room = await stack.person.create_room("night", [*guests, GHOST])
        if guests:
            await stack.guest.join(self._room)
        await stack.bridge.joined(stack.person, self._room, GHOST)

    async def _finish(self) -> None:
        """End all background work, so that any that should be gone leaves its marker."""
        await self._reach(Scene(Moment.REPLIED, ()))
        if self.evidence.select("set") and not self.evidence.select("fired"):
            self._end_fault()
            await self._apply(plans.TIMER_FIRES)
            await self._watch(skips_waits=True)
        for step in (plans.TESTS, plans.SERVER):
            if step in self.evidence.list_unfinished():
                self._end_fault()
                await self._apply(plans.TESTS_END if step == plans.TESTS else "server ends")
                await self._watch(skips_waits=True)
                await self._watch(self._is_reported(step), STALL_S, skips_waits=True)
        self._end_fault()
        await self._watch(
            lambda seen: not any(checker.check_progress(seen)), 3 * QUIET_S, skips_waits=True
        )
        await self._watch(skips_waits=True)
        # All rooms' notices share one queue, so this room's silence says nothing about its own.
        while self._notices and self._measure_silence_s() < PATIENCE_S:
            await self._look()
            await wait.at(time.monotonic() + PAUSE_S)
        await self._look()

    @staticmethod
    def _is_reported(step: str) -> Condition:
        return lambda seen: not any(step in text for text in checker.check_silence(seen))

    # ------------------------------------------------------------ moments

    async def _look(self) -> None:
        self._looked_at = time.time()
        counts = await self._stack.pool.fetchrow(OPEN, self._room)
        self._open_jobs, self._retry_at, self._notices, self._waits_at_runner = counts
        if self._open_jobs or self._notices:
            self._busy_at = time.time()
        events = list(self._stack.person.timeline.get(self._room, ()))
        posts = evidence.read_posts(events, GHOST, self._sent)
        self.evidence = Evidence(sorted([*self._deeds, *posts, *evidence.read_files(self._folder)]))
        for event in events:
            if "Run this?" in shown(event) and event["event_id"] not in self._approved:
                self._approved.add(event["event_id"])
                answer = await self._stack.person.say(self._room, "yes", reply_to=event["event_id"])
                self._sent[answer] = "main"

    async def _watch(
        self,
        condition: Condition | None = None,
        quiet_s: float = QUIET_S,
        *,
        skips_waits: bool = False,
    ) -> bool:
        """Return whether the condition came true before the night fell quiet."""
        while len(self.evidence) < FACTS_MAX:
            await self._look()
            if condition and condition(self.evidence):
                return True
            if skips_waits and self._retry_at and await self._skip_wait():
                continue
            is_busy = self._looked_at < self._busy_at + PAUSE_S
            if self._measure_silence_s() > max(quiet_s, self.stall_s if is_busy else 0):
                break
            await wait.at(time.monotonic() + self.poll_s)
        return False

    def _measure_silence_s(self) -> float:
        """Return how long there had been no news when the latest look began.

        A look that sends an approval may take seconds, and misses what happens meanwhile.
        """
        return self._looked_at - self.evidence[-1].at

    async def _pause(self) -> None:
        await self._watch(lambda _: self._measure_silence_s() > PAUSE_S)

    async def _skip_wait(self) -> bool:
        self._end_fault()
        skipped_at = time.time()
        waits = await self._stack.pool.fetch(DUE, self._room)
        self._deeds += [Fact(skipped_at, "did", "due", due_at) for (due_at,) in waits]
        return bool(waits)

    async def _reach(self, scene: Scene) -> bool:
        if scene.step:
            sign = "started" if scene.moment is Moment.COMMAND else "held"
            return await self._watch(lambda seen: seen.select(sign, scene.step), skips_waits=True)
        if scene.moment is Moment.REPLIED:
            return await self._watch(
                lambda seen: seen.search("DONE-main") and not self._open_jobs, skips_waits=True
            )
        await self._look()
        if scene.moment is Moment.RETRY:
            return await self._skip_wait()
        return bool(self._retry_at)

    async def _play_scene(self, scene: Scene) -> None:
        """The events in a step need its moment. The others happen wherever the task is."""
        is_reached = await self._reach(scene)
        for event in scene.events:
            if scene.step and not is_reached and event not in plans.SHARED_KILLS:
                continue
            if event in plans.KILLS:
                await self._pause()
            await self._apply(event, scene if is_reached else None)
            if event == "!stop":
                is_reached = False
        self._open_gates(name_gate(scene))

    # ------------------------------------------------------------ events

    async def _apply(self, event: str, scene: Scene | None = None) -> None:
        """Apply an event, and wait for its first effect. `scene` is given if its moment lasts."""
        ongoing = self._list_ongoing(scene)
        began_at = time.time()
        has_happened = True
        if event in plans.KILLS:
            has_happened = await self._kill(event)
        elif event in plans.REFUSALS:
            has_happened = await self._refuse(event, scene)
        else:
            await self._act(event)
        if has_happened:
            self.overlaps.update((one, event) for one in ongoing)
        if event in (*plans.KILLS, *plans.REFUSALS) and scene and scene.step:
            await self._await_failure(event, began_at, scene.step)
        elif event in ("!stop", "!new", "!status"):  # the reply may queue behind other rooms'
            await self._watch(lambda seen: seen.after(began_at).search(NO_WELCOME), PATIENCE_S)
        elif event == "!retry":  # it has no reply if it starts a turn
            await self._watch(lambda seen: seen.after(began_at).search(NO_WELCOME))
        elif event == plans.TESTS_END and plans.TESTS in ongoing and self._is_claude_waiting():
            await self._watch(
                lambda seen: seen.after(began_at).select("refused") or seen.search("DONE-main")
            )
        if event == "incurable":
            self._end_fault()
        await self._pause()

    async def _await_failure(self, fault: str, began_at: float, step: str) -> None:
        self._fault = fault
        ending = f"{checker.WAITS}|{checker.GIVES_UP}"
        await self._watch(lambda seen: self._retry_at or seen.after(began_at).search(ending))
        # A message that fails with the agent's own turn may reach the ledger before that turn.
        if step == plans.REPORT and self.evidence.select("did", "queued", "guest"):
            await self._watch(lambda seen: seen.after(began_at).search(ending).select("posted", ""))

    def _is_claude_waiting(self) -> bool:
        return self.plan.manner == "claude" and bool(self._retry_at)

    def _list_ongoing(self, scene: Scene | None) -> list[str]:
        seen = self.evidence
        ongoing = [step for step in seen.list_running() if step in plans.BACKGROUND]
        if scene and scene.moment is not Moment.WAIT:
            ongoing.append(str(scene.moment))
        elif self._retry_at:
            ongoing.append(f"the wait after {self._fault}")
        for request in seen.select("did", "queued", "guest"):
            if self._open_jobs > 1 and not seen.select("asked", *plans.OTHER_TASKS[request.task]):
                ongoing.append(f"a waiting message ({request.task})")  # noqa: PERF401
        return ongoing

    async def _kill(self, kill: str) -> bool:
        if kill in plans.OWN_KILLS:
            lineage = self._stack.read_lineage(self._folder)
            self._record(kill)
            has_hit = await asyncio.to_thread(self._stack.kill_agent, kill, lineage)
            if not has_hit:
                self._deeds.pop()
            return has_hit
        position = await self._barrier.wait()
        self._record(kill)
        if position == 0:
            victims = await self._stack.take_down(kill)
            await asyncio.gather(*map(self._stack.start, victims))
        await self._barrier.wait()
        self._record("start")
        return True

    async def _refuse(self, fault: str, scene: Scene | None) -> bool:
        """The fault lasts until a wait is skipped. Return whether a request has met it."""
        self._end_fault()
        self._record(fault)
        (self._folder / f"{fault}.fault").touch()
        self._open_gates(name_gate(scene) if scene and scene.step else f"{plans.TESTS}.gate")
        return await self._watch(lambda seen: seen.select("refused", fault))

    async def _act(self, action: str) -> None:
        if action in plans.OTHER_TASKS:
            await self._request(action)
            return
        self._record(action)
        if action in ("recovery", "!retry"):
            self._end_fault()
        if action.startswith("!"):
            await self._say(action, "!now be careful" if action == "!now" else action)
        elif action == "edit":
            ids = {name: event_id for event_id, name in reversed(self._sent.items())}
            task = "queued" if "queued" in ids else "main"
            text = f"Please do TASK-{self.plan.seed}-{task} well"
            await self._stack.person.edit(self._room, ids[task], text, [GHOST])
        elif action == plans.TESTS_END:
            self._open_gates(f"{plans.TESTS}.gate")
        elif action == "server ends":
            self._open_gates(f"{plans.SERVER}.gate")
        elif action == plans.TIMER_FIRES:
            await self._fire_timer()

    async def _fire_timer(self) -> None:
        """The real Claude keeps its own time. Wait for that, but not until a retry is due."""
        self._open_gates(*(f"{timer}.gate" for timer in plans.TIMERS))
        until = time.time() + TIMER_S
        if self._retry_at:
            until = min(until, self._retry_at - 3 * QUIET_S)
        await self._watch(
            lambda seen: seen.select("fired") or time.time() > until,
            TIMER_S if self._stack.lab else QUIET_S,
        )

    async def _request(self, task: str) -> None:
        self._record(task)
        open_jobs = self._open_jobs
        command = "!schedule in 1s: " if task == "schedule" else ""
        await self._say(task, f"{command}Please do TASK-{self.plan.seed}-{task}")
        if task == "schedule":
            await self._watch(lambda seen: self._open_jobs > open_jobs or seen.search("^Schedule "))
        if task in ("queued", "guest"):
            await self._watch(lambda _: self._open_jobs > open_jobs)
            if not open_jobs:
                await self._watch(lambda seen: self._has_reached_runner(task, seen))

    def _has_reached_runner(self, task: str, seen: Evidence) -> bool:
        """Only then can the agent's own turn hold a message back."""
        was_asked = bool(seen.select("asked", *plans.OTHER_TASKS[task]))
        return was_asked or self._waits_at_runner or not self._open_jobs

    async def _say(self, name: str, text: str) -> None:
        person = self._stack.guest if name == "guest" else self._stack.person
        self._sent[await person.say(self._room, text, mention=[GHOST])] = name

    def _record(self, event: str) -> None:
        self._deeds.append(Fact(time.time(), "did", event))

    def _end_fault(self) -> None:
        for file in self._folder.glob("*.fault"):
            file.unlink()

    def _open_gates(self, *names: str) -> None:
        for name in names:
            if name in self._gates:
                (self._folder / name).unlink()
                self._gates.pop(name).close()


def name_gate(scene: Scene) -> str:
    """Return the file whose lock holds up the scene's command, or the model before it."""
    return f"{scene.step}.gate" if scene.moment is Moment.COMMAND else f"{scene.step}.hold"


async def play_nights(
    stack: NightStack, drawn: Sequence[Plan], kind: type[Night] = Night
) -> AsyncIterator[Night]:
    """Yield each night as it ends. Those with the same manner and shared kill run together."""
    groups: dict[tuple[str, str], list[Plan]] = {}
    for plan in drawn:
        groups.setdefault((plan.shared_kill, plan.manner), []).append(plan)
    slots = asyncio.Semaphore(stack.nights_max)

    async def play(plan: Plan, barrier: asyncio.Barrier) -> Night:
        async with slots:
            return await kind(stack, plan, barrier).play()

    for (kill, manner), group in sorted(groups.items()):
        (stack.model_folder / "manner").write_text(manner)
        size = stack.nights_max if kill else len(group)
        for start in range(0, len(group), size):
            batch = group[start : start + size]
            barrier = asyncio.Barrier(len(batch))
            tasks = [asyncio.create_task(play(plan, barrier)) for plan in batch]
            try:
                for playing in asyncio.as_completed(tasks):
                    yield await playing
            finally:
                for task in tasks:
                    task.cancel()
