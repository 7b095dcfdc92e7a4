"""Who gets an agent's home and directory when `--isolate` is turned on, and what the start says."""

import contextlib
import json
import sqlite3
from pathlib import Path
from unittest.mock import Mock

import pytest

from corral.local.backups.relocation import relocate_homes
from corral.local.config.homes import check_sharing
from corral.local.stack import shared_identity
from corral.local.starting.reporting import print_finding, report_checks
from tests.harness.agents.lab import write, write_script
from tests.unit.local.config.test_isolation import start as start  # noqa: PLC0414
from tests.unit.local.config.test_sandbox import configure as configure  # noqa: PLC0414

ADA, BOB = "@ada:corral.test", "@bob:corral.test"


def allow(*people):
    return f"--bridge --bridge-setting=allowed_senders={json.dumps(people).replace(' ', '')}"


def use_agent(start, tmp_path, sender):
    home = start("--bridge --sandbox -- cat").sandbox_plan.home
    write(home / "planted", "")
    write(home / ".ssh/id_ed25519", "key")
    write(home / ".ssh/config", "Host forge\n Port 22\n ProxyCommand planted\n")
    write(home / ".gitconfig", "[user]\nname = Me\n[core]\nhooksPath = planted\n")
    (home / ".ssh/known_hosts").symlink_to(home / ".gitconfig")
    write(path := tmp_path / "up/agents/state/scout/ledger.db", "")
    with contextlib.closing(sqlite3.connect(path)) as ledger:
        ledger.execute("CREATE TABLE turns AS SELECT ? AS sender", [sender.encode()])
    return home


def test_the_owner_and_the_homes_outlast_the_settings(start, tmp_path):
    assert start("--bridge --sandbox -- cat").homes is None
    assert start(f"{allow(ADA, BOB)} --isolate -- cat").homes.owner == ADA
    assert start(f"{allow(BOB)} -- cat").homes.owner == ADA
    assert start("--no-isolate").homes.owner == ADA
    stored = json.loads((tmp_path / "up/homes/scout.json").read_text())
    assert stored["homes"]["owner"] == ADA


@pytest.mark.parametrize(
    ("options", "sender", "is_kept"),
    [
        (allow(ADA), ADA, True),
        (allow(ADA), BOB, False),
        (allow(ADA, BOB), ADA, False),
        (f"{allow(ADA)} --webhook=ci=look", ADA, False),
    ],
)
def test_nobody_inherits_a_home_that_others_could_write(start, tmp_path, options, sender, is_kept):
    home = use_agent(start, tmp_path, sender)
    homes = start(f"{options} --isolate -- cat").homes
    assert (home / "planted").exists() == is_kept
    assert (homes.earlier[0] / "planted").exists()
    assert (home / ".ssh/id_ed25519").read_text() == "key"
    shown = {path.read_text() for path in homes.common.rglob("*") if path.is_file()}
    assert shown == {"key", "host forge\nport 22\n", '[user]\n\tname = "Me"\n'}


def test_an_interrupted_start_loses_no_home(start, tmp_path, monkeypatch):
    home = use_agent(start, tmp_path, BOB)
    with monkeypatch.context() as patch:
        patch.setattr(shared_identity, "copy_identity", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            start("--bridge --isolate -- cat")
    assert (start("--bridge --isolate -- cat").homes.earlier[0] / "planted").exists()
    assert (home / ".ssh/id_ed25519").exists()


def test_the_start_says_what_people_share(configure, tmp_path, capsys):
    def announce(line):
        described = configure(f"{line} --acp -- cat").description
        for finding in check_sharing("scout", described, tmp_path / "up"):
            print_finding(finding)
        return capsys.readouterr().err

    assert "approvals" not in announce(allow(ADA))
    assert "--isolate" in announce(allow(ADA, BOB))
    hook = "--webhook=ci=look --bridge-setting=webhooks.ci.isolated=false"
    said = announce(f"{allow(ADA, BOB)} --isolate --shared-project=a=~/shop {hook}")
    assert f"influence each other through: {tmp_path}/shop." in said
    assert "The webhook ci shares the conversation and the home" in said


def test_sessions_follow_a_restore_but_no_link_out_of_their_home(tmp_path):
    homes = tmp_path / "homes"
    write(path := homes / "scout.people/person-1/home/.codex/state_5.sqlite", "")
    write(outside := tmp_path / "outside/.gemini/tmp/a/.project_root", "/old/work")
    write(marker := path.parents[1] / ".gemini/tmp/a/.project_root", "/old/work")
    (marker.parents[1] / "b").symlink_to(outside.parent)
    write(homes / "scout.people/earlier/.codex/state_5.sqlite", "damaged" * 99)
    (homes / "scout.people/earlier/home").symlink_to(tmp_path / "outside")
    with contextlib.closing(sqlite3.connect(path)) as index:
        index.execute("CREATE TABLE threads AS SELECT '/old/a' AS rollout_path, '/older' AS cwd")
        assert relocate_homes(Path("/old"), tmp_path) == [homes / "scout.people/earlier"]
        assert index.execute("SELECT * FROM threads").fetchall() == [(f"{tmp_path}/a", "/older")]
    assert (marker.read_text(), outside.read_text()) == (f"{tmp_path}/work", "/old/work")


@pytest.mark.parametrize(
    ("flags", "variables", "is_warned"),
    [
        (f"{allow(ADA, BOB)} --isolate", "CLAUDE_CODE_OAUTH_TOKEN=token", True),
        (allow("@*:example.org"), "ANTHROPIC_AUTH_TOKEN=sk-ant-oat01-token", True),
        (allow(ADA, BOB), "", True),
        (f"{allow(ADA, BOB)} --isolate", "", False),  # the login serves only the owner
        (allow(ADA, BOB), "ANTHROPIC_API_KEY=key", False),
        (allow(ADA), "CLAUDE_CODE_OAUTH_TOKEN=token", False),
    ],
    ids=["token", "wildcard", "login", "isolated-login", "key", "alone"],
)
def test_the_start_warns_of_a_shared_subscription(
    configure, tmp_path, capsys, flags, variables, is_warned
):
    write(tmp_path / "keys", variables)
    for home in (tmp_path, tmp_path / "up/homes/scout"):
        write(home / ".claude/.credentials.json", {"claudeAiOauth": {}})
    write_script(adapter := tmp_path / "work/claude-agent-acp")
    report_checks(configure(f"{flags} --env-file=~/keys --acp -- {adapter}"))
    assert ("vendor's terms" in capsys.readouterr().err) == is_warned
