"""`unattended` sets what `--unattended` saves, and work that a forge starts has a budget."""

import json

import pytest

from corral.bridge.settings import AgentSettings
from corral.local.config.description import BRIDGE_DEFAULTS
from corral.local.config.unattended import choose_settings
from tests.nix import hosts
from tests.nix.test_preset import SYNAPSE

SHOP = {"shop": {"path": "/srv/shop"}}
TOKEN = "CLAUDE_CODE_OAUTH_TOKEN"
# An agent's runner, the name of its API, and the variable of that key.
AGENTS = {
    "claude": ({"preset": "claude", "projects": SHOP}, "anthropic", "ANTHROPIC_API_KEY"),
    "codex": ({"preset": "codex"}, "openai", "OPENAI_API_KEY"),
    "gemini": ({"preset": "gemini"}, "gemini", "GEMINI_API_KEY"),
    "opencode": ({"preset": "opencode"}, "anthropic", "ANTHROPIC_API_KEY"),
    "subscription": ({"preset": "claude"}, "anthropic", TOKEN),
    "tools-key": ({"preset": "claude"}, "openai", "OPENAI_API_KEY"),
    "cloud": (
        {"preset": "claude", "environment": {"CLAUDE_CODE_USE_VERTEX": "1"}},
        *("anthropic", "ANTHROPIC_API_KEY"),
    ),
    "variable": (
        {"preset": "codex", "environment": {"INITIAL_AGENT_MODE": "read-only"}},
        *("openai", "OPENAI_API_KEY"),
    ),
    "command": (
        {"kind": "acp", "command": ["/bin/codex-acp"], "projects": SHOP | {"b": {"path": "/b"}}},
        *("openai", "OPENAI_API_KEY"),
    ),
    "own": (
        {"preset": "claude", "mode": "plan", "task_cost_max": 3, "auto_continue": False},
        *("anthropic", "ANTHROPIC_API_KEY"),
    ),
}
DEFAULT_BUDGET = BRIDGE_DEFAULTS["unprompted_budget"]
BRIDGE = 'builtins.fromJSON config.environment.etc."a2a-bridge/settings.json".source.text'
RUNNERS = """lib.mapAttrs (name: _:
  (builtins.fromJSON config.environment.etc."cowboy/${name}/sources.json".source.text)
    .sources.a2a.runner
) config.services.cowboy.agents"""


def host(text):
    return f"[ ({{ lib, ... }}: {{ services.corral.enable = true; {SYNAPSE} {text} }}) ]"


def declare(*, unattended):
    agents = {
        name: {
            "unattended": unattended,
            "runner": runner,
            "apis": {api: {"keyFile": "/run/key", "keyVariable": variable}},
        }
        for name, (runner, api, variable) in AGENTS.items()
    }
    return host(f"services.cowboy.agents = builtins.fromJSON ''{json.dumps(agents)}'';")


def test_the_option_sets_what_the_flag_saves():
    wanted = f"{{ runners = {RUNNERS}; failed = {hosts.FAILED}; }}"
    modules = {"off": declare(unattended=False), "on": declare(unattended=True)}
    found = hosts.evaluate(modules, wanted)
    assert found["on"]["failed"] == []
    for name, (runner, _, _) in AGENTS.items():
        saved = choose_settings(runner | {"isolate": True})
        assert found["on"]["runners"][name] == found["off"]["runners"][name] | saved, name
    claude = found["on"]["runners"]["claude"]
    assert claude["mode"] == "auto"


def test_an_agent_that_may_be_counted_gets_the_daily_limit():
    text = """services.cowboy.agents = lib.genAttrs [ "on" "off" "own" "plain" ] (name: {
      isolate = name != "plain";
      runner.preset = "claude";
    });
    services.a2a-bridge.agents.own.budget.cost = 300;
    services.a2a-bridge.agents.off.daily_cost_max = false;
    services.a2a-bridge.agents.remote.url = "https://agents.example.org/remote/";"""
    agents = hosts.one(host(text), BRIDGE)["agents"]
    limits = {name: AgentSettings(**agent).daily_cost_max for name, agent in agents.items()}
    assert limits == {"on": 100, "off": False, "own": None, "plain": None, "remote": 100}


def test_it_isolates_reaches_a_sources_runner_and_yields_to_any_value():
    text = """services.cowboy.agents.a = {
      unattended = true;
      apis.anthropic.keyFile = "/run/key";
      sources.a2a.runner = {
        preset = "claude"; turn_timeout_s = lib.mkDefault 60; task_cost_max = false;
      };
      sources.echo.runner.kind = "echo";
    };"""
    wanted = f"""{{
      runners = {RUNNERS}; failed = {hosts.FAILED};
      inherit (config.services.cowboy.agents.a) isolate;
    }}"""
    found = hosts.one(host(text), wanted)
    assert (found["failed"], found["isolate"]) == ([], True)
    runner = found["runners"]["a"]
    assert (runner["mode"], runner["turn_timeout_s"]) == ("auto", 60)
    assert runner["task_cost_max"] is False


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ('runner.preset = "claude"; isolate = false;', "needs isolate = true"),
        ('runner.kind = "echo";', "needs a coding agent"),
    ],
)
def test_it_refuses_what_the_flag_refuses(options, problem):
    (message,) = hosts.failed(
        host(f"services.cowboy.agents.a = {{ unattended = true; {options} }};")
    )
    assert message.startswith(f"services.cowboy.agents.a.unattended: {problem}")


def declare_project(name, settings):
    project = f'{{ path = "/srv/shop"; tokenFile = "/run/token"; {settings} }}'
    runner = f'{{ preset = "claude"; projects.shop = {project}; }}'
    return f"services.cowboy.agents.{name} = {{ isolate = true; runner = {runner}; }};"


STEERED = (
    declare_project("label", 'issue_label = "corral";')
    + declare_project("fix", 'follow = "fix";')
    + declare_project("quiet", "")
    + 'services.cowboy.agents.night = { unattended = true; runner.preset = "claude"; };'
)


@pytest.mark.parametrize(
    ("settings", "steered", "others"),
    [
        ("", DEFAULT_BUDGET, None),
        ("settings.unprompted_budget = { };", DEFAULT_BUDGET, {}),
        ("recommendedSettings = true; settings.unprompted_budget = null;", DEFAULT_BUDGET, None),
        ("settings.unprompted_budget.cost = 50;", {"cost": 50}, {"cost": 50}),
        (
            'agents = lib.genAttrs [ "label" "fix" "night" ] (_: { unprompted_budget.runs = 5; });',
            {"runs": 5},
            None,
        ),
    ],
)
def test_work_from_a_forge_has_the_default_budget_or_the_hosts_own(settings, steered, others):
    bridge = hosts.one(host(f"{STEERED} services.a2a-bridge = {{ {settings} }};"), BRIDGE)
    budgets = {
        name: agent.get("unprompted_budget", bridge.get("unprompted_budget"))
        for name, agent in bridge["agents"].items()
    }
    assert budgets == {"label": steered, "fix": steered, "night": steered, "quiet": others}
    assert bridge["agents"]["fix"].keys() <= AgentSettings.model_fields.keys()


def test_a_host_without_the_bridge_says_where_the_budget_belongs():
    warnings = hosts.one(host(f"{STEERED} services.a2a-bridge.enable = false;"), "config.warnings")
    warned = [text.partition(":")[0] for text in warnings if "unprompted_budget" in text]
    assert warned == ["services.cowboy.agents.fix", "services.cowboy.agents.label"]


def test_so_does_a_host_whose_bridge_has_the_agent_at_another_address():
    moved = """services.a2a-bridge.agents = {
      fix.url = "https://agents.example.org/a2a/fix/";
      label = { url = "https://agents.example.org/a2a/label/"; unprompted_budget.cost = 5; };
    };"""
    warnings = hosts.one(host(f"{STEERED} {moved}"), "config.warnings")
    warned = [text.partition(":")[0] for text in warnings if "unprompted_budget" in text]
    assert warned == ["services.cowboy.agents.fix"]
