"""Run every scenario with this run's seed, two at a time because they spend much time waiting.

Scenarios that need their own kernel run in a VM, which is emulated and ten times slower without
KVM. The others run in containers with the same image, units, systemd and programs.
"""

import inspect
import os
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.vm import container, scenario
from tests.vm.conftest import SECONDS

SIDE_BY_SIDE = 2
# Longest first, so that none is left alone at the end.
NEED_KERNEL = ("chain_clock", "power", "network", "operator", "limits")
# These pass in a container, which can hide a unit setting that a real kernel would enforce.
REPEATED_IN_VM = ("isolation-vm", "first_boot-vm", "denials-vm", "full_disk-vm")
IN_MACHINES = (*REPEATED_IN_VM, *NEED_KERNEL)
NAMES = [*NEED_KERNEL, *(name for name in scenario.names() if name not in NEED_KERNEL)]
EXHAUSTIVE = [pytest.param(name, marks=pytest.mark.suite("exhaustive")) for name in REPEATED_IN_VM]


@dataclass(frozen=True)
class Ended:
    kept: Path | None
    lines: list[str]
    took_s: float


@pytest.fixture
def blockbuster() -> None:
    """No check for blocking calls: Corral runs in the guests.

    The check replaces `os.rmdir` for each test, which breaks a `shutil.rmtree` that is under way
    in another scenario's thread.
    """


@pytest.fixture(scope="module")
def no_containers() -> str:
    """Why there can be none here, if so."""
    return container.missing()


@pytest.fixture(scope="module")
def runs(
    request: pytest.FixtureRequest, session_seed: int, no_containers: str
) -> Iterator[dict[str, Future[Ended]]]:
    """The scenarios that were chosen, all started here."""
    chosen = [
        item.callspec.params["name"]
        for item in request.session.items
        if isinstance(item, pytest.Function) and item.function is test_scenario
    ]
    if no_containers:
        chosen = [name for name in chosen if name in IN_MACHINES]
    begun: list[scenario.Run] = []
    interrupted = threading.Event()

    def note(run: scenario.Run) -> None:
        begun.append(run)
        if interrupted.is_set():
            run.release()

    def ended(one: scenario.Scenario) -> Ended:
        lines: list[str] = []
        began = time.monotonic()
        kept = scenario.run(one, session_seed, lines.append, note)
        return Ended(kept, lines, time.monotonic() - began)

    ready = {
        name: scenario.named(name.removesuffix("-vm"), contained=name not in IN_MACHINES)
        for name in chosen
    }
    pool = ThreadPoolExecutor(SIDE_BY_SIDE)
    try:
        yield {name: pool.submit(ended, one) for name, one in ready.items()}
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
        interrupted.set()
        for run in begun:
            run.release()  # of an interrupted session; else they are over
        pool.shutdown()


@pytest.mark.timeout(0)  # it waits for other scenarios too; each step has its own timeout
@pytest.mark.parametrize("name", [*EXHAUSTIVE, *NAMES])
def test_scenario(
    name: str,
    runs: dict[str, Future[Ended]],
    no_containers: str,
    record_property: Callable[[str, object], None],
) -> None:
    if name not in runs:
        pytest.skip(f"{no_containers}; in a machine: ./corral vm run {name}")
    one = runs[name].result()
    record_property(SECONDS, round(one.took_s))
    scenario.say("\n".join(one.lines))
    assert one.kept is None, f"see {one.kept}"


def test_os_is_not_patched_while_scenarios_run() -> None:
    assert inspect.isbuiltin(os.rmdir)


@pytest.mark.parametrize(
    ("name", "host"),
    [
        ("given", "given"),
        ("bridge_kills", "bridge"),
        ("chain_first_boot", "chain"),
        ("kills", "standard"),
        ("full_disk", "standard"),
        ("two_hosts", "two"),
    ],
)
def test_a_machine_is_found_by_the_name_of_its_scenario(name: str, host: str) -> None:
    assert scenario.host_file(name).stem == host
