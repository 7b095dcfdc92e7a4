"""`corral demo`: kill every service under load, then account for every message.

The load is Matrix mentions to `scout` (a program) and `pilot` (a live session), direct inbox
entries, and TAMQ wakes for a tmux pane and a pty. SIGKILLs come in a seeded order, and each waits
until its service has work in flight. Checkers then compare the senders' records with the ledgers
and the agents' effect logs. The exit status is 0 only if the run finished, every service was hit,
and the guarantees hold.
"""

import argparse
import asyncio
import json
import random
import shutil
import sys
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from corral.core.errors import CorralError
from corral.demo.checker import mentions as mentions_model
from corral.demo.checker.evidence import Evidence
from corral.demo.checker.inbound import Summary, reconcile
from corral.demo.checker.kills import KillCount, check_hits, count_kills
from corral.demo.checker.mentions import MentionEvidence, MentionSummary
from corral.demo.checker.rules import NOT_HIT, UNFINISHED, Report, Violation
from corral.demo.checker.wakes import WakeEvidence, WakeSummary, check_wakes
from corral.demo.deployment import Deployment
from corral.demo.plan import Mix, Planned, Planner
from corral.demo.report import html_data
from corral.demo.report.html_page import Page
from corral.demo.report.terminal import Progress, print_table, rows
from corral.demo.scenarios import live_session
from corral.demo.scenarios.collect import collect, keep
from corral.demo.scenarios.faults import Fault
from corral.demo.scenarios.mentions import Mentions, add_turns, allow_posts
from corral.demo.scenarios.pacing import (
    EXTRA_WORK_S,
    WAIT_MAX_S,
    Runs,
    Send,
    StalledError,
    Work,
    play_plan,
    wait_while_progressing,
)
from corral.demo.scenarios.wakes import TAMQ, Wakes
from corral.demo.workload import send_all
from corral.local import hints
from corral.local.locating import own_path
from corral.local.servers import synapse, wait
from corral.local.servers.postgres import choose_postgres
from corral.local.servers.supervisor import Supervisor
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER, Options
from corral.local.stack.lifecycle import cancel_on_sigterm

SOURCE = "chat"
SOURCES = (SOURCE,)
SENDERS = ("ada", "grace", "edsger")
CHANNELS = ("ops", "build", "docs", "alerts", "lab")
MESSAGES = 30
MESSAGES_MAX = 2000
SENT_WHILE_DOWN = 5
SENDING_S = 13.0
KILLS: tuple[tuple[str, ...], ...] = (
    (DAEMON,),
    (RUNNER,),
    (REDIS,),
    (DAEMON,),
    (RUNNER,),
    (REDIS,),
    (DAEMON, RUNNER, REDIS),
)
KILLS_FROM_S = 1.0
QUIET_TIMEOUT_S = 90.0  # without progress
PLAY_MAX_S = WAIT_MAX_S
PLAY_MAX_S_PER_MESSAGE = 1.0  # added for each message beyond the default number
IDLE_TIMEOUT_S = 2.0
LOOK_S = 0.1
KEEP_IN = Path(".corral") / "demo"
WAKES = "wakes"  # TAMQ's subdirectory of the deployment
SEED_MAX = 2**31


@dataclass(frozen=True)
class Settings:
    """The command-line options."""

    seed: int
    messages: int = MESSAGES
    json: bool = False
    server: str | None = None
    keep: Path = KEEP_IN
    report: Path | None = None  # path of the HTML report
    rooms: bool = True  # also send Matrix mentions

    @property
    def command(self) -> str:
        command = f"{hints.program()} demo --seed {self.seed}"
        if self.messages != MESSAGES:
            command += f" --messages {self.messages}"
        if self.server:
            command += f" --server {self.server}"
        if not self.rooms:
            command += " --no-rooms"
        return command


def planned_messages(settings: Settings, rng: random.Random) -> list[Planned]:
    """The messages: most take a few hundred milliseconds, some take seconds."""
    count = settings.messages
    slow = max(1, count // 12)
    duration_s = SENDING_S * max(1.0, count / (MESSAGES * 4))
    plans: list[Planned] = []
    quick_part = (count - slow, (0.2, 0.8))
    slow_part = (slow, (1.5, 2.5))
    for amount, work_s in (quick_part, slow_part):
        mix = Mix(SOURCES, amount, duration_s, SENDERS, CHANNELS, work_s=work_s, plain=True)
        plans += Planner(rng, mix, prefix=f"demo{len(plans)}").plan()
    ordered = sorted(plans, key=lambda planned: planned.at_s)
    return [replace(planned, key=key) for key, planned in enumerate(ordered)]


def planned_kills(rng: random.Random, end_s: float) -> list[Fault]:
    """Plan the kills: each process several times, alone and together, in seeded order."""
    order = list(KILLS)
    rng.shuffle(order)
    step_s = (end_s - KILLS_FROM_S) / len(order)
    return [
        Fault(KILLS_FROM_S + step_s * (number + rng.uniform(0.0, 0.6)), "kill", processes)
        for number, processes in enumerate(order)
    ]


async def play(
    settings: Settings,
    deployment: Deployment,
    wakes: Wakes,
    mentions: Mentions | None,
    progress: Progress,
) -> bool:
    """Play the whole scenario, for as long as it makes progress. Return True once all is idle.

    Raises WaitTimeoutError, in an exception group.
    """
    limit_s = PLAY_MAX_S + PLAY_MAX_S_PER_MESSAGE * max(0, settings.messages - MESSAGES)

    async def play_parts() -> None:
        async with asyncio.TaskGroup() as parts:
            parts.create_task(wakes.play())
            if mentions is not None:
                parts.create_task(mentions.play())
            await _send_and_kill(settings, deployment, progress)
        progress.enter("no more kills: waiting for the last replies")
        if not await deployment.until_quiet(limit_s):
            raise wait.WaitTimeoutError(f"waited {limit_s:g} s for all services to become idle")

    async with asyncio.TaskGroup() as group:
        watching = group.create_task(watch(progress))
        readers = [deployment.reader(source, trim=True) for source in SOURCES]
        try:
            for reader in readers:
                group.create_task(reader.run())
            playing = group.create_task(play_parts())
            await wait_while_progressing(playing, progress.measure, QUIET_TIMEOUT_S, limit_s)
        finally:
            watching.cancel()
            for reader in readers:
                reader.stop()
    return True


async def _send_and_kill(settings: Settings, deployment: Deployment, progress: Progress) -> None:
    rng = random.Random(f"demo:{settings.seed}")
    planned = planned_messages(settings, rng)
    early = planned[:SENT_WHILE_DOWN]
    later = planned[SENT_WHILE_DOWN:]
    kills = planned_kills(rng, max(SENDING_S, planned[-1].at_s))

    async def send_now(*items: Planned) -> None:
        due = [replace(item, at_s=0.0) for item in items]
        await send_all(deployment.sender, due, time.monotonic())

    async def top_up() -> None:
        """Send one more message if none is left for the next kill to hit."""
        if deployment.board.waiting:
            return
        key = progress.total
        progress.total += 1
        work_s = (EXTRA_WORK_S, EXTRA_WORK_S)
        mix = Mix(
            SOURCES,
            count=1,
            duration_s=0.0,
            senders=SENDERS,
            channels=CHANNELS,
            work_s=work_s,
            plain=True,
        )
        [extra] = Planner(rng, mix, prefix=f"extra{key}").plan()
        await send_now(replace(extra, key=key))

    progress.enter(f"sending {len(early)} messages while nothing runs")
    await send_now(*early)
    progress.enter("starting daemon and runner")
    await deployment.start(timeout_s=WAIT_MAX_S)
    progress.enter("sending messages; each service is killed while it has work in flight")
    sends = [Send(item.at_s, partial(send_now, item)) for item in later]
    runs = Runs(deployment.effects_file, deployment.agent, SOURCE)
    await play_plan(deployment.supervisor, sends, kills, Work(runs.count, top_up))


async def watch(progress: Progress) -> None:
    while True:
        progress.look()
        await wait.at(time.monotonic() + LOOK_S)


@dataclass(frozen=True)
class Reports:
    """The checkers' reports on inbox entries, wakes and mentions."""

    inbound: Report[Summary]
    wakes: Report[WakeSummary]
    mentions: Report[MentionSummary] | None
    page: Page
    kills: dict[str, KillCount] = field(default_factory=dict)  # by service

    @property
    def ok(self) -> bool:
        return not self.violations

    @property
    def violations(self) -> list[Violation]:
        violations = [*self.inbound.violations, *self.wakes.violations]
        if self.mentions is not None:
            violations += self.mentions.violations
        violations += check_hits(self.kills)
        return list(dict.fromkeys(violations))  # an unfinished run is reported by every checker

    @property
    def verdict(self) -> tuple[str, str]:
        """The result in one word, and its reason."""
        rules = {violation.rule for violation in self.violations}
        if rules - {UNFINISHED, NOT_HIT}:
            return "FAIL", "a guarantee is broken"
        if UNFINISHED in rules:
            return "INCOMPLETE", "the run did not finish"
        if NOT_HIT in rules:
            return "INCOMPLETE", "a service was never killed with work in flight"
        return "PASS", "the guarantees hold"

    def as_dict(self) -> dict[str, object]:
        return {
            **self.inbound.as_dict(),
            "ok": self.ok,
            "verdict": self.verdict[0],
            "kills": {name: asdict(count) for name, count in self.kills.items()},
            "wakes": self.wakes.as_dict(),
            "mentions": None if self.mentions is None else self.mentions.as_dict(),
        }


@dataclass
class RunEvidence:
    """The results of each part of a run."""

    inbound: Evidence
    wakes: WakeEvidence
    mentions: MentionEvidence | None


def _configure_pilot(base: Path, sources: dict[str, Any]) -> None:
    live_session.woken_in(WAKES)(base, sources)
    allow_posts(sources)


async def demo(settings: Settings) -> tuple[Reports, Path | None]:
    """Run the demo. Return the reports and, after a failure, the directory with its evidence."""
    others = {mentions_model.LIVE: _configure_pilot}
    options = Options(server=settings.server, edit=allow_posts, others=others)
    async with Deployment(options) as deployment:
        supervisors = [deployment.supervisor]
        wakes_rng = random.Random(f"wakes:{settings.seed}")
        wakes = Wakes(deployment.base / WAKES, wakes_rng, repos=[live_session.REPO])
        mentions = None
        if settings.rooms:
            live = live_session.Pilot(deployment, wakes.environment)
            mentions = Mentions(deployment, live, random.Random(f"mentions:{settings.seed}"))
        with Progress(
            deployment.board, supervisors, settings.messages, quiet=settings.json
        ) as progress:
            progress.enter(f"{deployment.server_kind} with the generated ACL file")
            evidence = await _run(settings, deployment, wakes, mentions, progress)
        victims = [DAEMON, RUNNER, REDIS, TAMQ]
        if mentions is not None:
            victims += [name for _, name in mentions.kills]
        reports = _check_evidence(settings, evidence, supervisors, victims)
        if reports.ok:
            return reports, None
        notes = [settings.command, "", *(str(violation) for violation in reports.violations)]
        folder = keep(deployment, evidence.inbound, settings.keep / f"seed-{settings.seed}", notes)
        wakes.keep(evidence.wakes, folder / WAKES)
        if evidence.mentions is not None:
            evidence.mentions.save(folder / "mentions.json")
        return reports, folder


async def _run(
    settings: Settings,
    deployment: Deployment,
    wakes: Wakes,
    mentions: Mentions | None,
    progress: Progress,
) -> RunEvidence:
    """Start the other scenarios' services, play the run and collect its evidence."""
    timeouts: list[BaseException] = []
    quiet = False
    mention_evidence = None
    progress.enter("TAMQ, with a session in tmux and one on a pty")
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(wakes)
        progress.supervisors.append(wakes.supervisor)
        progress.more = [wakes.counts]
        if mentions is not None:
            progress.supervisors.append(mentions.supervisor)
            progress.enter("gateway, PostgreSQL, Synapse, bridge, pilot; people join rooms")
            await stack.enter_async_context(mentions)
            progress.more.append(mentions.counts)
        try:
            quiet = await play(settings, deployment, wakes, mentions, progress)
        except* wait.WaitTimeoutError as group:
            timeouts = _flatten(group)

        reason = "; ".join(map(str, timeouts))
        # A missing reply is lost only if nothing has moved for a while, and no service holds work.
        finished = all(isinstance(timeout, StalledError) for timeout in timeouts)
        if timeouts and finished:
            finished = await _is_idle(deployment, wakes, mentions)
        unfinished = "" if finished else reason

        progress.enter("reconciling")
        wake_evidence = await wakes.evidence()
        wake_evidence.unfinished = unfinished
        if mentions is not None:
            mention_evidence = await mentions.evidence(finished=finished)
            mention_evidence.unfinished = unfinished
            logs = deployment.supervisor.logs
            mentions.keep_logs(logs)
            shutil.copy(wakes.supervisor.log_file(TAMQ), logs)  # mentions went through it, too
    evidence = await collect(deployment, quiet=quiet)
    evidence.unfinished = unfinished
    if timeouts and finished:
        evidence.trouble.append(reason)
    if mention_evidence is not None:
        add_turns(mention_evidence, evidence)
    return RunEvidence(evidence, wake_evidence, mention_evidence)


def _flatten(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in _flatten(inner)]
    return [error]


async def _is_idle(deployment: Deployment, wakes: Wakes, mentions: Mentions | None) -> bool:
    return (
        await deployment.until_quiet(IDLE_TIMEOUT_S, awaiting=False)
        and await wakes.is_idle()
        and (mentions is None or await mentions.is_idle())
    )


def _check_evidence(
    settings: Settings,
    evidence: RunEvidence,
    supervisors: Sequence[Supervisor],
    victims: Sequence[str],
) -> Reports:
    """Run the checkers and build the report. `victims` are the services that must be hit."""
    inbound = reconcile(evidence.inbound)
    wakes = check_wakes(evidence.wakes)
    mentions = None
    if evidence.mentions is not None:
        mentions = mentions_model.check_mentions(evidence.mentions)

    table = [*rows(inbound.summary), *wakes.summary.rows()]
    events = [event for supervisor in supervisors for event in supervisor.timeline]
    kills = count_kills(victims, events)
    messages = html_data.messages(evidence.inbound)
    hops = html_data.hops(evidence.inbound)
    if evidence.mentions is not None and mentions is not None:
        table = [*mentions.summary.rows(), *table]
        messages = [*mentions_model.messages(evidence.mentions), *messages]
        hops = [*mentions_model.hops(evidence.mentions), *hops]
    for name, count in kills.items():
        table.append(
            (f"kills of {name} with work in flight", f"{count.in_flight} of {count.kills}")
        )

    page = Page(
        title=f"Corral's demo, seed {settings.seed}",
        ok=False,
        command=settings.command,
        rows=table,
        lanes=html_data.lanes([supervisor.timeline for supervisor in supervisors]),
        messages=messages,
        hops=hops,
        headlines=_headlines(
            inbound.summary, wakes.summary, mentions.summary if mentions else None, kills
        ),
    )
    # The page shows the verdict, which only `Reports` can compute, so it is completed last.
    reports = Reports(inbound, wakes, mentions, page, kills)
    violations = [str(violation) for violation in reports.violations]
    page = replace(page, ok=reports.ok, verdict=reports.verdict[1], violations=violations)
    return replace(reports, page=page)


def _headlines(
    inbound: Summary,
    wakes: WakeSummary,
    mentions: MentionSummary | None,
    kills: dict[str, KillCount],
) -> list[tuple[str, str]]:
    def note_open(count: int) -> str:
        return f", {count} still open" if count > 0 else ""

    def outcome(sent: int, part: Summary | MentionSummary, twice: int) -> str:
        notices = f", {part.notices} with a notice" if part.notices else ""
        still_open = note_open(sent - part.answered - part.notices - part.lost)
        return (
            f"{sent} sent, {part.answered} answered{notices}{still_open}, "
            f"{part.lost} lost, {twice} duplicated"
        )

    killed = sum(count.kills for count in kills.values())
    in_flight = sum(count.in_flight for count in kills.values())
    open_wakes = note_open(wakes.sent - wakes.acknowledged - wakes.lost)
    lines = [
        ("Redis messages", outcome(inbound.sent, inbound, inbound.duplicated)),
        (
            "Terminal wakes",
            f"{wakes.sent} sent, {wakes.acknowledged} acknowledged{open_wakes}, {wakes.lost} lost",
        ),
        ("Processes killed", f"{killed} with SIGKILL, {in_flight} of them with work in flight"),
    ]
    if mentions:
        lines.insert(0, ("Matrix mentions", outcome(mentions.asked, mentions, mentions.doubled)))
        unprompted = (
            f"{mentions.deliveries_ended} of {mentions.deliveries} webhooks, "
            f"{mentions.scheduled_runs} scheduled, {mentions.late_reports} late reports"
        )
        lines.insert(1, ("Unprompted work", unprompted))
    return lines


def parse(argv: Sequence[str]) -> Settings:
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} demo",
        description="Send messages while every service is killed, then check that none was lost.",
        allow_abbrev=False,
    )
    parser.add_argument("--seed", type=int, help="seed for messages and kills (default: random)")
    parser.add_argument(
        "--messages",
        type=int,
        default=MESSAGES,
        metavar="N",
        help="Redis messages to send; more if a kill finds no work",
    )
    parser.add_argument("--json", action="store_true", help="print all counts as JSON")
    parser.add_argument(
        "--server",
        choices=["redis", "valkey"],
        help="the server to run; default: the first one found",
    )
    parser.add_argument("--keep", type=Path, default=KEEP_IN, help="where a failed run is kept")
    parser.add_argument(
        "--report", type=Path, metavar="FILE", help="write an HTML report with a timeline"
    )
    parser.add_argument(
        "--no-rooms", action="store_true", help="without Synapse, PostgreSQL, bridge and gateway"
    )
    options = parser.parse_args(argv)
    if not SENT_WHILE_DOWN < options.messages <= MESSAGES_MAX:
        parser.error(f"--messages must be {SENT_WHILE_DOWN + 1} to {MESSAGES_MAX}")
    seed = options.seed
    if seed is None:
        seed = random.SystemRandom().randrange(SEED_MAX)
    return Settings(
        seed=seed,
        messages=options.messages,
        json=options.json,
        server=options.server,
        keep=options.keep,
        report=options.report,
        rooms=not options.no_rooms,
    )


@own_path.restrict_path()
def main(argv: Sequence[str]) -> int:
    try:
        settings = parse(argv)
    except SystemExit as error:
        return 64 if error.code else 0
    began = time.monotonic()
    try:
        if settings.rooms:  # report a missing server before anything starts
            synapse.find_python()
            choose_postgres()
        print(f"seed {settings.seed}", file=sys.stderr, flush=True)
        reports, folder = asyncio.run(cancel_on_sigterm(demo(settings)))
        if settings.report is not None:
            html_data.write(reports.page, settings.report)
    except wait.WaitTimeoutError as error:
        print(f"demo: did not finish: {error}", file=sys.stderr)
        return error.exit_code
    except CorralError as error:
        print(f"demo: {error}", file=sys.stderr)
        return error.exit_code
    except KeyboardInterrupt, asyncio.CancelledError:
        print("interrupted: all processes are stopped", file=sys.stderr)
        return 130
    if settings.json:
        print(json.dumps({"seed": settings.seed, **reports.as_dict()}, indent=2))
    else:
        verdict = ": ".join(reports.verdict)
        print(f"\n{verdict} (seed {settings.seed}, {time.monotonic() - began:.0f} s)\n")
        print_table(reports.page.headlines, reports.violations, stream=sys.stdout)
    if settings.report is not None:
        print(f"HTML report: {settings.report}", file=sys.stderr)
    if not reports.ok:
        print(f"kept in {folder}\nrepeat: {settings.command}", file=sys.stderr)
    return 0 if reports.ok else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
