"""The protocol's reference page matches the code."""

import re
from pathlib import Path
from typing import get_args

import pytest

from corral.runner.active_runs import RESULTS_HELD_MAX
from corral.runner.protocol import messages as protocol
from corral.runner.protocol.messages import Event, Request, RunOutcome, RunPhase
from corral.runner.protocol.plan import DEFAULT_ENVIRONMENT
from corral.runner.server import CONNECTIONS_MAX
from corral.runner.starter import FDS_PER_RUN, RUNS_MAX
from corral.runner.supervision.store import RunRecord
from tests.unit.runner.runner_host import ROOT, prepare_request


@pytest.fixture(scope="module")
def page() -> str:
    return (ROOT / "python/corral/runner/README.md").read_text("utf-8")


def rows(page: str, heading: str) -> dict[str, str]:
    """The table whose first heading is this: what its first cells name, and the other cells."""
    _, _, after = page.partition(f"\n\n| {heading} |")
    table, _, _ = after.partition("\n\n")
    found = {}
    for line in table.splitlines()[2:]:
        first, _, rest = line.strip("| ").partition("|")
        found.update(dict.fromkeys(re.findall(r"`([\w.]+)[^`]*`", first), rest))
    return found


def test_operations_and_events(page: str) -> None:
    assert set(rows(page, "`op`")) == set(protocol._OPS)
    assert set(rows(page, "`ev`")) == set(protocol._EVENTS)
    assert set(get_args(Request)) == set(protocol._OPS.values())
    assert set(get_args(Event)) == set(protocol._EVENTS.values())


def test_the_keys_of_a_prepare(page: str) -> None:
    named = re.findall(r"`(\w+)`", rows(page, "`op`")["prepare"].split("|")[0])
    assert named == list(prepare_request("t").__slots__)


def test_states_and_outcomes(page: str) -> None:
    assert set(rows(page, "`state`")) == set(RunPhase)
    assert set(rows(page, "`outcome`")) == set(RunOutcome)


def test_reasons_of_refusals(page: str) -> None:
    source = "".join(
        (Path(protocol.__file__).parents[1] / name).read_text()
        for name in ("active_runs.py", "starter.py")
    )
    raised = set(re.findall(r'RefusedError\(f?"(\w+)', source))
    raised |= set(re.findall(r'_refuse\(request, f"(\w+)', source))
    raised |= {protocol.AGENT_BUSY, protocol.CHANNEL_BUSY}
    assert set(rows(page, "`refused.reason`")) == raised


def test_limits_defaults_and_records(page: str) -> None:
    for text in (
        f"at most {protocol.FRAME_MAX_BYTES // 2**20} MiB",
        f"at most {protocol.TURN_MAX_CHARS} of letters",
        f"1 to {protocol.ATTEMPT_MAX:,}",
        f"at most {protocol.QUERY_MAX_TURNS:,} pairs",
        f"at most {CONNECTIONS_MAX};",
        f"{RUNS_MAX:,} runs",
        f"({FDS_PER_RUN} each)",
        f"{RESULTS_HELD_MAX:,} results",
        *(f"`{name.decode()}={value.decode()}`" for name, value in DEFAULT_ENVIRONMENT.items()),
    ):
        assert text in page
    records = page.split("## Records")[1].split("##", maxsplit=1)[0]
    assert all(f"`{name}`" in records for name in RunRecord._fields)
