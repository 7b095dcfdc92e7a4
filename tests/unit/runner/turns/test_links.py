"""A link to a line of the agent's files reads as a path, and code stays as written."""

import json
from pathlib import Path

import pytest

from corral.runner.projects.attachments.links import format_links, local_path

ROOTS = [Path("/srv/My Shop")]
LINK = "[cart.py](</srv/My Shop/src/cart.py:2>)"


@pytest.mark.parametrize(
    ("written", "shown"),
    [
        (LINK, "`src/cart.py:2`"),
        ("[`cart.py:2`](/srv/My Shop/src/cart.py:2)", "`src/cart.py:2`"),
        ("[cart.py](file:///srv/My%20Shop/src/cart.py#L2C5-L4)", "`src/cart.py:2:5-4`"),
        ("[the **sum**](cart.py:2-4)", "the **sum** (`cart.py:2-4`)"),
        ("[[id].tsx](</srv/My Shop/(app)/[id].tsx:3>)", "`(app)/[id].tsx:3`"),
        ("[src](</srv/My Shop/src>)", "`src`"),
        ("[hosts](/etc/hosts:1)", "`/etc/hosts:1`"),
        (f"1. a\n    - b\n\n      {LINK}", "1. a\n    - b\n\n      `src/cart.py:2`"),
        (f"- a ` b\n- {LINK} `c`", "- a ` b\n- `src/cart.py:2` `c`"),
        (f"> ```\n> a\n> ```\n{LINK}", "> ```\n> a\n> ```\n`src/cart.py:2`"),
    ],
)
def test_a_link_to_a_file_becomes_its_relative_path(written, shown):
    assert format_links(written, ROOTS) == shown


@pytest.mark.parametrize(
    "text",
    [
        f"`{LINK}` and `` `a` {LINK}``",
        f"````md\n```\n{LINK}\n````",
        f"```md\n> ```\n{LINK}\n```",
        f"- ~~~\n  {LINK}",
        f"Text\n\n    {LINK}",
        f"\\{LINK}",
        "[a](https://a.test:8080) [b](https://a.test/b.py#L2) [c](tel:112) [d](/docs) a[i](x)",
    ],
)
def test_code_and_other_links_stay(text):
    assert format_links(text, ROOTS) == text


def test_every_notation_of_lines_reads_the_same(tmp_path):
    for lines in (
        ":L2-L4",
        "#2-4",
        "#l2-l4",
        "?line=2-4",
        "?plain=1#L2-L4",
        ":2..4",
        "(2-4)",
        " (lines 2-4)",
        "%3A2-4",
    ):
        assert format_links(f"[a.py](src/a.py{lines})", ROOTS) == "`src/a.py:2-4`", lines
    for text in (
        "[a.py#L2](a.py#L2)",
        "[a.py:2](a.py)",
        "[a.py](vscode://file/srv/My%20Shop/a.py:2)",
        "【F:a.py†L2】",
    ):
        assert format_links(text, ROOTS) == "`a.py:2`", text
    (tmp_path / "Makefile").touch()
    assert format_links("[Makefile](Makefile:2,5)", [tmp_path]) == "`Makefile:2,5`"
    for name in ("draft(2)", "issue#2", "report (2).pdf"):
        assert local_path(name) == name


async def test_a_question_and_a_reply_show_paths_and_sources_once(runner):
    await runner.start(linked_files="ignore")
    first = 'sh echo "See [a.py]($PWD/src/a.py:2).\ue200cite\ue202turn0search0\ue201"'
    question = await runner.run(f'{first}\ncall {{}}\nsh echo "[b.py]($PWD/b.py#L3)"')
    assert question.reply.startswith(b"See `src/a.py:2`. [source]\n")
    assert (await runner.answer(question, "yes")).reply == b"`b.py:3`"


@pytest.mark.suite("ci")
async def test_a_plan_that_is_also_a_message_is_shown_once(runner):
    await runner.start()
    plan = f"Edit [a.py]({await runner.say('show cwd')}/a.py:2)."
    question = await runner.run(f"{plan}\ncall {json.dumps({'rawInput': {'plan': plan}})}")
    assert question.reply.startswith(b"Edit `a.py:2`.")
    assert question.reply.count(b"Edit") == 1
