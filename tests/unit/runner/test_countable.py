"""Where the proxy can count, and what the runner says about a cap elsewhere."""

import json

import pytest

from corral.core.errors import ConfigError
from corral.cowboy.runner_plans import build_plans
from corral.local.stack.own_agent import Chat
from corral.runner import prerequisites
from corral.runner.environment import Inheritance
from corral.runner.network.plan import NetworkPlan
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.spending.countable import find_bypass
from corral.runner.spending.counting import Counting
from corral.runner.spending.tally import Terms
from tests.unit.runner.test_plan import sources

CLAUDE = ["claude-agent-acp"]
CODEX = ["codex-acp"]
GEMINI = ["gemini", "--acp"]
OPENCODE = ["opencode", "acp"]
LOCAL = "http://127.0.0.1:11434"
CHAT = Chat(LOCAL, "house-model").build_command()
ANTHROPIC = {"ANTHROPIC_API_KEY": "key"}
OPENAI = {"OPENAI_API_KEY": "key"}


def codex_provider(**keys):
    config = {"model_provider": "own", "model_providers": {"own": {"base_url": LOCAL, **keys}}}
    return {"CODEX_CONFIG": json.dumps(config)}


def opencode_model(model, **options):
    provider = {"own": {"options": options}} if options else {}
    return {"OPENCODE_CONFIG_CONTENT": json.dumps({"model": model, "provider": provider})}


@pytest.mark.parametrize(
    ("command", "variables"),
    [
        (CLAUDE, ANTHROPIC),
        (CLAUDE, {"CLAUDE_CODE_OAUTH_TOKEN": "token"}),
        (CLAUDE, {"ANTHROPIC_AUTH_TOKEN": "key", "ANTHROPIC_BASE_URL": LOCAL}),
        (CLAUDE, ANTHROPIC | {"CLAUDE_CODE_USE_BEDROCK": "0", "OPENAI_BASE_URL": LOCAL}),
        (CODEX, OPENAI),
        (CODEX, {"OWN_KEY": "key"} | codex_provider(env_key="OWN_KEY")),
        (GEMINI, {"GEMINI_API_KEY": "key"}),
        (OPENCODE, ANTHROPIC),
        (OPENCODE, ANTHROPIC | opencode_model("anthropic/claude-sonnet-5-5")),
        (OPENCODE, {"OPENROUTER_API_KEY": "key"} | opencode_model("openrouter/some/model")),
        (OPENCODE, {"OWN": "key"} | opencode_model("own/model", baseURL=LOCAL, apiKey="{env:OWN}")),
        (CHAT, OPENAI),
        (["./wrapper"], ANTHROPIC),
    ],
)
def test_calls_with_a_key_are_counted(command, variables):
    assert find_bypass(command, variables) == ""


@pytest.mark.parametrize(
    ("command", "variables", "reason"),
    [
        (CLAUDE, {}, "a login"),
        (CLAUDE, OPENAI | {"ANTHROPIC_API_KEY": " "}, "a login"),  # that key is for a tool
        (CLAUDE, ANTHROPIC | {"CLAUDE_CODE_USE_BEDROCK": "1"}, "CLAUDE_CODE_USE_BEDROCK"),
        (CLAUDE, ANTHROPIC | {"CLAUDE_CODE_USE_VERTEX": "true"}, "CLAUDE_CODE_USE_VERTEX"),
        (["./wrapper"], ANTHROPIC | {"CLAUDE_CODE_USE_BEDROCK": "1"}, "CLAUDE_CODE_USE_BEDROCK"),
        (CLAUDE, {"ANTHROPIC_BASE_URL": LOCAL}, ":11434 has no API key"),
        (CODEX, ANTHROPIC, "a login"),
        (CODEX, OPENAI | codex_provider(), ":11434 has no API key"),
        (CODEX, OPENAI | {"MODEL_PROVIDER": "amazon-bedrock"}, "amazon-bedrock"),
        (GEMINI, {"GEMINI_API_KEY": "key", "GOOGLE_GENAI_USE_VERTEXAI": "true"}, "VERTEXAI"),
        (OPENCODE, ANTHROPIC | opencode_model("amazon-bedrock/model"), "amazon-bedrock"),
        (OPENCODE, ANTHROPIC | opencode_model("groq/model"), "no API key that the proxy holds"),
        (OPENCODE, ANTHROPIC | opencode_model("own/model", baseURL=LOCAL), "11434 has no API key"),
        (CHAT, ANTHROPIC, ":11434 has no API key"),
    ],
)
def test_other_calls_are_not_and_the_reason_is_named(command, variables, reason):
    assert reason in find_bypass(command, variables)


@pytest.fixture
def plan(tmp_path):
    def plan(variables, *, is_isolated=True, **settings):
        network = NetworkPlan(records=tmp_path)
        sandbox = Sandbox(SandboxPlan(home=tmp_path, user_home=tmp_path, network=network))
        inheritance = Inheritance(variables, sandbox=sandbox if is_isolated else None)
        config = sources(kind="acp", command=CLAUDE, **settings)
        return build_plans(config, inheritance.variables).values(), inheritance

    return plan


def test_a_runner_does_not_start_with_a_cap_and_no_isolation(plan):
    prerequisites.refuse_uncounted_caps(*plan(ANTHROPIC, task_cost_max=1))
    prerequisites.refuse_uncounted_caps(*plan(ANTHROPIC, is_isolated=False))
    with pytest.raises(ConfigError, match=r"task_cost_max: .* not isolated"):
        prerequisites.refuse_uncounted_caps(*plan(ANTHROPIC, is_isolated=False, task_cost_max=1))


def test_the_doctor_reports_a_cap_without_a_key(plan):
    def list_faults(variables):
        faults = prerequisites.find_missing(*plan(variables, task_cost_max=1))
        return [fault.text for fault in faults if "task_cost_max" in fault.text]

    assert list_faults(ANTHROPIC) == []
    assert "no API key" in list_faults({})[0]


@pytest.mark.parametrize(
    ("variables", "settings", "terms"),
    [
        (ANTHROPIC, {}, Terms(25_000_000, is_billed=True)),
        (ANTHROPIC, {"task_cost_max": 40}, Terms(40_000_000, is_strict=True, is_billed=True)),
        (ANTHROPIC, {"task_cost_max": False}, Terms(is_billed=True)),
        (ANTHROPIC | {"CLAUDE_CODE_OAUTH_TOKEN": "token"}, {}, Terms(25_000_000, is_billed=True)),
        ({"CLAUDE_CODE_OAUTH_TOKEN": "token"}, {}, Terms()),
        ({"CLAUDE_CODE_OAUTH_TOKEN": "token"}, {"task_cost_max": 1}, Terms(10**6, is_strict=True)),
    ],
)
def test_the_default_cap_is_for_an_api_key(plan, tmp_path, variables, settings, terms):
    (only,), _ = plan(variables, **settings)
    assert Counting(tmp_path, only).tallies.terms == terms


@pytest.mark.parametrize("settings", [{}, {"task_cost_max": False}])
@pytest.mark.parametrize(("is_isolated", "reason"), [(True, "no API key"), (False, "not isolated")])
def test_the_default_cap_fails_no_start(plan, settings, is_isolated, reason):
    planned = plan({}, is_isolated=is_isolated, **settings)
    prerequisites.refuse_uncounted_caps(*planned)
    assert not [one for one in prerequisites.find_missing(*planned) if "task_cost_max" in one.text]
    (obstacle,) = prerequisites.list_uncounted(*planned)
    assert reason in obstacle
