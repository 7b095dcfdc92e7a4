"""Compare what each real agent sends under `--sandbox` and `--isolate`, without a base URL."""

import json
import os
import re
import shutil

import pytest

from corral.local.servers.wait import until
from tests.agents.test_isolation import KEY, REGISTRY, list_options, run, say, start_mocks
from tests.agents.test_sandbox import open_shell
from tests.agents.test_work import call
from tests.contract.local.kit import WAIT_S
from tests.harness.agents.lab import AgentLab, find_preset, write
from tests.lint.repository import ROOT

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
GATEWAY = "gateway.example.org"
# For statistics, plugins and lists of models.
SIDE_HOSTS = (
    "ab.chatgpt.com",
    "api.github.com",
    "chatgpt.com",
    "github.com",
    "models.dev",
    "models.opencode.ai",
    "play.googleapis.com",
)
# The manual's words for what an isolated agent does without, and a pattern for each.
LOSSES = {
    "server-managed settings": "/api/claude_code/(settings|policy_limits)",
    "global prompt cache": "prompt-caching-scope",
    "API betas": "cyber-verification|diagnos|side-query|system-clear-at|thinking-binding-controls",
    "statistics": "^play.googleapis.com|^ab.chatgpt.com",
    "model lists": "/codex/models|^models[.]",
    "plugins": "/plugins",
}


@pytest.fixture
def lab():
    with AgentLab(model="tests.harness.agents.recording_model") as made:
        start_mocks(made, GATEWAY, "openrouter.ai", "opencode.ai", *SIDE_HOSTS)
        yield made


def read_calls(lab):
    *complete, _ = (lab.root / "model/calls.jsonl").read_text().split("\n")
    return [json.loads(line) for line in complete]


def wait_for_side_model(lab):
    """Each agent has a second model, for titles or routing. Return all models."""

    def list_models():
        return {one["model"] for one in read_calls(lab) if one["model"]}

    until(lambda: len(list_models()) > 1, WAIT_S, "a call of the second model")
    return list_models()


def observe(lab, agent, variable, flag):
    """Give a new deployment some work. Return the URLs, models and features of its requests."""
    shell = open_shell(lab)
    preset = find_preset(agent)
    options = [flag, f"--preset={preset}", *list_options(lab, variable), "--env=npm_config_offline"]
    if flag == "--isolate":
        options.append(f"--allow-host={REGISTRY}")
    with shell.up(*options):
        assert "refused" not in run(lab, shell, "env >variables")
        assert flag == "--sandbox" or KEY not in (lab.work / "variables").read_text()
        if preset == "claude":
            run(lab, shell, "touch forbidden")
            is_warned = "server-managed settings" in shell.printed
            assert (lab.work / "forbidden").exists() == is_warned
            fetch = call("WebFetch", url=f"https://{REGISTRY}/page", prompt="read")
            assert "A title" in say(lab, shell, "--answer=yes", fetch)
        wait_for_side_model(lab)
    shutil.rmtree(lab.home / "up")
    seen = set()
    for one in read_calls(lab):
        seen.add(one["url"])
        if one["model"]:
            assert KEY in str(one["headers"])
            seen |= {f"{one['model']} {feature}" for feature in one["features"]}
    (lab.root / "model/calls.jsonl").unlink()
    return seen


@pytest.mark.parametrize(
    ("agent", "variable"),
    [
        ("claude", "ANTHROPIC_API_KEY"),
        ("claude-nixpkgs", "ANTHROPIC_API_KEY"),
        ("codex", "OPENAI_API_KEY"),
        ("gemini", "GEMINI_API_KEY"),
        ("opencode", "OPENROUTER_API_KEY"),
        ("opencode-2", "OPENROUTER_API_KEY"),
    ],
)
def test_isolation_changes_only_what_the_manual_names(lab, agent, variable):
    lab.select_version(agent)
    write(lab.work / "opencode.json", {"model": "openrouter/anthropic/claude-sonnet-4.5"})
    write(lab.work / ".claude/settings.json", {"skipWebFetchPreflight": True})
    sandboxed = observe(lab, agent, variable, "--sandbox")
    isolated = observe(lab, agent, variable, "--isolate")
    assert {gain for gain in isolated - sandboxed if "request_hosts" not in gain} == set()
    manual = (ROOT / "docs/reference/sandbox.md").read_text()
    named = "|".join(pattern for words, pattern in LOSSES.items() if words in manual)
    assert {loss for loss in sandboxed - isolated if not re.search(named, loss)} == set()


def test_claudes_settings_choose_its_cheap_model(lab):
    write(lab.work / ".claude/settings.json", {"env": {"ANTHROPIC_DEFAULT_HAIKU_MODEL": "own"}})
    shell = open_shell(lab)
    with shell.up("--isolate", "--preset=claude", *list_options(lab, "CLAUDE_CODE_OAUTH_TOKEN")):
        run(lab, shell, "true")
        assert "own" in wait_for_side_model(lab)


def test_a_gateway_gets_the_operators_headers_and_model(lab):
    model = "lmstudio-community/coder"
    variables = {
        "ANTHROPIC_BASE_URL": f"https://{GATEWAY}",
        "ANTHROPIC_AUTH_TOKEN": "lmstudio",
        "ANTHROPIC_MODEL": model,
        "ANTHROPIC_CUSTOM_HEADERS": f"x-litellm-api-key: Bearer {KEY}\nX-Team: shop",
    }
    shell = open_shell(lab, "env", *(f"{name}={value}" for name, value in variables.items()))
    options = [*list_options(lab, "GATEWAY_KEY"), *(f"--env={name}" for name in variables)]
    with shell.up("--isolate", "--preset=claude", *options):
        run(lab, shell, "env >variables")
    assert KEY not in (lab.work / "variables").read_text()
    for one in read_calls(lab):
        sent = [one["headers"][name] for name in ("authorization", "x-litellm-api-key", "x-team")]
        assert sent == ["Bearer lmstudio", f"Bearer {KEY}", "shop"]
        assert one["model"] == model
