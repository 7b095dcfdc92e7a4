"""Every scenario passes the type and lint checks that nixpkgs runs when it builds a test driver."""

import subprocess
import symtable
import sys

import pytest

from tests.harness.conda import VENV
from tests.nix.nix import ROOT
from tests.vm import scenario

pytestmark = [pytest.mark.suite("ci"), pytest.mark.timeout(600)]

# nixpkgs' driver defines these, and its checks refuse most other definitions of them.
RESERVED = {
    *("create_machine", "debug", "driver", "dump_machine_ssh", "join_all", "log", "machines"),
    *("machines_nspawn", "machines_qemu", "polling_condition", "retry", "run_tests"),
    *("serial_stdout_off", "serial_stdout_on", "start_all", "subtest", "t", "test_script"),
    *("vlan1", "vlans"),
}
IMPORTS = "from driver_names import Machine, start_all, subtest  # noqa: F401\n"


@pytest.fixture(scope="module")
def checkers():
    subprocess.run([ROOT / "corral", "setup", "--env", "ty"], check=True)
    return (
        [f"{VENV}-ty/bin/ty", "check", f"--python={VENV}-ty", "--python-version=3.14"],
        [sys.executable, "-m", "ruff", "check", "--isolated", "--select=F"],
    )


def check_scripts(checkers, folder, scripts):
    """Put the driver's names before each scenario's script, and return all findings."""
    (folder / "driver_names.pyi").write_text((ROOT / "tests/vm/driver_names.pyi").read_text())
    findings = []
    for name, script in scripts.items():
        machines = scenario.machine_files(scenario.host_file(name))
        declared = "".join(f"{machine}: Machine = Machine()\n" for machine in machines)
        (folder / f"vm_{name}.py").write_text(IMPORTS + declared + script)
        symbols = symtable.symtable(script, name, "exec").get_symbols()
        bound = {symbol.get_name() for symbol in symbols if symbol.is_local()}
        findings += [f"{name} rebinds {reserved}" for reserved in sorted(bound & RESERVED)]
    for argv in checkers:
        done = subprocess.run(argv, cwd=folder, env={}, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            findings.append(f"{argv[0]}: {done.stdout}{done.stderr}")
    return "\n".join(findings)


def test_every_scenario_passes(checkers, tmp_path):
    scripts = {name: (scenario.SCENARIOS / f"{name}.py").read_text() for name in scenario.names()}
    assert "projects" in scripts
    findings = check_scripts(checkers, tmp_path, scripts)
    assert not findings, findings


@pytest.mark.parametrize(
    ("script", "finding"),
    [
        ("log = 'git log'", "rebinds log"),
        ("def retry(): pass", "rebinds retry"),
        ("machine.succeed('true', timeout=60)", "invalid-argument-type"),
        ("server.start()", "unresolved-reference"),
        ("import pytest", "import-not-found"),
        ("import json", "imported but unused"),
    ],
)
def test_a_faulty_script_is_refused(checkers, tmp_path, script, finding):
    assert finding in check_scripts(checkers, tmp_path, {"faulty": script})
