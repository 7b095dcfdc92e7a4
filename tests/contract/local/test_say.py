"""`corral say`: its answers, output formats and exit statuses."""

import json
import shutil
import sys

import pytest

from corral.bridge.matrix.messages import PLACEHOLDER
from corral.local.servers.matrix_client import replies_to, shown
from corral.local.servers.ports import free_port
from corral.local.servers.wait import until
from corral.local.stack.topology import passable_base
from tests.contract.local.kit import WAIT_S, Shell
from tests.harness.agents import acp_scripted
from tests.harness.bridge.homeserver import ready_to_start


@pytest.fixture(scope="module")
def shell():
    """A deployment with the demo agent, which asks, fails and is slow on request."""
    ready_to_start()
    shell = Shell(passable_base("corral-say-"))
    with shell.up("--bridge"):
        yield shell
    shutil.rmtree(shell.folder)


def say_json(shell, *words, status=0):
    return json.loads(shell.run("say", "--json", *words, status=status).stdout)


async def test_an_answer_is_a_reply_to_its_question(shell):
    assert shell.say("ask which?", "--answer", "blue") == "You said: blue"
    async with shell.room() as (person, room_id):
        events = await person.history(room_id)
    (question,) = [event for event in events if shown(event).startswith("which?")]
    (answer,) = [event for event in events if shown(event) == "blue"]
    assert replies_to(answer) == question["event_id"]
    assert not answer["content"]["m.relates_to"].get("is_falling_back")


def test_a_later_message_answers_an_open_question(shell):
    asked = say_json(shell, "ask what?")
    assert (asked["outcome"], asked["text"][:5]) == ("input_required", "what?")
    assert shell.run("say", "--plain", "green").stdout == "You said: green\n"


def test_plain_prints_only_the_final_reply_with_standard_input_in_place(shell):
    said = shell.run("say", "slow 3", "--plain", "-", "end", typed="a\tb\nc")
    assert said.stdout == "a\tb\nc end\n"


def test_a_failure_notice_fails_the_command_and_a_reply_with_its_words_does_not(shell):
    failed = say_json(shell, "fail badly", status=1)
    assert (failed["ok"], failed["outcome"]) == (False, "task_failed")
    assert shell.run("say", "--plain", "fail badly", status=1).stdout == ""
    echoed = say_json(shell, failed["text"])
    assert (echoed["outcome"], echoed["text"]) == ("answered", failed["text"])
    assert say_json(shell, "--agent", "nobody", "x", status=64)["error"]["code"] == "usage"


def test_it_returns_after_a_command(shell):
    assert "!new" in shell.run("say", "!help").stdout
    with shell.start("say", "slow 999 never") as waiting:
        assert PLACEHOLDER in waiting.stdout.readline()
        assert say_json(shell, "!stop", "--timeout-s", "60")["ok"]
        assert "Canceled" in waiting.communicate(timeout=WAIT_S)[0]
    assert waiting.returncode == 1
    assert "Canceled" in shell.say("slow 999 never", "--cancel")


def test_a_hint_is_no_answer(reachable):
    ready_to_start()
    shell = Shell(reachable)
    agent = ("--acp", "--", sys.executable, acp_scripted.__file__, str(reachable))
    with shell.up("--bridge", *agent):
        assert say_json(shell, "!hlep", status=1)["outcome"] == "not_sent"
        assert say_json(shell, "!help")["outcome"] == "answered"
        assert say_json(shell, "run one")["outcome"] == "input_required"
        for text in ("how is the weather?", "!handoff accept"):
            said = say_json(shell, text, status=1)
            assert (said["ok"], said["outcome"]) == (False, "waiting")
        assert say_json(shell, "ok", status=1)["outcome"] == "answer_unclear"
        assert say_json(shell, "!status")["outcome"] == "answered"
        assert say_json(shell, "!stop")["ok"]
        said = say_json(shell, "!new hello")
        assert (said["outcome"], "hello" in said["text"]) == ("answered", True)


def test_without_matrix_the_formats_and_statuses_are_the_same(reachable):
    shell = Shell(reachable)
    with shell.up("--", "grep", "yes"):
        assert shell.run("say", "--plain", "-", typed="no\nyes\n").stdout == "yes\n"
        assert say_json(shell, "!stop yes")["text"].strip() == "!stop yes"
        assert say_json(shell, "yes")["outcome"] == "answered"
        assert say_json(shell, "no", status=1)["outcome"] == "exit_nonzero"


def test_through_a_gateway_a_stop_ends_questions_turns_and_background_work(reachable):
    shell = Shell(reachable)
    agent = ("--acp", "--", sys.executable, acp_scripted.__file__, str(reachable))
    with shell.up("--agents-only", f"--listen=127.0.0.1:{free_port()}", *agent):
        assert say_json(shell, "run one two")["outcome"] == "input_required"
        unclear = say_json(shell, "how is the weather?", "--answer=yes", status=1)
        assert unclear["outcome"] == "answer_unclear"
        assert not (reachable / "ran").exists()
        assert "Matrix chat" in shell.run("say", "!help", status=64).stderr
        assert say_json(shell, "!stop")["text"] == "Canceled."
        assert say_json(shell, "run one two", "--answer=stop")["text"] == "Canceled."
        with shell.start("say", f"sh touch {reachable}/started; sleep 999") as waiting:
            until((reachable / "started").exists, WAIT_S, "the command")
            assert "Canceled." in say_json(shell, "! Stop.")["text"]
            assert waiting.wait(WAIT_S) == 1
        say_json(shell, "sh setsid sleep 998 >/dev/null 2>&1 & echo started")
        assert "Ended: the command" in say_json(shell, "!stop")["text"]
        assert "Nothing" in say_json(shell, "!stop")["text"]
        assert "!" not in say_json(shell, "history")["text"]
