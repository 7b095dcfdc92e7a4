"""Answers, questions and transcripts of the ACP runner."""

import asyncio
import base64
import json
import os
import re
import time
from dataclasses import replace

import pytest
from markdown_it import MarkdownIt

from corral.core.wire import decisions
from corral.core.wire.attachments import Attachment
from corral.runner.acp.content import IMAGE_MAX_BYTES, prompt_blocks
from corral.runner.acp.errors import ErrorSigns
from corral.runner.acp.output.passages import HEADING
from corral.runner.acp.output.transcript import CUT_OFF, Transcript
from corral.runner.acp.questions import approvals
from corral.runner.acp.tools.tool_calls import SHOWN_MAX_CHARS
from corral.runner.projects.attachments.workspace import Workspace
from corral.runner.protocol.plan import OutputRules
from corral.runner.replies.choices import Choice
from corral.runner.replies.redaction import Secrets
from corral.runner.storage.directories import propose_names
from tests.unit.runner.runner_host import ROOT, prepare_request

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
    text, (whole,) = approvals.format_question({"title": "x" * SHOWN_MAX_CHARS + "; rm"}, 600)
    assert "4 more characters are not shown" in text
    assert whole.body.endswith(b"; rm")


def test_an_edit_shows_its_changed_lines():
    old = "".join(f"line {number}\n" for number in range(2000))
    edit = {"type": "diff", "path": "/a", "oldText": old, "newText": old.replace("line 900\n", "")}
    deletion = {"type": "diff", "path": "/b", "oldText": "gone", "newText": None}
    text, attached = approvals.format_question(
        {"kind": "edit", "title": "a", "content": [edit, deletion]}, 600
    )
    assert "- **would delete** `/b` (-1)\n- **would change** `/a` (-1)\n\n```diff\n" in text
    assert "\n line 899\n-line 900\n line 901\n" in text
    assert "Changes to /b:\n@@\n-gone\n" in text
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


RETRY = {"sessionUpdate": "session_info_update", "_meta": {"codex": {"error": {"willRetry": True}}}}


@pytest.mark.parametrize("fence", ["```", "~~~~"])
@pytest.mark.parametrize(("signals", "note"), [([], ""), ([RETRY, RETRY], f"{CUT_OFF}\n\n")])
def test_an_abandoned_code_block_is_closed_and_marked_only_on_a_signal(fence, signals, note):
    transcript = Transcript(OutputRules(False, 1000))
    whole = f"Here:\n{fence}sh\nrm -rf ./build\n{fence}"
    abandoned = whole.partition("ild")[0]
    call = {"sessionUpdate": "tool_call"}
    updates = [*signals, chunk("Look.") | {"messageId": "1"}, call, *signals]
    updates += [chunk(abandoned) | {"messageId": "2"}, *signals, chunk(whole) | {"messageId": "3"}]
    for update in updates:
        transcript.update(update)
    expected = f"{abandoned}\n{fence}\n\n{note}{whole}\n\n{HEADING}\n\n> Look."
    assert transcript.build_reply()[0].decode() == expected


def test_a_retry_without_message_ids_is_marked_once():
    transcript = Transcript(OutputRules(False, 1000))
    signal = {"_meta": {"retry": True}}  # Gemini's
    thought = chunk("Retrying", "agent_thought_chunk") | signal
    for update in (chunk("```\nrm -rf ./bu"), thought, chunk("Here") | signal, chunk(" it is")):
        transcript.update(update)
    assert (
        transcript.build_reply()[0].decode() == f"```\nrm -rf ./bu\n```\n\n{CUT_OFF}\n\nHere it is"
    )


@pytest.mark.parametrize(
    ("name", "stored"),
    [
        ("बिक्री रिपोर्ट.txt", "बिक्री_रिपोर्ट.txt"),
        ("ที่นี่.txt", "ที่นี่.txt"),
        ("cafe\u0301.txt", "cafe\u0301.txt"),
        ("\u0301a$\u0301\u202e;.txt", "_a____.txt"),
    ],
)
def test_a_file_name_keeps_the_marks_of_its_letters(name, stored):
    assert next(propose_names(Attachment("base64", b"", name))) == stored


@pytest.mark.parametrize(
    ("capabilities", "types"),
    [
        ({}, ["resource_link", "resource_link", "text"]),
        ({"image": True, "embeddedContext": True}, ["image", "resource", "text"]),
    ],
)
def test_attachments_follow_the_agents_capabilities(tmp_path, capabilities, types):
    png = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJ"
    attached = [{"base64": png, "media_type": "image/png"}, {"data": 1}, {"url": "file:///a"}]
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


@pytest.mark.parametrize(("prompt", "notes"), [("deploy", 1), ("/compact", 0)])
def test_a_retry_warns_of_work_that_may_be_done(tmp_path, prompt, notes):
    request = replace(prepare_request("t"), prompt=prompt.encode(), chat=b'{"retry":true}')
    *before, last = [block["text"] for block in prompt_blocks(request, {}, tmp_path)]
    assert last == prompt
    assert sum("may already be done" in text for text in before) == notes


def test_the_guide_lists_exactly_the_words_that_approve_and_deny():
    guide = (ROOT / "docs/reference/chat-rules.md").read_text()
    denials = decisions.NO - {"stop"}  # in a chat, it is a command
    listed = {"Approves": decisions.YES, "May follow": decisions.ASSENTS, "Denies": denials}
    for meaning, words in listed.items():
        rows = re.findall(rf"^\| {meaning}[^|]*\|(.*)", guide, re.MULTILINE)
        assert set(re.findall("`(.+?)`", "".join(rows))) == words
    assert all(f"`{word}`" in guide for word in decisions.COURTESIES)


@pytest.mark.parametrize(
    ("names", "answer", "chosen"),
    [
        (["No", "Reject"], "no", "Reject"),
        (["No", "Full", "Reject"], "no", "Reject"),
        (["No cache", "Full", "Reject"], "no cache", "No cache"),
        (["2", "1", "Reject"], "1", "1"),
        (["a", "b", "Reject"], "@scout 2.", "b"),
        (["a", "a", "Reject"], "a", None),
        (["a", "b", "Reject"], "4", None),
        (["Allow", "Reject"], "1", None),
    ],
)
async def test_an_answer_selects_only_the_option_that_it_names(names, answer, chosen):
    options = [Choice(n, n, kind="reject_once" if n == "Reject" else "allow_once") for n in names]
    permission = approvals.Permission({}, asyncio.Future(), options)
    problem = permission.answer(answer.encode(), "scout")
    assert permission.response["outcome"].get("optionId") == chosen
    assert bool(problem) is (chosen is None)


@pytest.mark.parametrize("attachments_max_bytes", [0, 1000])
def test_endless_text_keeps_its_end_within_the_limits(monkeypatch, attachments_max_bytes):
    monkeypatch.setattr("corral.runner.acp.output.text_buffer.TEXT_MAX_BYTES", 500)
    transcript = Transcript(OutputRules(False, 100, attachments_max_bytes))
    for number in range(1000):
        transcript.update(chunk(f"größer {number}\n"))
    assert len(transcript.text) <= 500
    text, files = transcript.build_reply()
    assert len(text) <= 100
    assert text.endswith("größer 999\n".encode())
    assert b"Earlier text was left out" in (files[0].body if attachments_max_bytes else text)


@pytest.mark.parametrize(
    ("link", "sent", "note"),
    [
        ("[r](out/a%20b.txt)", True, ""),
        ("![r](<out/a b.txt>)", True, ""),
        ("[r](file://ROOT/out/a%20b.txt)", True, ""),
        ("[r](inside)", True, ""),
        ("`[r](inside)` and\n```\n[r](inside)\n```", False, ""),
        ("[r](inside:12) a[i](x) [r](out) [r](https://example.org/inside)", False, ""),
        ("[r](../secret)", False, "outside"),
        ("[r](/no/such)", False, "outside"),
        ("[r](escape)", False, "outside"),
        ("[r](up/secret)", False, "outside"),
        ("[r](channels/other)", False, "outside"),
        ("[r](hard)", False, "hard link"),
        ("[r](pipe)", False, "special file"),
        ("[r](.env)", False, "hidden"),
        ("[r](alias)", False, "hidden"),
        ("[r](large)", False, "too large"),
    ],
)
def test_only_files_inside_the_workspace_are_sent(tmp_path, link, sent, note):
    root = tmp_path / "work"
    for name in ("out/a b.txt", ".env", "channels/other", "../secret", "../twin", "large"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("x" * 2000 if name == "large" else name)
    links = {"inside": "out/a b.txt", "escape": "../secret", "up": "..", "alias": ".env"}
    for name, target in links.items():
        (root / name).symlink_to(target)
    (root / "hard").hardlink_to(tmp_path / "twin")
    os.mkfifo(root / "pipe")
    transcript = Transcript(OutputRules(False, 500, 1000), None, Workspace(root, root / "channels"))
    transcript.update(chunk(link.replace("ROOT", str(root))))
    text, files = transcript.build_reply()
    assert [file.body for file in files] == [b"out/a b.txt"] * sent
    assert note in text.decode() if note else text.decode() == ("r" if sent else link)


def test_secrets_are_found_in_variables_logins_and_credentials(tmp_path):
    (tmp_path / ".codex").mkdir()
    (tmp_path / ".codex/auth.json").write_text('{"tokens": {"access_token": "login-value"}}')
    (tmp_path / "credentials").mkdir()
    (tmp_path / "credentials/a").write_text("Bearer credential-value\r\n", "utf-16")
    public = {
        "HOME": str(tmp_path),
        "CREDENTIALS_DIRECTORY": str(tmp_path / "credentials"),
        "ANTHROPIC_MODEL": "claude-sonnet-4-5-20250929",
        "GIT_AUTHOR_NAME": "Somebody Else",
        "SSH_AUTH_SOCK": "/run/user/1000/agent",
        "CODEX_CONFIG": '{"env_key": "OPENAI_API_KEY"}',
        "REMOTE": "https://somebody@example.org/?sort=created_at",
    }
    private = {
        "X_API_KEY": "named-value",
        "GH": "ghp_a1B2c3D4e5F6g7H8i9J0k1",
        "DATABASE": "postgres://app:url%40value@db/shop",
        "CONFIG": '{"options": {"apiKey": "nested-value"}}',
        "MYSQL_PWD": "abbreviated",
        "HEADERS": "X-Team: shop\nx-api-key: header-value\nAuthorization: Bearer scheme-value",
        "STORAGE": "AccountName=shop;AccountKey=pair-value==;Suffix=example.org",
        "FEED": "https://example.org/v1?format=json&access_token=query-value&page=2",
        "CLONE": "https://a1B2c3D4e5F6g7H8i9J0k1L2@example.org/shop.git",
        "HOOK": "https://example.org/services/T01/z1Y2x3W4v5U6t7S8r9Q0p1O2",
    }
    secrets = Secrets(public | private)
    secrets.reload()
    assert secrets.redact_json(public) == public
    values = "named-value login-value credential-value url@value url%40value nested-value"
    values += " abbreviated header-value scheme-value pair-value== query-value"
    values += " a1B2c3D4e5F6g7H8i9J0k1L2 z1Y2x3W4v5U6t7S8r9Q0p1O2"
    assert set(secrets.redact_json([*values.split(), private["GH"]])) == {"[redacted]"}


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        ("-32603 You exceeded your current quota, check your plan and billing", "out of credit"),
        ("400 This model's maximum context length is 8192 tokens", "/compact"),
        ("429 RESOURCE_EXHAUSTED", "rate limit"),
        ("-32603 401 invalid x-api-key", "claude setup-token"),
        ("-32603 The request timed out: the model took too long", "cannot reach"),
        ("400 This conversation has become too long", "/compact"),
        ("-32603 connect ECONNREFUSED", "cannot reach"),
    ],
)
def test_a_models_error_gets_a_cause_and_a_next_step(error, advice):
    cause, _failure = ErrorSigns().explain(error, None, "claude-agent-acp")
    assert advice in cause


@pytest.mark.parametrize(
    ("error", "kind", "advice"),
    [
        ("Usage credits required for 1M context · turn them on", "rate_limit", "extra usage"),
        ("429 Extra usage is required for long context requests.", "rate_limit", "extra usage"),
        ("You've hit your monthly spend limit · raise it", "rate_limit", "spend limit"),
        ("-32003 You hit your spend cap set in your workspace.", None, "spend limit"),
        ("-32003 Your API project has reached its spend limit.", None, "spend limit"),
        ("-32003 To use Codex with your ChatGPT plan, upgrade to Plus", None, "change the plan"),
        ("429 Request too large for x on tokens per min (TPM)", "rate_limit", "/compact"),
        ("The response exceeded the 8 output token maximum", "max_output_tokens", "output limit"),
        ("Incomplete response returned, reason: max_output_tokens", None, "output limit"),
        ("The model has reached its context window limit.", "max_output_tokens", "/compact"),
    ],
)
def test_an_error_that_waiting_cannot_cure_has_its_own_step_and_no_reset(error, kind, advice):
    signs = ErrorSigns()
    limit = {"status": "rejected", "rateLimitType": "five_hour", "resetsAt": time.time() + 600}
    signs.update({"_meta": {"_claude/rateLimit": limit}})
    cause, failure = signs.explain(error, {"errorKind": kind}, "")
    assert advice in cause
    assert failure.resets_at_ms == 0


def test_a_lack_of_credit_is_a_usage_limit_only_with_a_reset():
    limit = {"errorKind": "rate_limit"}
    for error in ("You're out of extra usage", "You've hit your monthly spend limit"):
        assert "ask the operator" in ErrorSigns().explain(error, limit, "")[0]
        with_reset = f"{error} · your session limit resets 8am (UTC)"
        assert "resets on" in ErrorSigns().explain(with_reset, limit, "")[0]
