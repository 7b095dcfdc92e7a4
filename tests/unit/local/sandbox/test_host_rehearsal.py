"""`corral sandbox --project` and `corral doctor` on a NixOS host with an isolated agent."""

import json
import os

import pytest

from corral.core.errors import UnavailableError
from corral.local.sandbox.host_rehearsal import list_properties, rehearse_in_unit, word_remedy
from corral.overview import egress
from corral.runner.network.hosts import Host
from corral.runner.network.refusals import append_refusal
from corral.runner.rehearsal.results import Remedy
from tests.harness.agents.lab import write, write_script

UNIT = """[Unit]
After=cowboy-ns.service
[Service]
Environment="KEY=%d/key" "RATE=5%%d"
ExecStart=cowboy runner scout
Restart=always
RestrictRealtime=true
CapabilityBoundingSet=
[Install]
WantedBy=multi-user.target
# override.conf
[Service]
# ProtectHome=false
RuntimeDirectory=own
MemoryMax = 80%
"""


def test_a_rehearsal_gets_the_restrictions_of_the_unit_and_its_overrides():
    assert list(list_properties(UNIT, "copy")) == [
        'Environment="KEY=/run/credentials/copy/key" "RATE=5%d"',
        "RestrictRealtime=true",
        "CapabilityBoundingSet=",
        "MemoryMax=80%",
    ]


def test_a_masked_unit_is_not_rehearsed_as_root(tmp_path, monkeypatch):
    write(tmp_path / "scout/isolation.json", "{}")
    write_script(tmp_path / "systemctl", "echo '# Unit is masked.'")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(UnavailableError, match="masked"):
        rehearse_in_unit(tmp_path, None, "shop", ["true"])


def test_each_remedy_names_an_option():
    for remedy in Remedy:
        assert "services.cowboy.agents.scout." in word_remedy("scout", "shop", remedy, "x")
    assert r'"/\${x}"' in word_remedy("scout", "shop", Remedy.READABLE, "/${x}")
    assert "NAME.port = 5432" in word_remedy("scout", "shop", Remedy.HOST, "localhost:5432")


def test_the_doctor_lists_what_the_sandboxes_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(egress, "CONFIG", tmp_path)
    facts = {"state": str(tmp_path), "allowed_hosts": ["since.test"]}
    write(tmp_path / "scout/isolation.json", json.dumps(facts))
    log = tmp_path / "isolated/scout.refused"
    write(log, "1 old.test\n")
    for name in ("docs.test", "since.test"):
        append_refusal(log, Host(name))
    assert [line.text for line in egress.check_egress({}, 1)] == [
        "denied in 24 hours: docs.test (1)"
    ]
    log.symlink_to(log.rename(tmp_path / "elsewhere"))
    assert "no denied" in egress.check_egress({}, 1)[0].text
