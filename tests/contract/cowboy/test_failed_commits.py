"""When a commit fails, the daemon acknowledges nothing: to Redis, its runner or a command."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, Mock, patch

import pytest

from corral.core.control_socket import RemoteError, ask
from corral.cowboy.daemon import service
from corral.cowboy.domain import Ack, State
from corral.cowboy.engine import engine
from corral.runner.protocol import late
from corral.runner.protocol.messages import Finished, Late, Prepared, RunPhase, RunResult, RunState
from tests.contract.kit import AGENT, CAT, TIMEOUT_S, House
from tests.harness.failing_commits import fail_sqlite_commits

pytestmark = pytest.mark.suite("quick")

SOURCE = "a2a"
LIVE_SESSION = {"kind": "tamq", "repo": "shop", "socket": "/nonexistent"}
RESULT = RunResult("completed", b"done", "", went=True)


class Cowboy:
    """A daemon with one source. The test plays its runner."""

    def __init__(self, house, daemon):
        self.house = house
        self.runner = daemon.runner
        self.engine = daemon.engines[SOURCE]
        self._daemon = daemon

    async def wait_until_idle(self):
        await self.house.until(lambda: self.engine.drained, "the source to start")
        await self.house.until_async(self._is_settled, "Redis' responses")

    async def _is_settled(self):
        """Whether Redis' response to every reply and acknowledgement is committed."""
        unsettled = []

        def collect_unsettled():
            for turn in self.engine.machine.turns.open.values():
                awaits_ack = turn.ack_attempts > 0 and turn.ack is not Ack.ACKED
                if awaits_ack or turn.state is State.REPLYING:
                    unsettled.append(turn)

        await self.engine.run_command(collect_unsettled)
        return not unsettled

    @asynccontextmanager
    async def fail_commit(self, table="turns"):
        """The daemon keeps the failed tick's in-memory state until the block ends."""
        await self.wait_until_idle()
        may_reload = asyncio.Event()
        load_ledger = self.engine._load_ledger

        async def reload():
            await may_reload.wait()
            await load_ledger()

        with patch.object(self.engine, "_load_ledger", reload):
            async with fail_sqlite_commits(self._daemon.writer, table):
                yield lambda: self.house.until(lambda: not self.engine.verified, "the failure")
        may_reload.set()
        await self.wait_until_idle()

    async def dispatch_turn(self):
        self.runner.prepare.reset_mock()
        await self.house.send(SOURCE, "hello")
        await self.house.until(lambda: self.runner.prepare.called, "the dispatch")
        return self.runner.prepare.call_args.args[0].turn

    async def start_turn(self):
        turn = await self.dispatch_turn()
        self.engine.on_runner_event(Prepared(turn, 1, None))
        return turn

    async def report_after_failure(self, event, acknowledge):
        acknowledge.reset_mock()
        async with self.fail_commit() as wait_for_failure:
            self.engine.on_runner_event(event)
            await wait_for_failure()
        acknowledge.assert_not_called()
        self.engine.on_runner_event(event)
        await self.wait_until_idle()
        acknowledge.assert_called_with(event.turn, 1)

    async def request(self, socket, **fields):
        path = self.house.topology.runtime_dir / AGENT / socket
        return await asyncio.to_thread(ask, path, fields, TIMEOUT_S)

    async def request_after_failure(self, socket, table="turns", **fields):
        async with self.fail_commit(table):
            for reason in ("FOREIGN KEY", "not ready"):  # the second must not pass for a duplicate
                with pytest.raises(RemoteError, match=reason):
                    await self.request(socket, **fields)
        return await self.request(socket, **fields)

    async def read_outbox(self):
        await self.house.until_status(SOURCE, open=0)
        return [entry.content for entry in await self.house.outbox(SOURCE)]


@asynccontextmanager
async def run_cowboy(backend, **settings):
    runner = Mock(run=AsyncMock(), connected=True, runner_id="stub")
    changes = {SOURCE: {"runner": dict(CAT), "late_output": True, **settings}}
    with (
        patch.object(service, "RunnerClient", return_value=runner),
        patch.object(engine, "STORAGE_RETRY_INITIAL_S", 0.001),
    ):
        async with (
            House(backend, only=[SOURCE], changes=changes) as house,
            house.inside() as daemon,
        ):
            daemon.engines[SOURCE].on_runner_connected()
            yield Cowboy(house, daemon)


@pytest.mark.parametrize("ack", ["dispatch", "reply"])
async def test_an_entry_stays_pending_and_gets_no_reply(one_backend, ack):
    async with run_cowboy(one_backend, runner={"kind": "echo"}, ack=ack) as cowboy:
        async with cowboy.fail_commit() as wait_for_failure:
            await cowboy.house.send(SOURCE, "hello")
            await wait_for_failure()
            assert await cowboy.house.pending(SOURCE) == 1
            assert not await cowboy.house.outbox(SOURCE)
        assert await cowboy.read_outbox() == [b"hello"]
        assert not await cowboy.house.pending(SOURCE)


async def test_the_runner_starts_nothing_and_keeps_its_result_and_late_output(one_backend):
    async with run_cowboy(one_backend) as cowboy:
        turn = await cowboy.dispatch_turn()
        await cowboy.report_after_failure(Prepared(turn, 1, None), cowboy.runner.go)
        await cowboy.report_after_failure(Finished(turn, 1, RESULT), cowboy.runner.forget)
        output = Late(late.turn_id(AGENT, SOURCE, 1, 1), RESULT, turn, 1, None, None, None)
        await cowboy.report_after_failure(output, cowboy.runner.forget)
        assert await cowboy.read_outbox() == [b"done", b"done"]


async def test_no_reply_or_post_is_confirmed(one_backend):
    async with run_cowboy(one_backend, runner=LIVE_SESSION) as cowboy:
        fields = {"turn_id": await cowboy.start_turn(), "body": "aGk=", "key": "a"}
        for op in ("reply", "post"):
            response = await cowboy.request_after_failure("reply.sock", op=op, **fields)
            assert not response["repeated"]
            assert (await cowboy.request("reply.sock", op=op, **fields))["repeated"]
        assert await cowboy.read_outbox() == [b"hi", b"hi"]


async def test_no_operator_command_is_confirmed(one_backend):
    async with run_cowboy(one_backend, on_interrupt="hold") as cowboy:
        for op, key in {
            "abandon": "abandoned",
            "cancel": "cancelled",
            "release": "released",
        }.items():
            turn = await cowboy.start_turn()
            cowboy.engine.on_runner_event(RunState(turn, 1, RunPhase.UNKNOWN, None))
            response = await cowboy.request_after_failure("control.sock", op=op, turn_id=turn)
            assert response[key]
        note = {"op": "resubmitted", "turn_id": turn, "as": "1-1", "note": "again"}
        await cowboy.request_after_failure("control.sock", "notes", **note)
        assert (await cowboy.house.events(SOURCE)).count("resubmitted") == 1
