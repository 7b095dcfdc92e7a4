"""`./corral chaos night`: seeded tasks, faults and people's actions, judged by a task's six rules.

Exit status: 0 if events overlapped, and no rule was broken; 1 otherwise;
64 for bad usage; 130 if interrupted.
"""

import argparse
import asyncio
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Sequence

from tests.harness.night.fixed import choose_plan, choose_pull_plan
from tests.harness.night.plans import MANNERS, Plan
from tests.harness.night.pull_stack import open_pull_stack
from tests.harness.night.pull_trial import PullNight
from tests.harness.night.stack import JOBS_MAX, open_stack
from tests.harness.night.trial import Night, play_nights

SEED_MAX = 2**31


def parse_options(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./corral chaos night", allow_abbrev=False)
    parser.add_argument("--seeds", type=int, default=20, metavar="N")
    parser.add_argument("--seed", type=int, metavar="S", help="the first seed; default: random")
    parser.add_argument("--agent", choices=("stub", *MANNERS), default="stub")
    parser.add_argument("--pulls", action="store_true", help="each task opens a pull request")
    parser.add_argument("--jobs", type=int, metavar="J", help="nights at once")
    parser.add_argument("--verbose", action="store_true", help="print every night and every pair")
    options = parser.parse_args(argv)
    if options.seed is None:
        options.seed = random.SystemRandom().randrange(SEED_MAX)
    if options.jobs is None:
        options.jobs = 12 if options.agent == "stub" else 3
    if options.seeds < 1 or options.seed < 0 or not 1 <= options.jobs <= JOBS_MAX:
        parser.error(f"--seeds must be at least 1, --seed at least 0, and --jobs 1 to {JOBS_MAX}")
    if options.pulls and options.agent != "stub":
        parser.error("--pulls needs the stub agent")
    return options


def describe_night(night: Night, agent: str) -> str:
    option = "--pulls" if night.plan.has_pull else f"--agent {agent}"
    lines = [
        str(night.plan),
        *(f"rule {number}: {text}" for number, text in night.list_violations()),
        *night.evidence.format_lines(),
        f"repeat: ./corral chaos night --seeds 1 --seed {night.plan.seed} {option}",
    ]
    return "\n  ".join(lines)


async def run_plans(drawn: Sequence[Plan], options: argparse.Namespace) -> int:
    began_s = time.monotonic()
    pairs: Counter[tuple[str, str]] = Counter()
    broken: Counter[int] = Counter()
    failed = 0
    if options.pulls:
        deployment = open_pull_stack(options.jobs)
    else:
        deployment = open_stack(options.agent, options.jobs)
    async with deployment as stack:
        async for night in play_nights(stack, drawn, PullNight if options.pulls else Night):
            rules = {number for number, _ in night.list_violations()}
            pairs.update(night.overlaps)
            broken.update(rules)
            if rules:
                failed += 1
            if rules or options.verbose:
                verdict = "FAILED" if rules else "passed"
                print(verdict, describe_night(night, options.agent), flush=True)
    if options.verbose:
        for (ongoing, event), count in sorted(pairs.items()):
            print(f"{count:4} {ongoing} + {event}")
    print(
        f"{len(drawn)} seeds in {time.monotonic() - began_s:.0f} s: "
        f"{pairs.total()} pairs of events overlapped, {len(pairs)} different ones; {failed} failed",
        *(f"rule {number} in {count}" for number, count in sorted(broken.items())),
        sep=", ",
    )
    return 0 if pairs and not failed else 1


def main(argv: Sequence[str]) -> int:
    try:
        options = parse_options(argv)
    except SystemExit as error:
        return 64 if error.code else 0
    seeds = range(options.seed, options.seed + options.seeds)
    print(f"seeds {seeds[0]} to {seeds[-1]}, {options.jobs} jobs", file=sys.stderr)
    manner = "" if options.agent == "stub" else options.agent
    drawn = [choose_pull_plan(one) if options.pulls else choose_plan(one, manner) for one in seeds]
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    try:
        return asyncio.run(run_plans(drawn, options))
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
