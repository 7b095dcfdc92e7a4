"""Parsing mentions in crafted messages takes bounded time and never raises.

Any room member can send these, and they are parsed in the event loop before the sender is checked.
Quadratic parsing time would stall the bridge.
"""

import time
from typing import Any

import pytest

from corral.bridge.intake.parsing import mentions
from tests.unit.bridge.sample_events import GHOSTS, SCOUT

PILL = f'<a href="https://matrix.to/#/{SCOUT}">'
SIZE = 7_500  # characters; eight times that is what an event can hold
HOSTILE = {
    "dots": "a.",
    "markdown links": "[a](",
    "nested labels": "[a[b]\\",
    "code": "`` `",
    "letters": "a",
    "base64": "QUJ+DE/x-y.",
    "names": "@scout ",
    "names with colons": "scout: ",
    "spaces": "scout  ",
    "links": "a://a ",
    "quotations": "> a\n",
    "references": "&#1",
    "comments": "<!--",
    "closed comments": "<!-- -->",
    "declarations": "<![",
    "instructions": "<?",
    "open tags": "<a ",
    "attributes": "<a href='x\" href=",
    "one tag": "href ",
    "anchors": PILL,
    "labels": f"{PILL}@scout x</a>",
    "tags in a label": "<b>x",
    "quotation tags": "<mx-reply>",
}


def find(body: str, formatted: str | None = None, **content: Any) -> mentions.Mentioned:
    if formatted is not None:
        content |= {"format": "org.matrix.custom.html", "formatted_body": formatted}
    return mentions.find(content, body, GHOSTS)


def cpu_s(piece: str, size: int) -> float:
    """What it costs at best, in this thread's time, which a loaded machine does not stretch."""
    body, best = piece * (size // len(piece)), float("inf")
    for _ in range(3):
        began = time.thread_time()
        find(mentions.without_fallback(body), PILL + body)
        find(body)
        best = min(best, time.thread_time() - began)
    return best


@pytest.mark.suite("ci")
@pytest.mark.parametrize("piece", HOSTILE.values(), ids=HOSTILE)
def test_the_work_grows_with_the_length_and_not_with_its_square(piece: str) -> None:
    small, large = cpu_s(piece, SIZE), cpu_s(piece, 8 * SIZE)
    # Linear is 8 times, the square 64 times; what is too short to measure is short enough.
    assert large <= 24 * max(small, 0.002)


def test_a_number_of_thousands_of_digits_is_not_read_and_raises_nothing() -> None:
    digits = f"&#{'1' * 5_000};"
    assert find(f"@scout look {digits}").users == (SCOUT,)
    assert find("look", f"{PILL}{digits}</a>").users == (SCOUT,)
    assert find("look", f'<a href="{digits}">scout</a>').users == ()


@pytest.mark.parametrize(
    ("formatted", "named"),
    [
        (f"{PILL}scout</a> look", True),
        (f"<p>look, {PILL}<b>sc</b>out</a></p>", True),
        (f"<A class='x' HREF='https://matrix.to/#/{SCOUT}'>scout</A>", True),
        (f"<a href=https://matrix.to/#/{SCOUT}>scout</a>", True),
        (f'<a href="matrix:u/{SCOUT[1:]}?action=chat">scout</a>', True),
        ('<a href="https://matrix.to/#/&#64;scout:corral.test">scout</a>', True),
        (f"<!-- x --> {PILL}scout</a>", True),
        (f"<!-- {PILL}scout</a> -->", False),
        (f"<!-- {PILL}scout</a>", False),
        (f"<!-- <!-- --> {PILL}scout</a>", True),
        (f"<blockquote>{PILL}scout</a></blockquote>", False),
        (f"<mx-reply><blockquote>{PILL}scout</a></blockquote></mx-reply>", False),
        (f"<blockquote>x</blockquote>{PILL}scout</a>", True),
        (f'<a data-href="https://matrix.to/#/{SCOUT}">scout</a>', False),
        (f"<abbr href='https://matrix.to/#/{SCOUT}'>scout</abbr>", False),
        (f"{PILL}scout", False),
        (f"{PILL}scout</a>" + " " * mentions.FORMATTED_MAX, False),
    ],
)
def test_links_of_the_formatted_text(formatted: str, named: bool) -> None:
    assert find("look", formatted).users == ((SCOUT,) if named else ())


def test_the_label_of_a_link_in_front_is_no_part_of_the_text() -> None:
    found = find("The Scout: look", f"{PILL}The <b>Scout</b></a>: look")
    assert found == mentions.Mentioned((SCOUT,), "look")


@pytest.mark.parametrize(
    "address", [f"{SCOUT} ", f"{SCOUT}: ", "@scout ", "@scout: ", "scout: ", f"{SCOUT} @scout, "]
)
def test_an_address_in_front_is_no_part_of_the_text(address: str) -> None:
    """The colon of a full user id is not the one that ends an address."""
    content = {"m.mentions": {"user_ids": [SCOUT]}}
    found = mentions.find(content, f"{address}look at it", GHOSTS)
    assert found == mentions.Mentioned((SCOUT,), "look at it")


@pytest.mark.parametrize(
    "body",
    [
        "The Scout: look",
        "The Scout look",
        "@The Scout look",
        "@[The Scout] look",
        "look The Scout",
        "look, @scout",
        f"[The Scout](https://matrix.to/#/{SCOUT}): look",
        f"[{SCOUT}](https://matrix.to/#/{SCOUT}) look",
        "The Scout:\xa0look",
    ],
)
def test_every_plain_form_of_a_pill_is_removed(body):
    assert (
        find(body, f"{PILL}The Scout</a>", **{"m.mentions": {"user_ids": [SCOUT]}}).text == "look"
    )


@pytest.mark.parametrize(
    ("body", "listed", "named"),
    [
        ("@scout look", [], True),
        ("hey @Scout, look", [], True),
        ("@scout what did Bob say?", ["@bob:x"], True),
        ("Bob: try @scout", ["@bob:x"], False),
        ("> @scout look\n\nthat worked", [], False),
        ("```\n@scout off\n```", [], False),
        (f"its id is {SCOUT}", [], False),
        ("@\N{LATIN SMALL LETTER LONG S}cout look", [], False),
    ],
)
def test_a_name_typed_without_a_pill(body, listed, named):
    assert bool(find(body, **{"m.mentions": {"user_ids": listed}}).users) is named


@pytest.mark.parametrize(
    ("body", "label", "prompt"),
    [
        (f"[Scout [bot]](https://matrix.to/#/{SCOUT}): look", "Scout [bot]", "look"),
        (rf"[Scout \[bot](https://matrix.to/#/{SCOUT}) look", "Scout [bot", "look"),
        ("Scout\N{FULLWIDTH COMMA}look", "Scout", "look"),
        ("now Scout should scout", "Scout", "now Scout should scout"),
    ],
)
def test_only_the_pill_is_removed(body, label, prompt):
    assert find(body, f"{PILL}{label}</a>").text == prompt


@pytest.mark.parametrize(
    ("body", "prompt"),
    [
        ("@scout你好", "你好"),
        ("你好@scout", "你好"),
        ("请问@scout今天怎么样", "请问@scout今天怎么样"),
        ("\uff20scoutこんにちは", "こんにちは"),
        ("@scout\uff0c看看", "看看"),
        ("@scoutสวัสดี", "สวัสดี"),
        (f"{SCOUT}안녕", "안녕"),
        ("张三@scout.com", None),
        ("@scoutés", None),
        ("@scouting你好", None),
    ],
)
def test_a_mention_in_a_script_without_spaces(body, prompt):
    mentioned = find(body, **{"m.mentions": {}})
    assert (mentioned.text if mentioned.users else None) == prompt
