"""What a sandbox's private home gets from the user's, with real bubblewrap."""

import json
import os
import shutil
import subprocess
from unittest.mock import patch

import pytest

from corral.core.errors import ConfigError
from corral.local.config.write import store
from corral.local.sandbox import main as sandbox
from corral.local.sandbox import push_access
from corral.local.starting import options as up_options
from corral.local.starting.reporting import print_finding
from corral.runner.sandbox import system_files
from tests.harness.agents.lab import write

SETTINGS = ".claude/settings.json"
HOST_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI" + "A" * 43
needs_ssh = pytest.mark.skipif(not shutil.which("ssh"), reason="needs OpenSSH's client")


@pytest.fixture
def start(tmp_path, monkeypatch):
    for name in ("work", "up"):
        (tmp_path / name).mkdir()
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME", "GIT_CONFIG_GLOBAL"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path / "work")

    def start(line="--sandbox --acp -- cat"):
        words = [f"--dir={tmp_path}/up", *line.split()]
        store(up_options.parse(words, check_agents=False).configuration, print_finding, save=False)
        return sandbox.read_plan(tmp_path / "up", None)

    return start


def run(plan, command):
    with patch.object(sandbox, "_run_command") as execute, pytest.raises(SystemExit):
        sandbox.execute_inside(plan, ["sh", "-c", command] if isinstance(command, str) else command)
    _, argv, variables = execute.call_args.args
    return subprocess.run(
        argv, env=variables, stdout=subprocess.PIPE, text=True, check=False
    ).stdout


def test_only_deny_and_ask_rules_come_in_and_they_cannot_be_changed(start, tmp_path):
    plan = start()
    rules = {"deny": ["Read(~/work/.env)"], "ask": ["Bash(git push *)"], "allow": ["Bash"]}
    write(tmp_path / SETTINGS, {"permissions": rules, "env": {"KEY": "hunter2"}})
    own = {"model": "small", "permissions": {"deny": ["WebFetch"]}}
    write(plan.home / SETTINGS, own)
    change = f"cd; echo 1 >{SETTINGS}; rm {SETTINGS}; mv .claude old; touch .claude/new"
    deny = ["WebFetch", "Read(~/work/.env)", f"Read(/{tmp_path}/work/.env)"]
    expected = {"model": "small", "permissions": {"deny": deny, "ask": rules["ask"]}}
    assert json.loads(run(plan, f"{change} && cat {SETTINGS}")) == expected
    (tmp_path / SETTINGS).unlink()
    assert json.loads(run(plan, f"cd; mv .claude old; cat {SETTINGS}")) == own


@pytest.mark.parametrize("text", ["{,}", "[]", '{"permissions": {"deny": "Bash"}}'])
def test_invalid_rules_stop_only_an_agent_that_they_are_for(start, tmp_path, text):
    write(tmp_path / SETTINGS, text)
    with pytest.raises(ConfigError, match="without your deny and ask rules"):
        run(start(), "true")
    assert run(start("--preset=codex"), "echo ran") == "ran\n"


@pytest.mark.parametrize(("link", "target"), [(".claude", ""), (SETTINGS, "login.json")])
def test_a_link_in_the_private_home_leads_nowhere_outside(start, tmp_path, link, target):
    plan = start()
    write(tmp_path / SETTINGS, {"permissions": {"deny": ["Bash"]}})
    write(tmp_path / "outside/login.json", {"token": "hunter2"})
    (plan.home / link).parent.mkdir(exist_ok=True)
    (plan.home / link).symlink_to(tmp_path / "outside" / target)
    with pytest.raises(ConfigError, match="must be a plain"):
        run(plan, "true")
    assert not (tmp_path / "outside/settings.json").exists()
    copies = "".join(one.read_text() for one in plan.home.with_suffix(".mounts").iterdir())
    assert "Bash" in copies
    assert "hunter2" not in copies


def test_instructions_need_their_setting_and_bring_nothing_else(start, tmp_path):
    shown = [".claude/CLAUDE.md", ".claude/skills/a/SKILL.md", ".codex/AGENTS.md"]
    for name in (*shown, ".claude/.credentials.json", ".claude/history.jsonl", ".codex/auth.json"):
        write(tmp_path / name, "marker")
    (tmp_path / ".claude/skills/link").symlink_to(tmp_path / ".codex/auth.json")
    look = "cd; echo >.claude/CLAUDE.md; rm -r .claude/skills/a; grep -Rl marker"
    assert run(start(), look) == ""
    start("--sandbox-instructions")
    assert sorted(run(start(""), look).split()) == shown
    (tmp_path / ".claude/rules").symlink_to(".")
    with pytest.raises(ConfigError, match="would expose"):
        run(start(""), look)
    assert run(start("--no-sandbox-instructions"), look) == ""


def test_ssh_gets_the_private_home_and_copies_of_only_visible_includes(
    start, tmp_path, monkeypatch
):
    write(tmp_path / "etc/ssh_config", f"Include d/*.conf {tmp_path}/hidden\n")
    write(tmp_path / "etc/d/a.conf", 'include "nested"\n')
    for name in ("etc/nested", "hidden", ".ssh/known_hosts"):
        write(tmp_path / name, "Port 1\n")
    monkeypatch.setattr(system_files, "SSH_CONFIG", tmp_path / "etc/ssh_config")
    plan = start("--sandbox --sandbox-readable=~/etc -- cat")
    assert run(plan, "stat -c %a ../etc/d/a.conf ../etc/nested ../hidden") == "600\n600\n"
    account = "getent passwd $(id -u)"
    assert f":{plan.home}:" in run(plan, account)
    earlier = start("--sandbox-readable=~/.ssh/known_hosts")
    assert f":{plan.home}:" not in run(earlier, account)


@needs_ssh
def test_the_key_is_made_once_and_only_the_remotes_host_keys_are_copied(
    start, tmp_path, monkeypatch
):
    known = f"[127.0.0.1]:2222 {HOST_KEY}\n"
    write(tmp_path / "known", f"{known}127.0.0.2 {HOST_KEY}\n")
    config = f"Host forge\nHostName 127.0.0.1\nPort 2222\nUserKnownHostsFile {tmp_path}/known\n"
    write(tmp_path / "config", config)
    write(tmp_path / "bin/ssh", f'#!/bin/sh\nexec {shutil.which("ssh")} -F {tmp_path}/config "$@"')
    (tmp_path / "bin/ssh").chmod(0o700)  # ssh ignores HOME
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
    write(tmp_path / ".gitconfig", "[user]\nname = It's $me\n[http]\nextraHeader = hunter2\n")
    plan = start()
    run(plan, "git init -q; git remote add origin git@forge:shop")
    command = push_access.build_key_command(plan, [])
    public = run(plan, command)
    assert run(plan, command) == public == (plan.home / ".ssh/id_ed25519.pub").read_text()
    assert (plan.home / ".ssh/known_hosts").read_text() == known
    assert run(plan, "git config --global --list") == "user.name=It's $me\n"
    options = set(run(plan, "ssh -G forge").splitlines())
    assert options >= {"hostname 127.0.0.1", "port 2222", "stricthostkeychecking ask"}


@needs_ssh
def test_no_key_is_written_through_a_link(start, tmp_path):
    plan = start()
    (tmp_path / ".ssh").mkdir()
    (plan.home / ".ssh").symlink_to(tmp_path / ".ssh")
    assert run(plan, push_access.build_key_command(plan, [])) == ""
    assert not list((tmp_path / ".ssh").iterdir())


def test_only_a_plain_host_name_of_a_remote_reaches_ssh():
    assert push_access.parse_server("ssh://git@[::1]:2222/shop") == ("::1", "2222")
    for url in ("https://host/a", "/srv/a:b", "-oX=y:a", "ssh://a;b/c", "ssh://../a", "ext::sh"):
        assert push_access.parse_server(url) is None
