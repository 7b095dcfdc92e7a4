"""Every code that a doctor can report is in the list that decides what alerts."""

import ast
import functools
import re

import pytest

from corral.bridge.account.problems import ADVICE
from corral.bridge.diagnosis import checks
from corral.core.diagnosis.fault_kinds import CODES, KINDS
from corral.tamq.cli import doctor as tamq
from tests.lint.repository import ROOT

SOURCE = ROOT / "python" / "corral"
# The position of the code among each constructor's arguments. `failed` has none.
CONSTRUCTORS = {
    "fault": 1,
    "warning": 1,
    "_error": 0,
    "_warning": 0,
    "Finding": 2,
    "Line": 5,
    "failed": 3,
}
# What each computed code can be. One without values passes on a finding from elsewhere.
COMPUTED = {
    "bridge/a2a/card_checks.py: fault.code": ["a2a_*"],
    "bridge/account/doctor.py: row['problem']": ADVICE,
    "bridge/alerts/neighbours.py: alert['code']": [],
    "bridge/diagnosis/checks.py: code": ["database_unreachable", "schema_wrong", "database_pooled"],
    "bridge/diagnosis/checks.py: finding.code": [],
    "bridge/diagnosis/checks.py: name": [
        *(code for code, _, _ in checks.PING_FAULTS.values()),
        *(f"ghost_{code}" for code in checks._ROOMS),
        "ping_*",
        "room_unknown",
    ],
    "bridge/doctor/status.py: str(code)": [],
    "bridge/encryption/doctor.py: error.code": ["encryption_key_wrong"],
    "bridge/diagnosis/faults.py: STUCK": ["requests_stuck"],
    "bridge/diagnosis/faults.py: f'{row['reporter']}_fault'": ["*_fault"],
    "cowboy/doctor/checks.py: found['code']": [],
    "gateway/doctor/checks.py: code": ["foreign_database", "database_unusable"],
    "overview/backup_commands.py: no code": ["*_fault"],
    "overview/lines.py: no code": [],
    "local/stack/findings.py: NO_CODE": [],
    "local/config/mode_warnings.py: code": [
        "mode_evades_denial",
        "mode_unattended",
        "mode_unconfined",
    ],
    "main.py: finding.code": [],
    "tamq/cli/doctor.py: error.code": [f"tamq_{check}" for check in tamq._CHECKS],
}
# Only a command runs the checks in these, so no alert comes from them.
UNWATCHED = (
    "bridge/a2a/",
    "bridge/doctor/",
    "cowboy/doctor/",
    "gateway/",
    "overview/host.py",
    "tamq/",
)


def list_code_arguments(source):
    for node in ast.walk(ast.parse(source)):
        if not isinstance(node, ast.Call):
            continue
        name = getattr(node.func, "id", "")
        if getattr(getattr(node.func, "value", None), "id", "") == "findings":
            name = node.func.attr
        if name not in CONSTRUCTORS:
            continue
        if any(ast.unparse(one).endswith(("'ok'", "Level.OK")) for one in node.args[1:3]):
            continue
        named = [keyword.value for keyword in node.keywords if keyword.arg == "code"]
        yield next(iter(named + node.args[CONSTRUCTORS[name] :]), None)


@functools.cache
def find_codes():
    """Return each code with its file. A computed one that `COMPUTED` lacks is its expression."""
    found = {("unknown", "cowboy/doctor/")}
    for path in SOURCE.rglob("*.py"):
        file, source = str(path.relative_to(SOURCE)), path.read_text()
        has_findings = re.search(r"diagnosis\b.*findings|overview\.lines|fault_kinds", source)
        if not has_findings or file == "core/diagnosis/findings.py":
            continue
        for code in list_code_arguments(source):
            if isinstance(code, ast.Constant):
                found.add((code.value, file))
            else:
                site = f"{file}: {ast.unparse(code) if code else 'no code'}"
                site = site.replace('"', "'")  # Python's versions differ in their choice
                found |= {(value, file) for value in COMPUTED.get(site, [site])}
    return found


@pytest.mark.suite("ci")
def test_every_code_is_listed_once():
    """Add a new code to core/diagnosis/fault_kinds.py, and regenerate the reference."""
    assert {code for code, _ in find_codes()} == set(KINDS)
    assert len(" ".join(CODES.values()).split()) == len(KINDS)


@pytest.mark.suite("ci")
def test_a_code_that_only_a_command_finds_has_a_reason_not_to_alert():
    watched = {code for code, file in find_codes() if not file.startswith(UNWATCHED)}
    assert {code for code, kind in KINDS.items() if not kind.reason} <= watched


def test_a_reason_refers_only_to_codes_that_alert():
    assert [code for kind in CODES for code in kind.instead if KINDS[code].reason] == []
