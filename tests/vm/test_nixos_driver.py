"""A failure under a NixOS test driver fails the run."""

import sys
from pathlib import Path

import pytest

from corral.local.servers import wait
from tests.vm import nixos_driver
from tests.vm.sample import sample_host
from tests.vm.scenario import Run, Scenario

pytestmark = pytest.mark.timeout(600)
PATIENCE_S = 60


def children(pid: int) -> list[int]:
    """All processes below one."""
    try:
        listed = Path(f"/proc/{pid}/task/{pid}/children").read_text(encoding="ascii")
    except FileNotFoundError:
        return []
    found = [int(word) for word in listed.split()]
    return found + [below for child in found for below in children(child)]


def wait_for_end(pids: list[int]) -> None:
    wait.until(
        lambda: not any(Path(f"/proc/{pid}").exists() for pid in pids), PATIENCE_S, "its end"
    )


DRIVER = """#!{python}
import os, subprocess, sys
from pathlib import Path

if "--help" in sys.argv:
    sys.exit(print("[--start-scripts ...] [--vlans ...]"))
script, *rest = sys.argv[1:]
starts = rest[rest.index("--start-scripts") + 1:rest.index("--vlans")]
assert [Path(start).name for start in starts] == ["run-machine-vm"], rest
assert os.environ["XDG_RUNTIME_DIR"] == os.environ["TMPDIR"]
assert not any(key == "PYTHONPATH" for key in os.environ)
state = Path(os.environ["TMPDIR"], "vm-state-machine")
state.mkdir()
machine = subprocess.Popen(
    [*starts, "-serial", "file:serial"], cwd=state, env=os.environ | {{"TMPDIR": str(state)}}
)
while not (state / "serial").exists():
    assert machine.poll() is None
Path({said!r}).write_text(f"{{os.environ['CORRAL_SEED']}} {{machine.pid}} {{Path(script).name}}")
os._exit(3)  # without ending its machine
"""


def test_the_status_is_the_drivers_and_no_machine_outlives_it(
    sample_run: Run, tmp_path: Path
) -> None:
    del sample_run  # the image is built
    said, program, script = tmp_path / "said", tmp_path / "driver", tmp_path / "sample.py"
    program.write_text(DRIVER.format(python=sys.executable, said=str(said)))
    program.chmod(0o755)
    script.touch()
    lines: list[str] = []
    one = Scenario("sample", script, {"machine": sample_host()}, reports=tmp_path / "reports")
    assert nixos_driver.run(one, 17, str(program), lines.append) == 3
    seed, pid, name = said.read_text().split()
    assert (seed, name) == ("17", "sample.py")
    wait_for_end([int(pid), *children(int(pid))])
    assert f"repeat with: ./corral vm run sample --seed 17 --driver {program}" in lines[-1]
    assert not (tmp_path / "reports" / "sample-17").exists()
