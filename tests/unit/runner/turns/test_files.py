"""A reply carries only its own conversation's files, and a sender's files stay in their folder."""

import asyncio
import json
import os
import stat
import time

import pytest

from corral.core.wire import attachments
from corral.core.wire.attachments import Attachment
from corral.local.servers.wait import until_true
from corral.runner.acp.output.transcript import Transcript
from corral.runner.projects.attachments.workspace import Workspace
from corral.runner.protocol.plan import OutputRules
from tests.unit.runner.runner_host import WAIT_S, shell
from tests.unit.runner.turns.test_asides import CLAUDE, report

LINK = "[report](report)"


async def list_sent(runner, text, **fields):
    result = await runner.run(text, **fields)
    assert result.outcome == "completed"
    return [file.body for file in attachments.decode(result.attachments)]


async def pass_tick():
    """Wait until a change to a file gets a later timestamp than anything so far."""
    now_ns = time.time_ns()
    coarse_clock = 5
    await until_true(lambda: time.clock_gettime_ns(coarse_clock) > now_ns, WAIT_S, "a tick")


@pytest.fixture
async def shared(runner, tmp_path):
    """All conversations work in one directory, where `report` already exists."""
    (tmp_path / "report").write_text("old")
    await pass_tick()
    await runner.start(working_directory=str(tmp_path))
    return runner


@pytest.mark.parametrize("tool", ["tool edit report", ""], ids=["file-tool", "command"])
async def test_a_file_that_another_conversation_overwrote_is_not_sent(shared, tool):
    assert await list_sent(shared, f"sh printf ada >report\n{tool}\n{LINK}") == [b"ada"]
    await pass_tick()
    await shared.say("sh printf bob >new; touch -r report new; cp -p new report", session="bobs")
    await pass_tick()
    assert await list_sent(shared, LINK) == []
    assert await list_sent(shared, LINK, session="bobs") == [b"bob"]
    assert "report was not sent" in await shared.say(LINK)


async def test_a_file_from_a_time_when_two_were_working_is_not_sent(shared):
    question = await shared.run(f"ask execute wait\n{LINK}")
    assert await list_sent(shared, f"sh printf bob >report\n{LINK}", session="bobs") == []
    assert await list_sent(shared, "yes", approval=question.approval.encode()) == []


async def test_a_background_command_makes_files_its_own_only_while_it_runs(runner, tmp_path, clock):
    await runner.start(working_directory=str(tmp_path), late_output=True)
    os.mkfifo(tmp_path / "go")
    await runner.say("sh (read line <go; printf late >chart) >/dev/null 2>&1 &")
    await asyncio.to_thread((tmp_path / "go").write_text, "\n")
    await until_true(lambda: any(runner.channels.rglob("*.files")), WAIT_S, "the end of its work")
    clock.stop()  # while the agent may still react to that end
    await pass_tick()
    (tmp_path / "report").write_text("from the desk")
    await pass_tick()
    assert await list_sent(runner, f"[chart](chart) {LINK}") == [b"late"]


async def test_only_a_successful_file_tool_of_this_session_makes_a_file_its_own(shared):
    for step in ("", "tool execute report", "tool search report", "fail read report"):
        assert await list_sent(shared, f"{step}\n{LINK}") == []
    assert await list_sent(shared, f"tool read report\n{LINK}") == [b"old"]
    assert await list_sent(shared, f"/clear {LINK}") == []


async def test_background_work_does_not_make_older_files_its_own(shared, tmp_path):
    await shared.start(working_directory=str(tmp_path), late_output=True)
    assert await list_sent(shared, f"sh sleep 60 >/dev/null 2>&1 &\n{LINK}") == []


async def test_hidden_files_hard_links_and_other_channels_are_never_sent(shared):
    await shared.say(
        "sh mkdir .git channels/x; touch .env .git/config channels/x/y; ln report hard"
    )
    for path in (".env", ".git/config", "channels/x/y", "hard"):
        assert await list_sent(shared, f"tool read {path}\n[file]({path})") == []


async def test_a_link_cannot_leave_the_conversations_private_directory(runner):
    await runner.start()
    reply = await runner.say(f"sh touch ~/outside; ln -s ~/outside report\n{LINK}")
    assert "outside the agent's workspace" in reply
    assert await runner.say("show cwd") != await runner.say("show cwd", session="bobs")
    assert stat.S_IMODE(runner.channels.stat().st_mode) == 0o700


async def test_no_file_is_sent_if_the_operator_says_so(runner):
    await runner.start(linked_files="ignore")
    assert await list_sent(runner, f"sh echo new >report\ntool edit report\n{LINK}") == []


async def test_an_attachments_name_is_no_path_option_or_shell_syntax(runner):
    await runner.start(kind="exec", command=shell('ls -A "$CORRAL_ATTACHMENTS_DIR"'))
    names = ("../../up", "up", "-rf", ".profile", "a;b")
    field = attachments.encode(Attachment("base64", b"x", name) for name in names)
    listed = await runner.say("", attachments=field)
    assert set(listed.split()) == {"up", "2-up", "rf", "profile", "a_b"}
    assert list(runner.channels.rglob("up")) == []


async def test_a_program_cannot_return_a_symbolic_link(runner):
    await runner.start(kind="exec", command=shell('ln -s "$DECISIONS" "$CORRAL_OUTPUT_DIR"'))
    result = await runner.run("")
    assert (result.outcome, result.attachments) == ("output_invalid", b"")


@pytest.mark.parametrize(("kind", "count"), [("read", 0), ("fetch", 0), ("execute", 1)])
def test_a_picture_that_a_tool_has_only_read_is_not_sent(tmp_path, kind, count):
    transcript = Transcript(
        OutputRules(False, 100), None, Workspace(tmp_path, tmp_path / "channels")
    )
    image = {"type": "image", "data": "aGk=", "mimeType": "image/png"}
    call = {"kind": kind, "status": "completed", "content": [{"content": image}]}
    transcript.update({"sessionUpdate": "tool_call", **call})
    assert len(transcript.build_reply()[1]) == count


async def test_a_link_from_a_commands_folder_never_sends_another_file(shared):
    call = {"sessionUpdate": "tool_call", "status": "completed", "rawInput": {"command": "cd web"}}
    link = f"update {json.dumps(call)}\n{LINK}"
    assert await list_sent(shared, f"sh mkdir web; printf web >web/report\n{link}") == [b"web"]
    unclear = await shared.run(f"sh printf top >report\n{link}")
    assert b"report was not sent: several folders" in unclear.reply
    assert not unclear.attachments
    assert await list_sent(shared, LINK) == [b"top"]
    missing = await shared.say("[it](gone.txt) a[i](x.y) [web](web) [text](url)")
    assert missing.endswith("(url)\n\n(gone.txt was not sent: there is no such file.)")


async def test_claudes_reported_folder_is_in_its_question_and_leads_to_its_file(runner, tmp_path):
    await runner.start(command=CLAUDE, working_directory=str(tmp_path))
    output = f'corral-folder\n"tool_use_id":"call"\n{tmp_path}/web\n'
    hook = report(subtype="hook_response", hook_event="PreToolUse", stdout=output)
    first = await runner.run(f"sh mkdir web; printf web >web/report\n{hook}\nrun a\nrun b\n{LINK}")
    assert b"Folder: `web`" in first.reply
    second = await runner.answer(first, "yes")
    assert b"Folder" not in second.reply  # the first command may have left it
    assert await list_sent(runner, "yes", approval=second.approval.encode()) == [b"web"]
