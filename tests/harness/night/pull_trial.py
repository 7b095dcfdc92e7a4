"""Play a plan whose task opens a pull request, on which the forge's events then happen."""

import asyncio
import shutil
import time
from pathlib import Path

from tests.harness.forge.mocks import MockPull
from tests.harness.night import checker, plans, pull_checker, pull_plans
from tests.harness.night.evidence import Evidence, Fact
from tests.harness.night.plans import Moment, Plan, Scene
from tests.harness.night.pull_plans import FORGE_EVENTS, GUEST_ENTERS, REPLY_STOP, START
from tests.harness.night.pull_stack import WRITERS, PullStack
from tests.harness.night.trial import GHOST, Night, name_gate

REVIEWER, APPROVER = WRITERS
READINGS = 2  # of the pull request. A poll has then reported what the first one found.
JOB_STALL_S = 400.0  # the runner makes one clone at a time, and each night needs two
REPORT_STALL_S = 90.0
TASK_POLLS_S = 8.0  # the runner may learn of a pull request only when its task ends
TURN_ENDS = ("!stop", REPLY_STOP, *plans.REFUSALS, *plans.KILLS)


class PullNight(Night):
    """A night with a pull request. It samples the forge for what holds of that."""

    rules = pull_checker.RULES
    poll_s = 0.5  # such a night mostly waits

    def __init__(self, stack: PullStack, plan: Plan, barrier: asyncio.Barrier) -> None:
        super().__init__(stack, plan, barrier)
        self._forge = stack.forge
        self._pull: MockPull | None = None
        self._head = ""
        self._checks: dict[str, str] = {}  # the state of each commit's check
        self._results: set[tuple[str, str]] = set()  # every state that each has had
        self._holding: set[tuple[str, str]] = set()
        self._victims: list[str] = []  # only in the night that has killed them
        self._is_down = False

    @property
    def stall_s(self) -> float:
        return JOB_STALL_S if self._open_jobs else REPORT_STALL_S

    async def _prepare(self) -> None:
        await super()._prepare()
        shutil.copy(Path(__file__).with_name("push.sh"), self._folder / "push")

    async def _finish(self) -> None:
        await self._reach(Scene(Moment.CALM, ()))
        self._change_forge("close")
        await self._reach(Scene(Moment.CALM, ()))
        await super()._finish()

    # ------------------------------------------------------------ the forge

    def _sample_forge(self, at: float = 0.0) -> None:
        """Record what has begun or ceased to hold. Without a time, a push has caused that."""
        if self._pull is None:
            title = f"Night {self.plan.seed}"
            self._pull = next((one for one in self._forge.pulls if one.title == title), None)
        if self._pull is None:
            return
        head = self._forge.read_branch(self._pull.branch)
        if head == self._head and not at:
            return
        self._head = head
        at = at or (self._forge.bare / "refs/heads" / self._pull.branch).stat().st_mtime
        holding = self._list_conditions()
        self._deeds += [Fact(at, "began", *one) for one in holding - self._holding]
        self._deeds += [Fact(at, "ceased", *one) for one in self._holding - holding]
        self._holding = holding

    def _list_conditions(self) -> set[tuple[str, str]]:
        if self._pull.state != "open":
            return {("ended", "")}
        conditions = set()
        for note in self._pull.comments:
            if note.author in WRITERS:
                conditions.add(("review" if note.author == REVIEWER else "approved", note.text))
        commit = self._head[:7]
        if self._checks.get(self._head) == "failure":
            conditions.add(("failed", commit))
        if self._forge.has_conflict(self._pull):
            conditions.add(("conflict", commit))
        elif self._checks.get(self._head) == "success":
            conditions.add(("passed", commit))
        return conditions

    def _change_forge(self, event: str) -> bool:
        """Return False if there is no open pull request, or its check has had that result."""
        self._sample_forge()
        pull = self._pull
        if pull is None or pull.state != "open":
            return False
        if (self._head, event) in self._results:  # a poll can miss a state that returns at once
            return False
        self._record(event)
        began_at = time.time()
        remark = f"REMARK-{len(self._deeds)}"
        if event in ("failure", "success"):
            self._checks[self._head] = event
            self._results.add((self._head, event))
            self._forge.set_check(self._head, "unit", event)
        elif event == "conflict":
            self._forge.add_commit("main", {f"file-{self.plan.seed}": remark})
        elif event == "review":
            self._forge.add_review(pull.number, REVIEWER, "changes requested", remark)
        elif event == "visit":
            visitor = pull_checker.VISITOR
            self._forge.add_review(pull.number, visitor, "changes requested", f"REMARK-{visitor}")
        elif event == "approval" and all(note.author != APPROVER for note in pull.comments):
            self._forge.add_review(pull.number, APPROVER, "approved", remark)
        elif event in ("merge", "close"):
            self._forge.end_pull(pull.number, f"{event}d", APPROVER)
        self._sample_forge(began_at)
        return True

    def _count_readings(self) -> int:
        return self._stack.readings[f"{self._forge.api_path}/pulls/{self._pull.number}"]

    async def _await_polls(self, limit_s: float) -> None:
        """Give the runner its chance to do what it should not."""
        if self._pull is None or self._pull.state != "open":
            return
        count = self._count_readings() + READINGS
        until = time.time() + limit_s
        await self._watch(lambda _: self._count_readings() >= count or time.time() > until, limit_s)

    # ------------------------------------------------------------ moments

    async def _look(self) -> None:
        self._sample_forge()
        await super()._look()
        if any(pull_checker.list_unreported(self.evidence)):
            self._busy_at = time.time()

    def _is_calm(self, seen: Evidence) -> bool:
        return not (self._open_jobs or self._notices or any(pull_checker.list_unreported(seen)))

    async def _reach(self, scene: Scene) -> bool:
        if scene.moment is Moment.REPLIED:
            ending = f"DONE-main|{checker.STOPPED}|{checker.GIVES_UP}"
            return await self._watch(lambda seen: seen.search(ending), skips_waits=True)
        if scene.moment is not Moment.CALM:
            return await super()._reach(scene)
        if await self._watch(self._is_calm, skips_waits=True):
            await self._await_polls(REPORT_STALL_S)
        is_calm = await self._watch(self._is_calm, skips_waits=True)
        self._record("calm")
        return is_calm

    async def _play_scene(self, scene: Scene) -> None:
        """Nights that share a kill begin its scene together, so it hits each at another point."""
        moment = scene if await self._reach(scene) else None
        if START in scene.events:
            await self._barrier.wait()
        for event in scene.events:
            if event in FORGE_EVENTS:
                self._apply_on_forge(event, moment)
            elif event == self.plan.shared_kill:
                await self._take_down(event, moment)
            elif event == START:
                await self._bring_up(moment)
                if self.plan.shared_kill in TURN_ENDS:
                    moment = None
            elif moment or not scene.step:
                await self._apply(event, moment)
                if event in TURN_ENDS and scene.step:
                    moment = None
        if moment and scene.step and scene.events[-1] in FORGE_EVENTS:
            await self._await_polls(TASK_POLLS_S)
        self._open_gates(name_gate(scene))

    # ------------------------------------------------------------ events

    def _apply_on_forge(self, event: str, scene: Scene | None) -> None:
        ongoing = ["downtime"] if self._is_down else self._list_ongoing(scene)
        if self._change_forge(event):
            self.overlaps.update((one, event) for one in ongoing)

    def _list_ongoing(self, scene: Scene | None) -> list[str]:
        ongoing = super()._list_ongoing(scene)
        if scene and scene.step == pull_plans.FIRST_PUSH:
            ongoing.append("a follow-up")
        if any(pull_checker.list_unreported(self.evidence)):
            ongoing.append("an unreported event")
        if self.evidence.search(pull_checker.STOPPED):
            ongoing.append("a stop")
        return ongoing

    async def _take_down(self, kill: str, scene: Scene | None) -> None:
        position = await self._barrier.wait()
        self._record(kill)
        self.overlaps.update((one, kill) for one in self._list_ongoing(scene))
        if position == 0:
            self._victims = await self._stack.take_down(kill)
        await self._barrier.wait()
        self._is_down = True

    async def _bring_up(self, scene: Scene | None) -> None:
        await self._barrier.wait()
        await asyncio.gather(*map(self._stack.start, self._victims))
        await self._barrier.wait()
        self._is_down = False
        self._record(START)
        kill = self.plan.shared_kill
        if scene and scene.step and kill in plans.KILLS:
            await self._await_failure(kill, self.evidence[-1].at)

    async def _act(self, action: str) -> None:
        if action == GUEST_ENTERS:
            await self._stack.person.invite(self._room, self._stack.guest.user_id)
            await self._stack.guest.join(self._room)
            self._record(action)
        elif action == REPLY_STOP:
            await self._stop_in_reply()
        elif action == pull_plans.AGAIN and self._retry_at:  # it pushes before the wait is skipped
            await self._request(action)
            await self._watch(lambda seen: seen.search(f"DONE-{action}"))
        else:
            await super()._act(action)

    async def _stop_in_reply(self) -> None:
        """Reply to the latest message about the pull request, if there is one."""
        person = self._stack.person
        for event in reversed(person.timeline[self._room]):
            is_about_pull = event["content"].get("body", "").startswith("Pull request ")
            if event["sender"] == GHOST and is_about_pull:
                self._deeds.append(Fact(time.time(), "did", "!stop", "in reply"))
                stop = await person.say(self._room, "!stop", reply_to=event["event_id"])
                self._sent[stop] = REPLY_STOP
                await self._watch(lambda seen: seen.select("posted", REPLY_STOP), REPORT_STALL_S)
                return
