"""`isolate` changes only its own agent, and options that would expose a token are refused."""

import json

import pytest

from corral.cowboy.config import parse_sources
from corral.cowboy.runner_plans import build_plans
from corral.runner.spending.countable import find_bypass
from tests.nix import hosts, nix
from tests.nix.test_egress import evaluate

SHOP = """agents.b.sources.s = { };
  agents.b.runner = {
    kind = "acp"; command = [ "x" ];
    projects.my-shop = { path = "/srv/shop"; tokenFile = "/run/token"; };
  }"""
ISOLATED = f"{SHOP}; agents.b.isolate = true"
TOKEN = "b.runner.projects.my-shop.tokenFile"
EXPOSED = f"{TOKEN}: runs could read this token"
CAPPED = """agents.b.sources.s = { };
  agents.b.runner = { preset = "claude"; task_cost_max = 2.5; }"""
KEYED = f'{CAPPED}; agents.b.isolate = true; agents.b.apis.anthropic.keyFile = "/run/key"'
UNCOUNTED = "b.runner.task_cost_max: cannot be enforced:"


def inspect(text, wanted):
    return hosts.one(f"[ ({hosts.AGENT}) {{ services.cowboy = {{ {text}; }}; }} ]", wanted)


@pytest.mark.suite("ci")
def test_only_the_isolated_runner_is_relaxed():
    wanted = "lib.mapAttrs (_: unit: unit.serviceConfig) config.systemd.services"
    agent = 'agents.b.sources.s.runner.kind = "echo"'
    before = inspect(agent, wanted)
    after = inspect(f"{agent}; agents.b.isolate = true", wanted)
    assert [unit for unit in before if before[unit] != after[unit]] == ["cowboy-runner-b"]
    old = before["cowboy-runner-b"]
    new = after["cowboy-runner-b"]
    assert {key for key in old | new if old.get(key) != new.get(key)} == {
        *("ExecStart", "ProtectHostname", "ProtectKernelLogs", "ProtectKernelTunables"),
        *("RestrictSUIDSGID", "SystemCallFilter"),
    }
    assert new["SystemCallFilter"] == [*old["SystemCallFilter"], "setdomainname", "sethostname"]


@pytest.mark.suite("ci")
def test_a_token_is_loaded_and_watched_but_not_shown():
    host = inspect(
        f'{ISOLATED}; agents.b.credentials.wiki = "/run/wiki"',
        f"""{{
          failed = {hosts.FAILED};
          isolation = config.environment.etc."cowboy/b/isolation.json".text;
          loaded = config.systemd.services.cowboy-runner-b.serviceConfig.LoadCredential;
          watched = config.services.corral.watchedSecrets.cowboy-runner-b;
        }}""",
    )
    isolation = json.loads(host["isolation"])
    assert host["failed"] == []
    assert host["loaded"] == ["forge-token-my-shop:/run/token", "wiki:/run/wiki"]
    assert isolation["credentials"] == ["wiki"]
    assert isolation["tokens"] == {"FORGE_TOKEN_MY_SHOP": "forge-token-my-shop"}
    assert isolation["hidden"] == host["watched"] == ["/run/token", "/run/wiki"]


@pytest.mark.parametrize(
    ("text", "start"),
    [
        (SHOP, "b.isolate: must be true for a project's tokenFile"),
        ('agents.a.egress.askableHosts = [ "a.test" ]', "a.egress.askableHosts: needs isolate"),
        ('agents.a.sandbox.readable = [ "/srv" ]', "a.sandbox.readable: needs isolate"),
        pytest.param(
            f'{ISOLATED}; agents.b.credentials.x = "/run/token"',
            EXPOSED,
            marks=pytest.mark.suite("ci"),
        ),
        (f'{ISOLATED}; agents.a.environmentFiles = [ "/run//./token" ]', EXPOSED),
        (f'{ISOLATED}; agents.b.sandbox.readable = [ "/run/token" ]', EXPOSED),
        (f'{ISOLATED}; agents.b.credentials.forge-token-my-shop = "/x"', f"{TOKEN}: needs the"),
        (ISOLATED.replace("path =", 'checkout = "shared"; path ='), f"{TOKEN}: needs checkout"),
        (CAPPED, f"{UNCOUNTED} only the proxy of isolate"),
        (f"{CAPPED}; agents.b.isolate = true", f"{UNCOUNTED} the agent has no API key"),
        (
            f'{KEYED}; agents.b.runner.environment.CLAUDE_CODE_USE_VERTEX = "1"',
            f"{UNCOUNTED} with CLAUDE_CODE_USE_VERTEX",
        ),
        (f'{ISOLATED}; agents.b.owner = "@a:b"', "b.owner: must write through"),
        (
            f'{ISOLATED}; agents.b.sources.t.runner = {{ kind = "tamq"; repo = "x"; }}',
            "b.isolate: cannot confine",
        ),
        (
            f"""{ISOLATED}; agents.b.sources.t.runner = {{ kind = "acp"; command = [ "x" ];
              projects.my-shop = {{ path = "/srv/shop"; tokenFile = "/run/other"; }}; }}""",
            f"{TOKEN}: a different project",
        ),
    ],
)
def test_an_assertion_names_the_option(text, start):
    messages = evaluate(text)
    assert any(one.startswith(f"services.cowboy.agents.{start}") for one in messages), messages


@pytest.mark.parametrize(
    "text",
    [
        f'{ISOLATED}; agents.b.egress.askableHosts = [ "*" ]',
        ISOLATED.replace("/run/token", "/nix/store/token"),
    ],
)
def test_a_bare_wildcard_and_a_token_in_the_store_are_refused(text):
    with pytest.raises(nix.NixError, match=r"(askableHosts|tokenFile).* is not of type"):
        evaluate(text)


@pytest.mark.parametrize(
    ("preset", "api"),
    [("claude", "anthropic"), ("codex", "openai"), ("gemini", "gemini"), ("opencode", "openai")],
)
def test_the_runner_can_count_an_agent_with_an_api_proxy(preset, api):
    prices = 'agents.b.runner.prices."m-1.5" = { input_mtok = 0; output_mtok = 0.5; }'
    text = KEYED.replace("claude", preset).replace("anthropic", api)
    host = inspect(
        f"{text}; {prices}",
        f"""{{
          failed = {hosts.FAILED};
          sources = config.environment.etc."cowboy/b/sources.json".source.text;
          variables = config.systemd.services.cowboy-runner-b.environment;
        }}""",
    )
    assert host["failed"] == []
    plan = build_plans(parse_sources(host["sources"]), host["variables"])["s"]
    assert (plan.task_cost_max, plan.prices["m-1.5"]["output_mtok"]) == (2.5, 0.5)
    assert find_bypass(plan.command, plan.environment) == ""
