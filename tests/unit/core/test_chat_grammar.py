"""One grammar decides what a message is, for the bridge, the runner and the chat agent."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from corral.core.chat.commands import BY_SPELLING, COMMANDS, Handler
from corral.core.chat.grammar import parse_message, summarise_prompt
from corral.core.chat.spelling import correct_spelling, find_near_misses
from corral.runner.acp.session.command_handlers import HANDLERS

WORDS = [*BY_SPELLING, "plan", "!", "?", ".", ":", " ", " ", "\n", "\u3000", "\uff01"]


@pytest.mark.parametrize(
    ("text", "calls", "rest"),
    [
        ("/etc/hosts is the file", [], "/etc/hosts is the file"),
        ("!!! don't push", [], "!!! don't push"),
        ("!retry?", [], "!retry?"),
        ("!stop ?!", [], "!stop ?!"),
        ("!status of the build", [], "!status of the build"),
        ("/stop the server", [], "/stop the server"),
        ("!diff\nand fix it", [], "!diff\nand fix it"),
        ("!stop, please", ["cancel , please"], ""),
        ("!Hand-Off back 2 ", ["handoff back 2"], ""),
        ("!new !now: go", ["new ", "now "], "go"),
        ("/clear !project shop: /reset fix", ["clear ", "project shop", "clear "], "fix"),
        ("!model Opus 5\r\n!mode plan\n\nfix\nit", ["model Opus 5", "mode plan"], "fix\nit"),
        ("/clear !status", ["clear "], "!status"),
        ("/plan !mode yolo", ["plan "], "!mode yolo"),
        ("!project a !project b", ["project a"], "!project b"),
    ],
)
def test_a_message_splits_into_commands_and_a_request(text, calls, rest):
    parsed = parse_message(text)
    assert [f"{call.command.name} {call.argument}" for call in parsed.calls] == calls
    assert parsed.request == rest


@given(st.lists(st.sampled_from(WORDS), max_size=8).map("".join))
def test_no_text_is_lost_and_the_bridge_and_the_runner_agree(text):
    parsed = parse_message(text)
    assert parsed.format_without(lambda _: False) == text
    prompt = parsed.format_without(lambda command: command.handler is Handler.BRIDGE)
    for_agent = [call for call in parsed.calls if call.command.handler is not Handler.BRIDGE]
    assert parse_message(prompt, is_for_agent=True) == (tuple(for_agent), parsed.request)


def test_the_kind_says_whether_work_follows():
    kinds = {
        "request": ["hello", "/etc/hosts is it", "!status"],
        "prefixed": ["/clear go", "!project shop go", "!mode plan\ngo", "/plan go", "/review"],
        "command": ["/clear", "!project shop", "!mode plan go", "/plan", "/compact keep this"],
    }
    for kind, texts in kinds.items():
        assert [summarise_prompt(text).kind for text in texts] == [kind] * len(texts)
    assert summarise_prompt("/clear", has_files=True).kind == "prefixed"


def test_only_a_whole_command_is_corrected():
    corrected = {
        "! mode plan": "!mode plan",
        "\uff01mode\u3000plan\u3002": "!mode\u3000plan",
        "\uff01\uff44\uff49\uff46\uff46": "!diff",
        "\uff0fclear": "/clear",
        "! Retry.": "!retry",
        "!new !": "!new",
        "!project shop!": "!project shop",
        "! schedule in 2h Say hi.": "!schedule in 2h Say hi.",
    }
    assert {text: correct_spelling(text) for text in corrected} == corrected
    kept = "!retry?|! retry \uff1f|!retry...|! new idea|! stop the server|! ls|!now go.|/ clear"
    assert [text for text in kept.split("|") if correct_spelling(text) != text] == []


def test_a_near_miss_is_a_whole_message():
    near = {
        "!dif": ["!diff"],
        "!retry?": ["!retry"],
        "\uff01nwe": ["!new"],
        "!mdoe plan": ["!mode"],
        "!modes": ["!model", "!mode"],
        "!clear": ["/clear"],
        "!schedual in 2h look": ["!schedule", "!schedules"],
    }
    assert {text: find_near_misses(text) for text in near} == near
    far = "!not working|!important|!ls|!top|!code review this|/dif|dif|!dif\nfix it|!diff|!!!"
    assert [text for text in far.split("|") if find_near_misses(text)] == []


def test_every_command_of_the_runner_has_a_handler():
    elsewhere = {"clear", "project", "diff", "handoff", "takeback"}
    wanted = {one.name for one in COMMANDS if one.handler is Handler.RUNNER}
    assert {one.name for one in HANDLERS} == wanted - elsewhere
