"""Unit status with a stub systemctl. The `chain_first_boot` scenario uses the real one."""

import json
import time
from pathlib import Path

import pytest

from corral.overview import operator_actions
from corral.overview.operator_actions import find_host_faults
from corral.overview.units import check_units

LISTED = """\
cowboy-runner-scout.service loaded activating auto-restart Runs of scout
tamq-alice.service          loaded failed     failed       TAMQ"""


@pytest.mark.parametrize(
    ("script", "found"),
    [
        ("", [("units", "ok", "none has failed")]),
        ("exit 1", [("units", "bad", "could not be checked: systemctl is not responding")]),
        (
            f"echo '{LISTED}'",
            [
                ("cowboy-runner-scout.service", "bad", "exited, and is waiting to restart"),
                ("tamq-alice.service", "bad", "failed"),
            ],
        ),
    ],
    ids=["well", "no answer", "two units"],
)
def test_unhealthy_units_are_named(
    tmp_path: Path, script: str, found: list[tuple[str, str, str]]
) -> None:
    program = tmp_path / "systemctl"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    lines = check_units({"PATH": str(tmp_path)}, 60)
    assert [(line.what, line.level, line.text) for line in lines] == found


def test_without_systemctl_nothing_is_called_well(tmp_path: Path) -> None:
    assert [line.level for line in check_units({"PATH": str(tmp_path)}, 60)] == ["bad"]


@pytest.mark.parametrize(
    ("restarts", "interval_s", "state", "since_s", "alerts"),
    [
        pytest.param(22, 1, "activating", 0, True, id="never starts"),
        pytest.param(10, 91, "activating", 80, True, id="each start times out"),
        pytest.param(10, 61, "active", 50, True, id="dies after a minute"),
        pytest.param(22, None, "activating", 0, True, id="no journal"),
        pytest.param(9, 1, "activating", 0, False, id="a few kills"),
        pytest.param(22, 3600, "activating", 0, False, id="a kill every hour"),
        pytest.param(22, 1, "active", 5, False, id="recovered"),
        pytest.param(22, None, "active", 5, False, id="recovered without a journal"),
        pytest.param(22, 1, "inactive", 0, False, id="stopped"),
    ],
)
def test_only_a_lasting_restart_loop_alerts(tmp_path, restarts, interval_s, state, since_s, alerts):
    unit = "cowboy-runner-scout.service"
    last_us = int((time.monotonic() - since_s) * 1e6)
    shown = (
        "Id=cowboy-rotate.path\nActiveState=active\n\n"
        f"Id={unit}\nActiveState={state}\nNRestarts={restarts}\n"
        f"ActiveEnterTimestampMonotonic={last_us}"
    )
    listed = f"{unit} loaded activating auto-restart" if state == "activating" else ""
    times = [last_us - n * interval_s * 10**6 for n in range(10)] if interval_s else []
    journal = "\n".join(json.dumps({"__MONOTONIC_TIMESTAMP": str(at)}) for at in times)
    for name, script in (
        ("systemctl", f"if [ $1 = show ]; then printf '{shown}'; else printf '{listed}'; fi"),
        ("journalctl", f"printf '{journal}'"),
    ):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    faults = find_host_faults({"PATH": str(tmp_path)}, 60)
    expected = [(unit, "keeps failing and restarting")] if alerts else []
    assert [(line.what, line.text) for line in faults] == expected


FULL = "StatusText=a2a: redis_full, 0 open | Fault: poll a2a: redis_full: OOM"
STOPPED = "Id=cowboy-scout.service\nLoadState=loaded\nActiveState=inactive"


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (FULL, FULL, [("agent scout: poll a2a", "redis_full: OOM")]),
        (STOPPED, STOPPED, [("agent scout", "its cowboy daemon is stopped")]),
        (STOPPED, FULL, []),
    ],
    ids=["a fault", "stopped", "neither lasts"],
)
def test_a_daemons_lasting_fault_alerts(tmp_path, monkeypatch, first, second, expected):
    monkeypatch.setattr(operator_actions, "RECHECK_S", 0)
    (tmp_path / "scout").mkdir()
    (tmp_path / "scout" / "sources.json").touch()
    (tmp_path / "systemctl").write_text(
        '#!/bin/sh\n[ "$3" = cowboy-scout.service ] || exit 0\n'
        f"if [ -e $0.asked ]; then echo '{second}'; else echo '{first}'; fi; : >$0.asked\n"
    )
    (tmp_path / "systemctl").chmod(0o755)
    faults = find_host_faults({"PATH": str(tmp_path), "COWBOY_CONFIG_DIR": str(tmp_path)}, 60)
    assert [(line.what, line.text) for line in faults] == expected
