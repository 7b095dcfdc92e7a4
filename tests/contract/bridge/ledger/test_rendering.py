"""No reply holds up another room, and one that is too costly to format arrives whole."""

import threading

import pytest

from corral.bridge.matrix import markdown
from corral.bridge.matrix.messages import RoomContents
from corral.bridge.ports import Place
from corral.local.servers.wait import until_true

pytestmark = pytest.mark.suite("ci")

COSTLY = {
    "asterisks": "*" * 11_000 + "a" + "*" * 11_000,
    "emphasis": "*a " * 2_000 + "a* " * 2_000,
    "missing cells": "|a" * 500 + "\n" + "|-" * 500 + "\n" + "a\n" * 500,
    "open formulas": "\\[\n" * 2_000,
    "after an ordinary part": "**a** word\n\n" * 2_500 + "*" * 99 + "a" + "*" * 99,
    "too many parts": "```\n" + ("&" * 99 + "\n") * 2_000,
}


@pytest.mark.parametrize("shape", COSTLY)
def test_a_costly_reply_is_whole_and_plain(shape):
    text = f"# Title\n\n{COSTLY[shape]}"
    parts = RoomContents().answer(Place("!r", "$asked"), text, failed=False, our_id="i")
    assert not any("formatted_body" in part for part in parts)
    assert " ".join(part["body"] for part in parts).split() == text.split()


async def test_the_event_loop_runs_while_a_long_reply_is_rendered(chat, monkeypatch):
    started = threading.Event()
    released = threading.Event()
    render = markdown.render_html

    def render_slowly(text, budget):
        if "long" in text:
            started.set()
            assert threading.current_thread() is not threading.main_thread()
            released.wait(60)
        return render(text, budget)

    monkeypatch.setattr(markdown, "render_html", render_slowly)
    await chat.start()
    await chat.write("@scout reply " + "**long** " * 100)
    try:
        await until_true(started.is_set, 60, "the rendering")
        await chat.write("!schedules")
        await chat.wait_for_post("no schedules")
    finally:
        released.set()
    assert "<strong>" in (await chat.wait_for_post("**long**"))["content"]["formatted_body"]
