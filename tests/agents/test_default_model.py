"""Without a key, a real agent sends a conversation only to a model that somebody has chosen.

In the lab's namespace, opencode.ai and the providers' names lead to a mock.
"""

import os

import pytest

from corral.local.servers.wait import until
from tests.agents.test_isolation import list_options, say, start_mocks
from tests.agents.test_parity import GATEWAY, SIDE_HOSTS, read_calls
from tests.agents.test_sandbox import open_shell
from tests.contract.local.kit import WAIT_S
from tests.harness.agents.lab import OPENCODES, AgentLab, write

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
MISSING = "neither a key nor a login"


@pytest.fixture
def lab():
    with AgentLab(model="tests.harness.agents.recording_model") as made:
        start_mocks(made, GATEWAY, "opencode.ai", *SIDE_HOSTS)
        (made.home / ".config/opencode/opencode.json").unlink()
        (made.root / "model/calls.jsonl").touch()
        yield made


def start(lab, shell, *flags, preset="opencode"):
    *options, readable = list_options(lab, "UNUSED")
    if flags:
        options.append(readable)
    return shell.up(f"--preset={preset}", *flags, *options, "--env=npm_config_offline")


def say_in_vain(lab, shell, text):
    return shell.run("say", f"--dir={lab.home}/up", "--timeout-s=90", text, status=1).stdout


def list_model_hosts(lab):
    return [call["url"].partition("/")[0] for call in read_calls(lab) if call["model"]]


@pytest.mark.parametrize(
    ("agent", "flags"),
    [
        ("opencode", []),
        ("opencode", ["--sandbox"]),
        ("opencode", ["--isolate", "--allow-host=opencode.ai"]),
        ("opencode-2", []),
        ("opencode-2", ["--isolate", "--allow-host=opencode.ai"]),
    ],
)
def test_without_a_key_nothing_is_sent_until_the_chat_chooses(lab, agent, flags):
    lab.select_version(agent)
    shell = open_shell(lab)
    with start(lab, shell, *flags):
        assert MISSING in shell.printed
        assert MISSING in say_in_vain(lab, shell, "SAY{{hello}}")
        assert MISSING in say_in_vain(lab, shell, "/compact")
        assert list_model_hosts(lab) == []
        say(lab, shell, "!model opencode/big-pickle")
        assert say(lab, shell, "SAY{{hello}}") == "reply: hello\n"
    assert set(list_model_hosts(lab)) == {"opencode.ai"}


@pytest.mark.parametrize("agent", OPENCODES)
def test_a_keyless_server_gets_the_conversation_and_its_title(lab, agent):
    lab.select_version(agent)
    provider = {
        "npm": "@ai-sdk/openai-compatible",
        "models": {"coder": {}},
        "options": {"baseURL": f"https://{GATEWAY}/v1"},
    }
    write(lab.work / "opencode.json", {"provider": {"local": provider}})
    shell = open_shell(lab)
    with start(lab, shell):
        assert MISSING not in shell.printed
        assert say(lab, shell, "SAY{{hello}}") == "reply: hello\n"
        until(lambda: len(list_model_hosts(lab)) > 1, WAIT_S, "the call for a title")
    assert set(list_model_hosts(lab)) == {GATEWAY}


@pytest.mark.parametrize("preset", ["claude", "codex", "gemini"])
def test_no_other_preset_has_a_model_without_a_key(lab, preset):
    shell = open_shell(lab)
    with start(lab, shell, "--sandbox", preset=preset):
        assert "key" in say_in_vain(lab, shell, "SAY{{hello}}").lower()
    assert list_model_hosts(lab) == []
