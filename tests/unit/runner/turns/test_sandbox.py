"""With a sandbox, whatever the agent controls runs inside it or not at all."""

import asyncio
import os
from dataclasses import replace
from subprocess import PIPE

import pytest

from corral.core.wire import attachments
from corral.runner.protocol.messages import Clones, ListClones
from corral.runner.sandbox import system_files
from corral.runner.sandbox.confinement import (
    LIVE_SESSION,
    UNAVAILABLE,
    Grant,
    Sandbox,
    SandboxPlan,
)
from tests.harness.agents.lab import write, write_script
from tests.unit.runner.turns.test_clones import run_script


@pytest.fixture(autouse=True)
def work(runner, tmp_path):
    for name in ("key", "work/secret", "private/.profile"):
        write(tmp_path / name, "hunter2")
    work = tmp_path / "work"
    plan = SandboxPlan(
        home=tmp_path / "private", user_home=tmp_path, workplaces=[work], hidden=[work / "secret"]
    )
    runner.sandbox = Sandbox(plan)
    return work


async def test_a_program_and_its_transcriber_are_confined(runner, work, tmp_path):
    script = f"cat {tmp_path}/key || echo $HOME"
    transcriber = ["/bin/sh", "-c", script]
    await runner.start(kind="exec", command=transcriber, transcriber=transcriber, directory=work)
    voice = attachments.encode([attachments.Attachment("base64", b"hi", "a.ogg", "audio/ogg")])
    result = await runner.run("", attachments=voice)
    assert result.reply.decode().strip() == f"{tmp_path}/private"
    assert b"/private" in result.heard


async def test_an_acp_agent_reaches_no_secret_or_record_even_through_the_runner(runner, work):
    await runner.start(working_directory=str(work))
    write(runner.channels / "record", "hunter2")
    reply = await runner.say(
        f"sh cat ../key secret {runner.channels}/record\n"
        f"sh rmdir {runner.channels}/*/corral-attachments 2>&1\n"
        "tool read secret\n[file](secret)"
    )
    assert "hunter2" not in reply
    assert "busy" in reply  # so no link can redirect the runner's writes
    assert "outside the agent's workspace" in reply


async def test_git_in_a_used_clone_is_confined_and_runs_no_monitor(runner, work, tmp_path):
    await runner.start(projects={"shop": {"path": str(work)}})
    clone = runner.channels / "checkouts-scout/a2a/shop-earlier"
    script = f"""git init -q {clone}; cd {clone}; echo one >file; git add file; touch -d @1 file
        git config filter.own.clean 'touch ran {tmp_path}/escaped; cat'
        echo '* filter=own' >.gitattributes; git config core.fsmonitor 'touch monitored #'"""
    run_script(script, tmp_path)
    runner.table.handle(ListClones())
    await runner.wait_for(Clones)
    traces = clone / "ran", tmp_path / "escaped", clone / "monitored"
    assert [path.exists() for path in traces] == [True, False, False]
    run_script(f"git -C {clone} status", tmp_path)
    assert all(path.exists() for path in traces)


async def test_nothing_runs_that_cannot_be_confined(runner, tmp_path, monkeypatch):
    write_script(tmp_path / "bin/bwrap", "exit 1")
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
    await runner.start()
    assert UNAVAILABLE in (await runner.run("hello")).detail
    await runner.start(kind="exec", command=["/bin/true"])
    assert (await runner.prepare("hello")).reason == UNAVAILABLE
    await runner.start(kind="tamq", repo="shop", socket=str(tmp_path / "s"))
    assert (await runner.prepare("hello")).reason == LIVE_SESSION


@pytest.mark.suite("ci")
async def test_an_upload_is_in_the_next_sandbox_too(runner, work):
    file = attachments.encode([attachments.Attachment("base64", b"hi", "a", "text/plain")])
    for attached in (file, None):
        await runner.start(working_directory=str(work))
        step = "sh cat $CORRAL_CHANNEL_DIR/corral-attachments/a"
        assert await runner.say(step, attachments=attached) == "hi"


@pytest.mark.suite("ci")
async def test_the_next_turn_has_the_new_nameserver(runner, work, tmp_path, monkeypatch):
    link = tmp_path / "resolv.conf"
    link.symlink_to("run/resolv.conf")
    monkeypatch.setattr(system_files, "RESOLVER", link)
    await runner.start(working_directory=str(work))
    reader = ["sh", "-c", f"echo; while read _; do cat {link}; echo; done"]
    argv = runner.sandbox.confine(reader, os.defpath, tmp_path, Grant())
    running = await asyncio.create_subprocess_exec(*argv, stdin=PIPE, stdout=PIPE)
    await running.stdout.readline()
    for text in ("at the office", "at home"):
        write(tmp_path / "run/new", text)
        (tmp_path / "run/new").replace(tmp_path / "run/resolv.conf")
        assert await runner.say(f"sh cat {link}") == text
    assert (await running.communicate(b"\n"))[0] == b"at home\n"
    write(tmp_path / "vpn", "in a tunnel")
    link.unlink()
    link.symlink_to("vpn")
    assert await runner.say(f"sh cat {link}") == "in a tunnel"


async def test_a_new_deny_rule_applies_from_the_next_turn(runner, work, tmp_path):
    runner.sandbox = Sandbox(replace(runner.sandbox.plan, vendors=("claude",)))
    await runner.start(working_directory=str(work))
    look = "sh grep -o WebFetch ~/.claude/settings.json; cat $TMPDIR/warm; echo warm >$TMPDIR/warm"
    assert "WebFetch" not in await runner.say(f"{look}; echo ran")
    write(tmp_path / ".claude/settings.json", {"permissions": {"deny": ["WebFetch"]}})
    assert await runner.say(look) == "WebFetch"
    assert (await runner.say(look)).split() == ["WebFetch", "warm"]


@pytest.mark.suite("ci")
async def test_temporary_files_are_on_disk_and_go_with_their_sandbox(runner, work):
    root = runner.sandbox.temporary_root
    write(root / "1.987654321.killed/tmp/left", "")
    write(work / "hidden/file", "")
    runner.sandbox = Sandbox(replace(runner.sandbox.plan, hidden=[work / "hidden"]))
    await runner.start(working_directory=str(work))
    places = "/tmp /var/tmp /dev/shm"
    step = f"sh for one in {places} /dev / hidden; do touch $one/mine && echo $one; done"
    assert (await runner.say(step)).split() == places.split()
    assert len(list(root.rglob("mine"))) == 3
    await runner.say(f"sh cd $TMPDIR; mkdir -p a/b; ln -s {work} a/b/link; chmod 0 a; echo ran")
    await runner.stop()
    assert not list(root.iterdir())
    assert (work / "secret").exists()
