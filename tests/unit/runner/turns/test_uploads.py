"""Uploads stay with their conversation, within limits. What an agent wrote is never deleted."""

import json
import os

import pytest

from corral.core.wire.attachments import Attachment, encode
from corral.core.wire.chats import Chat
from corral.local.servers.wait import until_true
from corral.runner.acp import retention
from corral.runner.protocol.names import session_id
from corral.runner.storage import uploads
from corral.runner.storage.directories import Channel
from tests import suites
from tests.unit.runner.runner_host import AGENT, WAIT_S


def file(name, body=b"hi"):
    return Attachment("base64", body, name, "text/plain")


def message(channel, *names, **chat):
    return {
        "session": session_id(AGENT, "a2a", channel.encode()),
        "chat": Chat(**chat).encode().encode(),
        "attachments": encode([file(name) for name in names]) if names else None,
    }


def list_kept(runner):
    return sorted(path.name for path in runner.channels.glob("*/corral-attachments/*"))


async def until_kept(runner, *names):
    await until_true(lambda: list_kept(runner) == list(names), WAIT_S, "the sweep")


@pytest.mark.suite("ci")
async def test_an_upload_outlasts_its_process_and_runner_until_clear(runner):
    await runner.start(processes_max=1)
    await runner.say("hello", **message("one", "a"))
    await runner.say("hello", **message("two", "b"))
    await runner.start()
    assert await runner.say("sh cat corral-attachments/a", **message("one")) == "hi"
    await runner.say("/clear", **message("one"))
    assert list_kept(runner) == ["b"]


async def test_new_deletes_the_uploads_of_earlier_conversations_once_they_are_idle(runner):
    await runner.start()
    await runner.say("hello", **message("one", "a"))
    steps = "run x\nsh cat corral-attachments/b"
    question = await runner.run(steps, **message("two", "b", lineage="one"))
    assert list_kept(runner) == ["b"]
    await runner.say("hello", **message("three", "c", lineage="one"))
    assert (await runner.answer(question, "yes", **message("two"))).reply.endswith(b"hi")
    await runner.start()
    for ended in ("one", "two"):
        await runner.say("!usage", **message(ended, lineage="one"))
    assert list_kept(runner) == ["c"]


@pytest.mark.parametrize("limit", [(uploads, "RETENTION_S"), (retention, "SOURCE_MAX_BYTES")])
async def test_a_sweep_spares_an_open_request(runner, clock, monkeypatch, limit):
    await runner.start(approval_timeout_s=86_400, idle_timeout_s=86_400)
    await runner.say("hello", **message("one", "a"))
    question = await runner.run("run x", **message("two", "b"))
    monkeypatch.setattr(*limit, 0)  # no question stays open for a whole retention period
    assert await clock.pass_timer(retention) == 3600
    await until_kept(runner, "b")
    await runner.answer(question, "yes", **message("two"))
    await clock.pass_timer(retention)
    await until_kept(runner)


@pytest.mark.suite("ci")
@pytest.mark.parametrize("limit", [("KEPT_MAX_BYTES", 5), ("KEPT_FILES_MAX", 2)])
async def test_the_oldest_upload_makes_room_after_the_request(runner, monkeypatch, limit):
    monkeypatch.setattr(uploads, *limit)
    await runner.start()
    await runner.say("hello", **message("one", "a", "b"))
    assert await runner.say("sh ls corral-attachments", **message("one", "a", "c")) == "a\nb\nc"
    assert list_kept(runner) == ["a", "c"]


def test_only_unchanged_uploads_are_deleted(tmp_path):
    kept = uploads.Uploads(Channel(tmp_path, "one"))
    edited, link, pipe, gone, _ = (kept.store(file(name)) for name in "abcde")
    edited.write_text("ho")
    link.symlink_to(link.rename(kept.directory / "own"))
    pipe.unlink()
    os.mkfifo(pipe)
    gone.unlink()
    again = [file("a"), file("own"), file("e", b"new")]
    assert [kept.store(one).name for one in again] == ["2-a", "2-own", "2-e"]
    kept.clear()
    assert sorted(path.name for path in kept.directory.iterdir()) == ["a", "b", "c", "own"]
    assert not list(tmp_path.glob("*.uploads"))


@pytest.mark.parametrize("level", [0, 1])
def test_a_linked_folder_is_not_followed(tmp_path, level):
    kept = uploads.Uploads(Channel(tmp_path, "one"))
    path = kept.store(file("a"))
    folder = path.parents[level]
    folder.symlink_to(folder.rename(tmp_path / "moved"))
    kept.clear()
    kept.remove_empty_directories()
    assert path.read_text() == "hi"
    assert not list(tmp_path.glob("*.uploads"))
    assert not kept.store(file("b")).parent.is_symlink()


async def test_a_one_off_leaves_only_what_its_agent_wrote(runner, clock, tmp_path):
    (tmp_path / "shop").mkdir()
    await runner.start(projects={"shop": {"path": str(tmp_path / "shop"), "checkout": "shared"}})
    await runner.say("sh touch report", **message("one", "a", one_off=True))
    question = await runner.run("!project shop run x", **message("two", "b", one_off=True))
    await runner.answer(question, "yes", **message("two"))
    await runner.stop()
    assert len(list(runner.channels.glob("*.session"))) == 2
    clock.advance(retention.RETENTION_S + 1)
    await runner.start()
    await until_true(lambda: not list(runner.channels.glob("retention-*/*/*")), WAIT_S, "a sweep")
    assert [path.name for path in runner.channels.rglob("*") if path.is_file()] == ["report"]
    assert len(list(runner.channels.glob("*-*-*-*-*"))) == 1


@pytest.mark.parametrize(
    "flags", suites.sample_cases([[False], [True, False], [False, True]], every=3)
)
async def test_any_other_conversation_keeps_its_session(runner, clock, flags):
    await runner.start()
    for flag in flags:
        before = await runner.say("show sessionId", **message("one", unprompted=True, one_off=flag))
    await runner.stop()
    clock.advance(retention.RETENTION_S + 1)
    await runner.start()
    await clock.wait_for_timer(retention)  # so the first sweep is over
    assert await runner.say("show sessionId", **message("one")) == before


async def test_only_reading_the_conversations_own_upload_needs_no_approval(runner):
    await runner.start()
    await runner.say("hello", **message("two", "a"))
    (foreign,) = runner.channels.glob("*/corral-attachments/a")
    own = await runner.say("show cwd", **message("one", "a", "b")) + "/corral-attachments"
    assert await runner.say(f"ask read {own}/a", **message("one")) == "allow_once"
    command = {"kind": "read", "locations": [{"path": f"{own}/a"}], "rawInput": {"command": "x"}}
    for steps in (
        f"ask read {foreign}",
        f"ask edit {own}/a",
        f"call {json.dumps(command)}",
        f"sh ln -sf {foreign} {own}/b\nask read {own}/b",
    ):
        question = await runner.run(steps, **message("one"))
        assert question.approval, steps
        await runner.answer(question, "no", **message("one"))
