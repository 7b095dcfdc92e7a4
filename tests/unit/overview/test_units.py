"""Unit status with a stub systemctl. The `chain_first_boot` scenario uses the real one."""

from pathlib import Path

import pytest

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
