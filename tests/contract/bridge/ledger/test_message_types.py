"""A person's message gets a reply or a notice, whatever its `msgtype`."""

import asyncio

import pytest

from corral.bridge.encryption import attachments
from corral.bridge.intake.parsing.quotes import ONLY_FALLBACK
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT, edit
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.contract.bridge.ledger.test_device_trust import Phone, start
from tests.unit.bridge.sample_events import reply

pytestmark = pytest.mark.suite("ci")
GALLERY = "dm.filament.gallery"
UNKNOWN = "org.example.card"
PICTURES = {"cat": b"a cat", "dog": b"a dog"}


def make_gallery(chat, msgtype=GALLERY):
    chat.server.media |= PICTURES
    info = {"mimetype": "image/png", "size": 5}
    items = [
        {"itemtype": "m.image", "body": f"{name}.png", "url": f"mxc://example.org/{name}"}
        for name in PICTURES
    ]
    return {"msgtype": msgtype, "itemtypes": [item | {"info": info} for item in items]}


def assert_got_pictures(chat):
    files = [(file.name, file.media_type, file.data) for file in chat.agent.sends[-1].files]
    assert files == [("cat.png", "image/png", b"a cat"), ("dog.png", "image/png", b"a dog")]


@pytest.mark.suite("quick")
async def test_a_gallery_and_an_unknown_type_reach_the_agent_and_noise_does_not(chat):
    await chat.start()
    for msgtype in ("m.notice", "m.server_notice", "m.key.verification.request"):
        assert await chat.ask("reply noise", room=DIRECT, msgtype=msgtype) is None
    assert await chat.ask("reply which?", room=DIRECT, **make_gallery(chat)) == "answered"
    assert_got_pictures(chat)
    assert await chat.ask("reply card", room=DIRECT, msgtype=UNKNOWN) == "answered"
    assert chat.prompts == ["reply which?", f"reply card\n\n{ONLY_FALLBACK}"]


@pytest.mark.parametrize("msgtype", [GALLERY, "m.gallery"])
async def test_in_a_group_a_gallery_needs_a_mention_or_a_reply(chat, msgtype):
    await chat.start()
    gallery = make_gallery(chat, msgtype)
    bobs = await chat.write("holiday", BOB, **gallery)
    assert await chat.ask("@scout reply typed", **gallery) == "answered"
    assert_got_pictures(chat)
    await chat.ask("", mention=[SCOUT], **gallery)
    assert_got_pictures(chat)
    await chat.ask("@scout reply quoted", **reply(bobs))
    assert_got_pictures(chat)
    assert chat.prompts[:2] == ["reply typed", "cat.png, dog.png"]
    assert len(chat.prompts) == 3


async def test_an_encrypted_gallery_is_decrypted_item_by_item(chat):
    alice = Phone(chat, ALICE)
    await start(chat)
    gallery = make_gallery(chat)
    for name, item in zip(PICTURES, gallery["itemtypes"], strict=True):
        chat.server.media[name], file = await asyncio.to_thread(attachments.encrypt, PICTURES[name])
        item["file"] = file | {"url": item.pop("url")}
    assert await alice.ask("@scout reply which?", **gallery) == "answered"
    assert_got_pictures(chat)
    assert await alice.ask("@scout reply card", msgtype=UNKNOWN) == "answered"


async def test_a_retry_has_the_gallery_with_its_edited_caption(chat):
    await chat.start()
    gallery = make_gallery(chat)
    request = await chat.write("lost which?", room=DIRECT, **gallery)
    await chat.outcome(request)
    change = edit(request, "reply which one?")
    change["m.new_content"] |= gallery
    await chat.write("*", room=DIRECT, **change)
    assert await chat.ask("!retry", room=DIRECT) == "answered"
    assert chat.prompts == ["lost which?", "reply which one?"]
    assert_got_pictures(chat)


@pytest.mark.parametrize("item", [None, {"itemtype": "m.image"}])
async def test_a_gallery_does_not_run_without_one_of_its_items(chat, item):
    await chat.start()
    gallery = make_gallery(chat)
    gallery["itemtypes"].append(item)
    assert await chat.ask("reply x", room=DIRECT, **gallery) == "attachment_unavailable"


async def test_a_message_with_nothing_to_read_gets_a_notice(chat):
    await chat.start()
    for msgtype in (UNKNOWN, GALLERY):
        for content in ({}, {"body": " "}, {"body": 7, "itemtypes": 7, **reply("$e0")}):
            event = chat.server.add(DIRECT, ALICE, "m.room.message", {"msgtype": msgtype} | content)
            notice = await chat.wait_for_post(f"'{await chat.deliver(event)}'", DIRECT)
            assert "cannot read this kind of message" in notice["content"]["body"]
    assert chat.prompts == []


async def test_an_unknown_type_keeps_its_file_and_approves_nothing(chat):
    await chat.start()
    chat.server.media |= PICTURES
    await chat.ask("reply x", room=DIRECT, msgtype=UNKNOWN, url="mxc://example.org/cat")
    assert [file.data for file in chat.agent.sends[0].files] == [b"a cat"]
    await chat.write("ask x", room=DIRECT)
    await chat.wait_for_question()
    await chat.write("yes", room=DIRECT, msgtype=UNKNOWN)
    await chat.wait_for_post("approve", DIRECT)
    assert chat.prompts[1:] == ["ask x"]
