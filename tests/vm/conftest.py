"""Fixtures: VMs of the sample host, booted once for read-only tests.

Two scenarios run at once, so pytest's timings are misleading. Each scenario's duration is printed
at the end.
"""

from collections.abc import Iterator
from typing import Final

import pytest

from tests.vm import container
from tests.vm.machine import Machine
from tests.vm.sample import sample_host
from tests.vm.scenario import NONE_YET, Run, Scenario, prepared

SECONDS: Final = "seconds"


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    took = [
        f"{report.nodeid.rpartition('[')[2].rstrip(']')} {seconds} s"
        for report in terminalreporter.stats.get("passed", [])
        for name, seconds in report.user_properties
        if name == SECONDS
    ]
    if took:
        terminalreporter.write_line(f"scenarios: {', '.join(took)}")


def sample_scenario(*, contained: bool = False) -> Scenario:
    hosts = {"machine": sample_host()}
    return Scenario("sample", NONE_YET, hosts, contained=contained)


@pytest.fixture(scope="package")
def sample_run(session_seed: int) -> Iterator[Run]:
    with prepared(sample_scenario(), session_seed) as run:
        yield run


@pytest.fixture(scope="package")
def own_kernel(sample_run: Run) -> Machine:
    """One that is no container."""
    machine: Machine = sample_run.names()["machine"]
    machine.wait_for_unit("multi-user.target")
    return machine


@pytest.fixture(scope="package")
def contained(session_seed: int) -> Iterator[Machine]:
    if why := container.missing():
        pytest.skip(why)
    with prepared(sample_scenario(contained=True), session_seed) as run:
        machine: Machine = run.names()["machine"]
        machine.wait_for_unit("multi-user.target")
        yield machine


@pytest.fixture(scope="package", params=["own_kernel", "contained"])
def sample(request: pytest.FixtureRequest) -> Machine:
    """Each kind of machine."""
    machine: Machine = request.getfixturevalue(request.param)
    return machine
