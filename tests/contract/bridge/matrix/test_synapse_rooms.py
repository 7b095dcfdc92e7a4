"""The Matrix client against a real Synapse: idempotent sends and classification of errors."""

from dataclasses import replace
from pathlib import Path

import pytest

from corral.bridge.appservice.registration import build_document
from corral.bridge.ids import Stage, matrix_txn
from corral.bridge.matrix.client import DEVICE_ID, MatrixRooms, Pinged
from corral.bridge.matrix.messages import RoomContents
from corral.bridge.ports import (
    Artifact,
    AuthFailed,
    Forbidden,
    Found,
    Joined,
    Limited,
    Pins,
    Place,
    Sent,
    TooLarge,
    Unreachable,
    Uploaded,
)
from corral.local.servers import wait
from corral.local.servers.matrix_client import Event, Person
from corral.local.servers.synapse import Options, Synapse
from tests.harness.bridge.homeserver import (
    OPEN_REGISTRATION,
    Endpoint,
    client_options,
    held_back,
    registration,
)

TIMEOUT_S = 60.0
LONGEST_PAUSE_MS = 512_000
MESSAGE = "m.room.message"
CONTENTS = RoomContents()


async def bodies(person: Person, room_id: str) -> list[str]:
    return [
        one["content"]["body"] for one in await person.history(room_id) if "body" in one["content"]
    ]


def notice(text: str) -> dict[str, object]:
    return {"msgtype": "m.notice", "body": text}


async def test_one_id_makes_one_event_also_after_the_homeserver_restarted(
    rooms: MatrixRooms, room_id: str, alice: Person, homeserver: Synapse
) -> None:
    first = await rooms.send("scout", room_id, "txn", MESSAGE, notice("once"))
    assert isinstance(first, Sent)
    assert await rooms.send("scout", room_id, "txn", MESSAGE, notice("once")) == first
    homeserver.kill()
    homeserver.start()
    assert await rooms.send("scout", room_id, "txn", MESSAGE, notice("once")) == first
    assert await bodies(alice, room_id) == ["once"]


async def test_two_ghosts_never_share_an_id(
    rooms: MatrixRooms, room_id: str, alice: Person
) -> None:
    await alice.invite(room_id, rooms.user_id("clerk"))
    sent = [
        await rooms.send(
            ghost, room_id, matrix_txn(Stage.PRIMARY, 0, "job", ghost), MESSAGE, notice(ghost)
        )
        for ghost in ("scout", "clerk")
    ]
    assert all(isinstance(one, Sent) for one in sent)
    assert await bodies(alice, room_id) == ["scout", "clerk"]
    # What the ids are for: one id for both would lose the second message here.
    await rooms.send("scout", room_id, "same", MESSAGE, notice("one"))
    await rooms.send("clerk", room_id, "same", MESSAGE, notice("two"))
    assert await bodies(alice, room_id) == ["scout", "clerk", "one"]


async def test_an_earlier_event_of_ours_is_found_by_its_id(
    rooms: MatrixRooms, room_id: str, alice: Person, homeserver: Synapse, endpoint: Endpoint
) -> None:
    sent = await rooms.send("scout", room_id, "job-1", MESSAGE, notice("x"))
    assert isinstance(sent, Sent)
    for number in range(7):
        await alice.say(room_id, str(number))
    await alice.send(room_id, notice("an imitation") | {"corral.id": "job-2"})
    options = client_options(homeserver, endpoint.port, find_page_events=3)
    async with MatrixRooms(options) as few:
        assert await few.find("scout", room_id, "job-1") == Found(sent.event_id)
        assert await few.find("scout", room_id, "job-2") == Found(None)


async def test_a_ghost_that_is_not_in_the_room_joins_and_speaks(
    rooms: MatrixRooms, alice: Person
) -> None:
    invited = await alice.create_room(invite=[rooms.user_id("scout")])
    assert isinstance(await rooms.send("scout", invited, "1", MESSAGE, notice("here")), Sent)
    closed = await alice.create_room()
    refused = await rooms.send("scout", closed, "1", MESSAGE, notice("here"))
    assert refused == Forbidden("m_forbidden")
    assert await rooms.join("scout", "!nowhere:corral.test") in (
        Forbidden("m_unknown"), Forbidden("m_not_found"), Forbidden("m_forbidden")
    )  # fmt: skip


async def test_an_oversized_event_is_too_large(rooms: MatrixRooms, room_id: str) -> None:
    assert await rooms.send("scout", room_id, "1", MESSAGE, notice("x" * 70_000)) == TooLarge()


@pytest.mark.parametrize("character", ["x", "é", "\U0001f43a", "\x01", '"', "\0", "\ud800"])
async def test_a_long_answer_is_split_into_events_that_fit(
    rooms: MatrixRooms, room_id: str, alice: Person, character: str
) -> None:
    asked = await alice.say(room_id, "look")
    text = character * 60_000
    place = Place(room_id, asked)
    parts = CONTENTS.answer(place, text, failed=False, our_id="a")
    edits = CONTENTS.edit(place, asked, text, failed=False, our_id="e")
    for number, content in enumerate([*parts, *edits]):
        sent = await rooms.send("scout", room_id, str(number), MESSAGE, content)
        assert isinstance(sent, Sent)


async def test_a_429_carries_its_delay(tmp_path: Path, synapse_python: Path) -> None:
    slow = {"rc_message": {"per_second": 0.1, "burst_count": 1}}
    limited = build_document(registration(1)) | {"rate_limited": True}
    options = Options(registrations=[limited], settings=slow, overrides=OPEN_REGISTRATION)
    with Synapse(tmp_path / "slow", options, synapse_python) as server:
        async with (
            Person(server.url, "alice") as alice,
            MatrixRooms(client_options(server, 1)) as rooms,
        ):
            await alice.register()
            room_id = await alice.create_room(invite=[rooms.user_id("scout")])
            assert await rooms.join("scout", room_id) == Joined()
            answers = [
                await rooms.send("scout", room_id, str(number), MESSAGE, notice("x"))
                for number in range(4)
            ]
    refused = [answer for answer in answers if isinstance(answer, Limited)]
    assert refused
    assert all(0 < one.retry_after_ms <= 10_000 for one in refused)


async def test_files_are_uploaded_and_shown(
    rooms: MatrixRooms, room_id: str, alice: Person
) -> None:
    asked = await alice.say(room_id, "look")
    for data in (b"\x89PNG", b""):
        uploaded = await rooms.upload("scout", data, "image/png", "a b.png")
        assert isinstance(uploaded, Uploaded)
        assert uploaded.uri.startswith("mxc://corral.test/")
        artifact = Artifact("a1", "a b.png", data=data, media_type="image/png")
        content = CONTENTS.artifact(Place(room_id, asked), artifact, uploaded.uri, our_id="x")
        sent = await rooms.send("scout", room_id, uploaded.uri[-20:], MESSAGE, content)
        assert isinstance(sent, Sent)


async def test_pins_are_read_and_set_and_may_be_forbidden(
    rooms: MatrixRooms, room_id: str, alice: Person
) -> None:
    assert await rooms.pins("scout", room_id) == Pins(())
    assert await rooms.set_pins("scout", room_id, ["$x"]) == Forbidden("m_forbidden")
    levels = await alice.state(room_id, "m.room.power_levels")
    levels["users"] = {**levels.get("users", {}), rooms.user_id("scout"): 50}
    await alice.call("PUT", f"/rooms/{room_id}/state/m.room.power_levels/", levels)
    assert isinstance(await rooms.set_pins("scout", room_id, ["$x", "$y"]), Sent)
    assert await rooms.pins("scout", room_id) == Pins(("$x", "$y"))
    assert await rooms.power_level(room_id, rooms.user_id("scout")) == 50
    assert await rooms.power_level(room_id, "@nobody:corral.test") == 0
    assert await rooms.power_level("!nowhere:corral.test", "@nobody:corral.test") is None


async def test_a_wrong_token_and_a_dead_homeserver_are_told_apart(
    homeserver: Synapse, endpoint: Endpoint, room_id: str
) -> None:
    options = client_options(homeserver, endpoint.port)
    async with MatrixRooms(replace(options, as_token="x" * 20)) as rooms:
        answer = await rooms.send("scout", room_id, "1", MESSAGE, notice("x"))
        assert answer == AuthFailed("m_unknown_token")
        assert await rooms.ping("t") == AuthFailed("m_unknown_token")
    homeserver.stop()
    async with MatrixRooms(options) as rooms:
        assert await rooms.send("scout", room_id, "1", MESSAGE, notice("x")) == Unreachable(
            "no_answer"
        )


async def test_each_ghost_has_one_device_whatever_the_number_of_starts(
    rooms: MatrixRooms, homeserver: Synapse, endpoint: Endpoint, room_id: str
) -> None:
    assert isinstance(await rooms.send("scout", room_id, "1", MESSAGE, notice("x")), Sent)
    async with MatrixRooms(client_options(homeserver, endpoint.port)) as again:
        assert await again.prepare("scout") is None
    async with Person(homeserver.url, "ghost", token=registration(1).as_token) as ghost:
        query = {"user_id": rooms.user_id("scout")}
        devices = (await ghost.call("GET", "/devices", query=query))["devices"]
    assert [device["device_id"] for device in devices] == [DEVICE_ID]


async def test_pending_invitations_are_listed(
    rooms: MatrixRooms, alice: Person, homeserver: Synapse
) -> None:
    async def known() -> bool:
        found = await rooms.invitations("scout")
        assert isinstance(found, list)
        return (room_id, alice.user_id) in found

    room_id = await alice.create_room(invite=[rooms.user_id("scout")])
    assert await known()
    assert await rooms.join("scout", room_id) == Joined()
    assert not await known()


async def test_a_ping_flushes_what_a_homeserver_holds_back(
    tmp_path: Path, synapse_python: Path
) -> None:
    """The pause is Synapse's longest from the start: nothing but the ping can end it in time."""
    endpoint = Endpoint()  # not the fixture, to which the shared homeserver delivers
    options = Options(
        registrations=[build_document(registration(endpoint.port))],
        overrides=OPEN_REGISTRATION,
        retry_first_ms=LONGEST_PAUSE_MS,
        retry_max_ms=LONGEST_PAUSE_MS,
    )
    with Synapse(tmp_path / "slow", options, synapse_python) as server:
        async with (
            Person(server.url, "alice") as alice,
            MatrixRooms(client_options(server, endpoint.port)) as rooms,
        ):
            await alice.register()
            room_id = await alice.create_room(invite=[rooms.user_id("scout")])
            assert await rooms.join("scout", room_id) == Joined()
            said_id = await alice.say(room_id, "look", mention=[rooms.user_id("scout")])
            log = server.log_file

            def backed_off() -> bool:
                return "Starting recoverer" in log.read_text()

            await wait.until_true(backed_off, TIMEOUT_S, "the homeserver to back off")
            await held_back(server, said_id)
            assert isinstance(await rooms.ping("before"), Unreachable | Forbidden)
            async with endpoint.serving():
                assert isinstance(await rooms.ping("at-start"), Pinged)

                await wait.until_true(lambda: endpoint.admission.mentions, TIMEOUT_S, "the backlog")
    assert [mention.event_id for mention in endpoint.admission.mentions] == [said_id]


async def test_edits_and_threads_are_bundled(
    rooms: MatrixRooms, room_id: str, alice: Person
) -> None:
    asked = await alice.say(room_id, "look", mention=[rooms.user_id("scout")])
    place = Place(room_id, asked)
    placeholder = await rooms.send(
        "scout", room_id, "p", MESSAGE, CONTENTS.placeholder(place, our_id="p")
    )
    assert isinstance(placeholder, Sent)
    inside = Place(room_id, placeholder.event_id, placeholder.event_id)
    for number, (text, kind) in enumerate([("half", "progress"), ("which?", "question")]):
        content = CONTENTS.threaded(inside, text, kind=kind, our_id=f"t{number}")
        assert isinstance(await rooms.send("scout", room_id, f"t{number}", MESSAGE, content), Sent)
    [edit] = CONTENTS.edit(place, placeholder.event_id, "done", failed=False, our_id="e")
    assert isinstance(await rooms.send("scout", room_id, "e", MESSAGE, edit), Sent)

    def edited(event: Event) -> bool:
        return bool(event["content"].get("m.new_content", {}).get("body") == "done")

    await alice.until(room_id, edited, "the edit")
    path = f"/rooms/{room_id}/event/{placeholder.event_id}"
    shown = await alice.call("GET", path)
    bundled = shown["unsigned"]["m.relations"]
    assert bundled["m.replace"]["content"]["m.new_content"]["body"] == "done"
    assert bundled["m.thread"]["count"] == 2
    assert shown["content"]["m.relates_to"] == {"m.in_reply_to": {"event_id": asked}}
