"""`./corral bench agents`: the memory that each further agent adds to `corral up --bridge`.

It compares one agent with ten, after each has replied once. Synapse and the agents' own programs
are not counted. Exit status: 0; 1 if `--check` finds a result past its limit.
"""

import asyncio
import shutil
import sys
import time
from collections import Counter
from pathlib import Path

import tomlkit

from corral.local.servers import wait
from corral.local.stack.topology import passable_base
from tests.bench.end_to_end import read_pss_kib
from tests.bench.idle import SETTLE_S, read_each
from tests.bench.report import Bounds, finish, judged, listed, make_parser, show_bounds
from tests.contract.agents import scripted
from tests.contract.local.kit import Shell

KINDS = ("command", "acp")
BOUNDS: Bounds = {
    "a further command agent, MiB": (("command", "each further", "total"), 55.0, 73.0, False),
    "a further ACP agent, MiB": (("acp", "each further", "total"), 55.0, 80.0, False),
}


def read_sizes(shell, supervisor):
    """Return the MiB of each kind of process."""
    services = {file.name: int(file.read_text()) for file in shell.glob("pids/*")}
    sizes = Counter()
    for name, kib in read_each(read_pss_kib, supervisor, services).items():
        kind = name.rpartition("-")[2]
        sizes[kind] += kib
        if kind == "runner":
            children = Path(f"/proc/{services[name]}/task/{services[name]}/children").read_text()
            programs_kib = sum(map(read_pss_kib, children.split()))
            sizes.subtract(runner=programs_kib, total=programs_kib)
    return {kind: kib / 1024 for kind, kib in sorted(sizes.items())}


def measure(kind, count):
    print(f"bench: {count} × {kind} …", file=sys.stderr, flush=True)
    shell = Shell(passable_base("corral-agents-"))
    try:
        work = shell.folder / "work"
        work.mkdir()
        table = scripted(work) if kind == "acp" else {"command": ["rev"]}
        table["working_directory"] = str(work)
        agents = {f"agent{number}": table for number in range(count)}
        config = shell.folder / "corral.toml"
        config.write_text(tomlkit.dumps({"bridge": {}, "agents": agents}))
        with shell.up("--config", str(config)) as process:
            for agent in agents:
                reply = shell.say("--agent", agent, "level")
                assert "level" in reply, reply
            asyncio.run(wait.at(time.monotonic() + SETTLE_S))
            return read_sizes(shell, process.pid)
    finally:
        shutil.rmtree(shell.folder, ignore_errors=True)


def compare(kind, count):
    one = measure(kind, 1)
    many = measure(kind, count)
    further = {name: (many[name] - one[name]) / (count - 1) for name in one}
    return {"1 agent": one, f"{count} agents": many, "each further": further}


def show(figures):
    for kind in KINDS:
        for title, sizes in figures.get(kind, {}).items():
            print(f"{kind}, {title}, MiB: {listed(sizes)}")
    show_bounds(figures["bounds"])


def main():
    parser = make_parser("agents")
    parser.add_argument(
        "--quick", action="store_true", help="only ACP agents, three instead of ten"
    )
    options = parser.parse_args()
    if options.quick:
        # A kind takes two minutes, because both of its deployments must settle.
        figures = {"acp": compare("acp", 3), "left_to_full_run": ["command agents"]}
    else:
        figures = {kind: compare(kind, 10) for kind in KINDS}
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(options, figures, show)


if __name__ == "__main__":
    sys.exit(main())
