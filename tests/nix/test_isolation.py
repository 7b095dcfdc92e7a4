"""`isolate` changes only its own agent, and options that would expose a token are refused."""

import json

import pytest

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
