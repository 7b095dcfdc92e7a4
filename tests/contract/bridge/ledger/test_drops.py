"""`!drop` stops an issue's task, and has its clones deleted only once its chat has their work."""

import asyncio
import hashlib
from unittest.mock import AsyncMock

import pytest

from corral.bridge import ports
from corral.bridge.chat.drop_arguments import DropArguments, parse_command
from corral.bridge.issues.drops import command, work
from corral.bridge.ledger.issue_tasks.issues import Acceptance
from corral.bridge.matrix.client import MatrixRooms
from corral.core.wire.issue_drops import DropReport, decode_query
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.test_issue_tasks import FOREVER, SETTINGS, backlog

__all__ = ["backlog"]
pytestmark = pytest.mark.suite("ci")
quick = pytest.mark.suite("quick")
UPLOADED = ports.Uploaded("mxc://example.org/patch")


class Clones:
    """Plays the runner. Each task's conversation has a clone, whose work is its version."""

    def __init__(self, chat, backlog):
        self.chat = chat
        self.backlog = backlog
        self.version = "v1"
        self.is_whole = True
        self.is_released = False  # as 0.11, which declines the query
        self.deleted = []
        self.upload = AsyncMock(return_value=UPLOADED)
        self.is_online = asyncio.Event()
        self.is_online.set()
        self._send = chat.agent.send
        chat.agent.send = self._receive

    async def _receive(self, sent):
        query = decode_query(sent.text)
        if query is None:
            return await self._send(sent)
        await self.is_online.wait()
        if self.is_released:
            return ports.Task(ports.TaskView("query", "c", ports.TaskState.REJECTED, ""))
        (conversation,) = sent.chat.conversations
        if self.version in query.delete:
            self.deleted.append(conversation)
        if conversation in self.deleted:
            return self._reply(DropReport(versions=()).encode())
        patch = self.version.encode()
        files = (hashlib.sha256(patch).hexdigest(),)
        report = DropReport(versions=(self.version,), is_whole=self.is_whole, files=files)
        artifact = ports.Artifact("patch", "changes.patch", data=patch)
        return self._reply(f"{report.encode()}\nTotal: 1 file.", artifacts=(artifact,))

    def _reply(self, text, **fields):
        return ports.Task(ports.TaskView("query", "c", ports.TaskState.COMPLETED, text, **fields))

    @property
    def uploads(self):
        return [call.args[1] for call in self.upload.call_args_list]

    async def start_task(self, **fields):
        count = len(self.backlog.sent)
        if not count:
            await self.chat.start(**SETTINGS)
        (verdict,) = await self.backlog.accept(8, **fields)
        await self.chat.wait_for(lambda: len(self.backlog.sent) > count, "the task's start")
        return verdict

    async def ask(self, text, sender=ALICE, room=DIRECT):
        event_id = await self.chat.write(text, sender, room)
        return (await self.chat.wait_for_post(event_id, room))["content"]["body"]


@pytest.fixture
def clones(chat, backlog, monkeypatch):
    made = Clones(chat, backlog)
    monkeypatch.setattr(MatrixRooms, "upload", made.upload)
    monkeypatch.setattr(command, "POLL_S", 0.02)
    monkeypatch.setattr(work, "RETRY_S", 0.02)
    backlog.scripts = {8: FOREVER}
    return made


@quick
def test_it_takes_exactly_one_issue():
    assert parse_command("!drop #\uff18.") == DropArguments(8)
    assert parse_command("!drop: 8") == parse_command("!drop#8") == DropArguments(8)
    assert parse_command("!drop shop#8, Anyway") == DropArguments(8, "shop", is_confirmed=True)
    for words in ("", "8 9", "8\n9", "0", "the table", "8 not anyway", "8-9"):
        assert parse_command(f"!drop {words}") is None


@quick
async def test_nothing_is_deleted_that_the_chat_has_not_got_or_was_not_asked_about(clones):
    await clones.start_task()
    clones.upload.return_value = ports.TooLarge("m_too_large")
    assert "its patch could not be posted" in await clones.ask("!drop 8")
    clones.upload.return_value = UPLOADED
    clones.version = "v2"
    clones.is_whole = False
    assert "would be lost" in await clones.ask("!drop 8 anyway")
    assert not clones.deleted
    assert "Issue 8: dropped." in await clones.ask("!drop 8 anyway")
    assert clones.uploads == [b"v1", b"v2"]
    assert len(clones.deleted) == 1


async def test_work_that_changes_after_its_patch_gets_another(chat, clones):
    def change(*_):
        clones.version = "v2"
        return UPLOADED

    await clones.start_task()
    clones.upload.side_effect = change
    assert "Its unpushed work is above" in await clones.ask("!drop 8")
    assert clones.uploads == [b"v1", b"v2"]
    assert len(chat.find_posts("m.file", DIRECT)) == 2


async def test_all_attempts_are_dropped_and_the_next_starts_afresh(backlog, clones):
    backlog.scripts = {}
    await clones.start_task()
    await backlog.settle()
    backlog.scripts = {8: FOREVER}
    await clones.start_task()
    assert "Issue 8: dropped." in await clones.ask("!drop 8")
    assert clones.deleted == [sent.context_id for sent in backlog.sent]
    assert "dropped" in await clones.ask("!issues")
    assert await clones.start_task() is Acceptance.TAKEN
    assert backlog.sent[-1].context_id not in clones.deleted


async def test_only_those_who_may_stop_a_task_may_drop_it(chat, clones, monkeypatch):
    await clones.start_task(room_id=ROOM)
    assert "Only its owner or a room's admin" in await clones.ask("!drop 8", BOB, ROOM)
    assert "It has no task here" in await clones.ask("!drop 8", ALICE, DIRECT)
    assert "Write one issue's number" in await clones.ask("!drop 8 9", ALICE, ROOM)
    assert await chat.ledger.fetchval("SELECT state FROM bridge_issues") == "running"
    monkeypatch.setattr(MatrixRooms, "power_level", AsyncMock(return_value=100))
    assert "Issue 8: dropped." in await clones.ask("!drop 8", BOB, ROOM)


async def test_the_same_number_in_two_projects_gets_a_question(backlog, clones):
    await clones.start_task()
    await clones.start_task(project="shop", repository="r2")
    assert "`!drop app#8` or `!drop shop#8`" in await clones.ask("!drop 8")
    await clones.ask("!drop shop#8")
    assert clones.deleted == [backlog.sent[1].context_id]


async def test_a_runner_of_release_0_11_keeps_the_clone(clones):
    await clones.start_task()
    clones.is_released = True
    assert "cannot delete clones" in await clones.ask("!drop 8")
    assert await clones.start_task() is Acceptance.CONTINUED


async def test_it_waits_for_an_offline_agent_until_it_is_stopped(chat, clones, monkeypatch):
    monkeypatch.setattr(command, "ANNOUNCE_AFTER_S", 0.05)
    await clones.start_task()
    clones.is_online.clear()
    await chat.write("!drop 8", room=DIRECT)
    await chat.wait_for_post("I keep trying", DIRECT)
    await chat.wait_for_row("SELECT state = 'ended' FROM bridge_issues")
    await chat.start(**SETTINGS)
    assert "Being dropped: issue 8." in await clones.ask("!status")
    assert await clones.start_task() is Acceptance.TAKEN
    assert "Stopped your `!drop`." in await clones.ask("!stop all")
    await chat.wait_for_post("was stopped before it had finished", DIRECT)
    clones.is_online.set()
    assert "Being dropped" not in await clones.ask("!status")
    assert not clones.deleted
