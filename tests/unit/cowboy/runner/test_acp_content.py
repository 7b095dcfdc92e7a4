"""Answers, questions and transcripts of the ACP runner."""

import base64
import json
from dataclasses import replace

import pytest
from markdown_it import MarkdownIt

from corral.cowboy.runner.acp import approvals
from corral.cowboy.runner.acp.content import IMAGE_MAX_BYTES, Transcript, prompt_blocks
from corral.cowboy.runner.plan import OutputRules
from corral.local.testing.acp_scripted import PIXEL_PNG
from tests.unit.cowboy.runner.world import prepare_request

ANSWERS = {
    True: [
        "yes",
        " Y\n",
        "Yes, please.",
        "**ok**",
        "👍🏽",
        "@scout:example.org yes",
        "scout: allow",
        "yes @scout",
        "@agent-scout:example.org yep, thanks",
    ],
    False: ["no", "No, use ls", "no: ok", "❌", "@scout deny"],
    None: [
        "",
        "yes?",
        "yesterday",
        "not ok",
        "yes no",
        "never: allow",
        "yes" + " " * 600 + "not",
        "@bob ok",
        "@bob:example.org 👍",
        "@scouting yes",
        "thanks",
    ],
}


@pytest.mark.parametrize("meaning", ANSWERS)
def test_answers(meaning):
    for answer in ANSWERS[meaning]:
        assert approvals.parse_decision(answer.encode(), "scout") is meaning, answer


def test_a_tool_call_cannot_leave_its_code_block_or_hide_characters():
    call = {"title": "ls\n```\n# safe", "rawInput": {"command": "rm \u202etxt ü \ud800"}}
    text, attached = approvals.format_question(call, 600)
    (block,) = [token.content for token in MarkdownIt().parse(text) if token.type == "fence"]
    assert "# safe" in block
    assert r"rm \u202etxt ü \ud800" in block
    assert attached == []


def test_a_long_request_says_that_it_is_cut_and_is_attached_whole():
    text, (whole,) = approvals.format_question(
        {"title": "x" * approvals.SHOWN_MAX_CHARS + "; rm"}, 600
    )
    assert "4 more characters are not shown" in text
    assert whole.body.endswith(b"; rm")


def test_an_edit_shows_its_changed_lines():
    old = "".join(f"line {number}\n" for number in range(2000))
    edit = {"type": "diff", "path": "/a", "oldText": old, "newText": old.replace("line 900\n", "")}
    deletion = {"type": "diff", "path": "/b", "oldText": "gone", "newText": None}
    text, attached = approvals.format_question(
        {"kind": "edit", "title": "a", "content": [edit, deletion]}, 600
    )
    assert "```\nedit: a\n" in text
    assert "\n line 899\n-line 900\n line 901\n" in text
    assert "Changes to /b:\n@@ -1 +0,0 @@\n-gone\n" in text
    assert attached == []


@pytest.mark.parametrize("ident", [{"toolCallId": "call_0"}, {}])
def test_a_request_never_shows_an_earlier_calls_arguments(ident):
    transcript = Transcript(OutputRules(False, 100))
    transcript.update({"sessionUpdate": "tool_call", "rawInput": {"command": "ls"}, **ident})
    if ident:
        transcript.update({"sessionUpdate": "tool_call", **ident})
    assert transcript.tool_call({"title": "rm", **ident}) == {"title": "rm"}


def chunk(text, kind="agent_message_chunk"):
    return {"sessionUpdate": kind, "content": {"type": "text", "text": text}}


def test_the_reply_has_only_the_agents_messages():
    transcript = Transcript(OutputRules(False, 100))
    updates = [
        chunk("hmm", "agent_thought_chunk"), chunk("Par"), chunk(None), {"sessionUpdate": []},
        chunk("is \ud83d"), chunk("\ude00"), {"sessionUpdate": "tool_call", "title": "a\nb"},
        chunk("hi", "user_message_chunk"), chunk("Done."),
    ]  # fmt: skip
    for update in updates:
        transcript.update(update)
    assert transcript.progress() == ("Paris 😀\n\nDone.".encode(), b"a b")


def test_a_transcript_stops_growing_at_its_limit():
    transcript = Transcript(OutputRules(False, 3))
    transcript.update(chunk("abc"))
    assert not transcript.too_large
    for _ in range(10):
        transcript.update(chunk("d"))
    assert (transcript.too_large, transcript.text) == (True, b"abcd")


@pytest.mark.parametrize(
    ("capabilities", "types"),
    [
        ({}, ["resource_link", "resource_link", "text"]),
        ({"image": True, "embeddedContext": True}, ["image", "resource", "text"]),
    ],
)
def test_attachments_follow_the_agents_capabilities(tmp_path, capabilities, types):
    attached = [{"base64": PIXEL_PNG, "media_type": "image/png"}, {"data": 1}, {"url": "file:///a"}]
    request = replace(prepare_request("t"), prompt=b"", attachments=json.dumps(attached).encode())
    assert [block["type"] for block in prompt_blocks(request, capabilities, tmp_path)] == types


@pytest.mark.parametrize(
    ("body", "label", "expected"),
    [
        (b"\xff\xd8\xff\xe0", "image/png", ("image", "image/jpeg")),
        (b"\0broken", "image/png", ("resource_link", None)),
        (b"GIF89a" + bytes(IMAGE_MAX_BYTES), "image/gif", ("resource_link", None)),
        (b"PK\0\0", "application/zip", ("resource_link", None)),
    ],
    ids=["mislabelled", "broken", "large", "archive"],
)
def test_a_model_is_not_sent_files_that_it_would_refuse(tmp_path, body, label, expected):
    attached = json.dumps([{"base64": base64.b64encode(body).decode(), "media_type": label}])
    request = replace(prepare_request("t"), prompt=b"", attachments=attached.encode())
    (block,) = prompt_blocks(request, {"image": True, "embeddedContext": True}, tmp_path)
    assert (block["type"], block.get("mimeType")) == expected
