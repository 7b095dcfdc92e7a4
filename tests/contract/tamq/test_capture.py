"""Capture files: content, rotation, and the lines that a replay selects."""

import io
import json
import tracemalloc
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from corral.core.ids import hex_id
from corral.local.servers.wait import until_true
from corral.tamq.cli.replay import LINE_MAX_BYTES, _parse, read_lines, replay
from corral.tamq.daemon.capture import Capture
from corral.tamq.errors import (
    AmbiguousEndpointError,
    InvalidRequestError,
    InvalidStateError,
    UnavailableTamqError,
)
from corral.tamq.storage.messages import Peer

PEER = Peer(1000, 42)
SEND: dict[str, Any] = {
    "op": "send", "sender_repo": "local", "target_repo": "shop", "body": "secret words",
    "metadata": {"a": "secret"},
}  # fmt: skip


def request_of(line: bytes) -> dict[str, object] | None:
    """Return a line's `send` request, or None if it has no message. `InvalidRequestError`."""
    message = _parse(line)
    return None if message is None else message.request()


def lines(folder: Path) -> list[dict[str, Any]]:
    return [
        json.loads(splitline) for splitline in (folder / "capture.jsonl").read_text().splitlines()
    ]


def taken(capture: Capture, count: int) -> bool:
    return capture.written >= count


async def answer(fields: dict[str, Any], peer: Peer) -> dict[str, object]:
    del peer
    return {"message_id": "1-" + "0" * 32, "body": fields["body"], "messages": [dict(SEND)]}


async def refuse(fields: dict[str, Any], peer: Peer) -> dict[str, object]:
    raise InvalidStateError("no")


@pytest.mark.suite("quick")
@pytest.mark.parametrize("bodies", [False, True])
async def test_bodies_are_captured_only_on_request(tmp_path: Path, bodies: bool) -> None:
    folder = tmp_path / "capture"
    async with Capture(folder, bodies=bodies, file_max_bytes=100_000, files=3) as capture:
        await capture.around(answer, dict(SEND), PEER)
        with pytest.raises(InvalidStateError):
            await capture.around(refuse, dict(SEND), PEER)
        capture.note({"kind": "attempt", "message_id": "m", "outcome": "injected"})
    first, second, third = lines(folder)
    assert (first["uid"], first["pid"], first["answer"]["ok"]) == (1000, 42, True)
    assert second["answer"]["error"]["code"] == "invalid_state"
    assert (third["kind"], third["outcome"]) == ("attempt", "injected")
    assert ("secret" in (folder / "capture.jsonl").read_text()) is bodies
    assert (folder / "capture.jsonl").stat().st_mode & 0o777 == 0o600


async def test_files_rotate_at_their_size_and_the_oldest_goes(tmp_path: Path) -> None:
    async with Capture(tmp_path, bodies=False, file_max_bytes=300, files=3) as capture:
        for number in range(40):
            capture.note({"kind": "attempt", "number": number})
            await until_true(partial(taken, capture, number + 1), 30, "the line to be written")
    names = sorted(path.name for path in tmp_path.iterdir())
    assert names == ["capture.jsonl", "capture.jsonl.1", "capture.jsonl.2"]
    assert all(path.stat().st_size <= 300 for path in tmp_path.iterdir())
    newest = [
        json.loads(splitline)["number"]
        for splitline in (tmp_path / names[0]).read_text().splitlines()
    ]
    before = [
        json.loads(splitline)["number"]
        for splitline in (tmp_path / names[1]).read_text().splitlines()
    ]
    assert newest[-1] == 39
    assert before[-1] == newest[0] - 1


async def test_a_record_cut_by_a_kill_does_not_damage_the_next(tmp_path):
    (tmp_path / "capture.jsonl").write_text('{"kind":"exchange","requ')
    async with Capture(tmp_path, bodies=True, file_max_bytes=100_000, files=3) as capture:
        await capture.around(answer, dict(SEND), PEER)
    _, whole = (tmp_path / "capture.jsonl").read_bytes().splitlines()
    assert request_of(whole)["body"] == SEND["body"]


async def test_a_failed_write_is_counted_and_does_not_block(tmp_path: Path) -> None:
    blocked = tmp_path / "file"
    blocked.touch()
    async with Capture(blocked / "in", bodies=False, file_max_bytes=300, files=3) as capture:
        assert (await capture.around(answer, dict(SEND), PEER))["body"] == "secret words"
    assert capture.dropped == 1


async def test_without_a_folder_nothing_is_written(tmp_path: Path) -> None:
    async with Capture(None, bodies=True, file_max_bytes=300, files=3) as capture:
        capture.note({"kind": "attempt"})
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("bodies", [False, True])
@pytest.mark.parametrize(
    "odd", [{"body": "\ud800"}, {"\udfff": 1}, {"x": float("inf")}, {"messages": [1, None]}]
)
async def test_capture_never_changes_a_response(tmp_path, bodies, odd):
    async with Capture(tmp_path, bodies=bodies, file_max_bytes=100_000, files=1) as capture:
        assert await capture.around(answer, SEND | odd, PEER) == await answer(SEND | odd, PEER)
        with pytest.raises(InvalidStateError):
            await capture.around(refuse, SEND | odd, PEER)
    assert (len(lines(tmp_path)), capture.dropped) == ((0, 2) if "x" in odd else (2, 0))


# ---- replay ----


def exchange(**changes: Any) -> bytes:
    entry = {
        "kind": "exchange", "request": SEND, "answer": {"ok": True, "message_id": "7-abc"},
    } | changes  # fmt: skip
    return json.dumps(entry).encode() + b"\n"


def test_the_key_is_the_original_id_or_a_digest() -> None:
    from_capture = request_of(exchange())
    assert from_capture is not None
    assert (from_capture["client_id"], from_capture["idempotency_key"]) == ("tamq-replay", "7-abc")
    assert "endpoint_id" not in from_capture
    plain = {name: SEND[name] for name in ("sender_repo", "target_repo", "body")}
    one, two = (request_of(json.dumps(order).encode())
                for order in (plain, dict(reversed(plain.items()))))  # fmt: skip
    assert one is not None
    assert two is not None
    assert one["idempotency_key"] == two["idempotency_key"]
    other = request_of(json.dumps({**plain, "body": "other"}).encode())
    assert other is not None
    assert other["idempotency_key"] != one["idempotency_key"]


@pytest.mark.parametrize(
    "line",
    [
        b"\n",
        b'{"kind": "attempt", "message_id": "x"}',
        exchange(request={"op": "ack"}),
        exchange(answer={"ok": False, "error": {}}),
    ],
)
def test_records_without_an_accepted_send_are_skipped(line: bytes) -> None:
    assert request_of(line) is None


@pytest.mark.parametrize(
    "line", [b"x", b"[]", b'{"target_repo": "shop"}', exchange(request={"op": "send"}),
             b'{"kind": "attempt", "text": "hi"}', b'{"body": "\\ud800"}', b"[" * 50_000]
)  # fmt: skip
def test_garbage_is_refused_by_its_line(line: bytes) -> None:
    with pytest.raises(InvalidRequestError):
        request_of(line)
    report = replay([line], lambda fields: {"deduplicated": False})
    assert list(report.refused) == [1]


def test_a_service_that_is_gone_ends_the_replay_and_a_session_that_is_not() -> None:
    def gone(_: object) -> dict[str, Any]:
        raise UnavailableTamqError("no TAMQ listens")

    with pytest.raises(UnavailableTamqError, match="line 1: no TAMQ listens"):
        replay([exchange(), exchange()], gone)

    def nobody(_: object) -> dict[str, Any]:
        raise UnavailableTamqError("no live endpoint", ids={"target_repo": "shop"})

    report = replay([exchange(), exchange()], nobody)
    assert list(report.refused) == [1, 2]


class Queue(dict):
    """Requests by idempotency key."""

    def ask(self, request):
        return {"deduplicated": self.setdefault(request["idempotency_key"], request) is not request}


def test_the_digest_of_a_plain_line_is_stable():
    line = '{"body":"k","sender_repo":"local","target_repo":"shop"}'
    assert request_of(line.encode())["idempotency_key"] == hex_id("corral.tamq.replay", line)


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("encoding", "end"),
    [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-32", "\n"), ("utf-8", "\r")],
)
def test_written_lines_are_neither_merged_nor_skipped(encoding, end):
    extras = [
        {}, {}, {"kind": "wake"}, {"kind": "attempt"}, {"message_id": 1}, {"message_id": 2},
        {"idempotency_key": "a"}, {"idempotency_key": "b"}, {"id": 1}, {"endpoint_id": "e"},
    ]  # fmt: skip
    text = end.join([*(json.dumps(SEND | extra) for extra in extras), '{"kind": "wake"}'])
    queue = Queue()
    first, again = (replay(read_lines(io.BytesIO(text.encode(encoding))), queue.ask) for _ in "12")
    assert first.sent == again.deduplicated == list(range(1, 11))
    assert list(first.refused) == [11]
    assert [one.get("endpoint_id") for one in queue.values()] == [None] * 9 + ["e"]


def test_a_captured_endpoint_chooses_among_several_sessions():
    queue = Queue()

    def several(request):
        if "endpoint_id" not in request:
            raise AmbiguousEndpointError("several")
        return queue.ask(request)

    report = replay([exchange(), exchange(request=SEND | {"endpoint_id": "e"})], several)
    assert (list(report.refused), queue["7-abc"]["endpoint_id"]) == ([1], "e")


def test_a_huge_line_is_refused_without_being_held_in_memory(tmp_path):
    line = json.dumps(SEND).encode()
    with (tmp_path / "file").open("w+b") as file:
        file.seek(50_000_000)
        file.write(b"\n" + line.ljust(LINE_MAX_BYTES) + b"\n" + line.ljust(LINE_MAX_BYTES))
        file.seek(0)
        tracemalloc.start()
        report = replay(read_lines(file), Queue().ask)
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert (list(report.refused), report.sent) == ([1, 2], [3])
    assert str(LINE_MAX_BYTES) in report.refused[1]["message"]
    assert peak < 5_000_000
