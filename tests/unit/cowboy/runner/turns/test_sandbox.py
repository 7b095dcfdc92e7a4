"""With a sandbox, whatever the agent controls runs inside it or not at all."""

import os

import pytest

from corral.cowboy import attachments
from corral.cowboy.runner.protocol import Clones, ListClones
from corral.cowboy.runner.sandbox.confinement import LIVE_SESSION, UNAVAILABLE, Sandbox, SandboxPlan
from tests.harness.agents.lab import write, write_script
from tests.unit.cowboy.runner.turns.test_clones import run_script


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


async def test_an_upload_is_in_the_next_sandbox_too(runner, work):
    file = attachments.encode([attachments.Attachment("base64", b"hi", "a", "text/plain")])
    for attached in (file, None):
        await runner.start(working_directory=str(work))
        step = "sh cat $CORRAL_CHANNEL_DIR/corral-attachments/a"
        assert await runner.say(step, attachments=attached) == "hi"
