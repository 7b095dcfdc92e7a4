"""The modules warn of a mode in which no person approves the agent's commands."""

import json

from corral.local.config.mode_warnings import check_agent
from corral.runner.vendors.default import Freedom
from corral.runner.vendors.registry import VENDORS
from tests.nix import hosts

MODES = {
    f"{vendor.keyword}-{mode.lower()}": (vendor.keyword, mode, freedom)
    for vendor in VENDORS
    for mode, freedom in vendor.mode_freedom.items()
}
AGENTS = "".join(
    f'{name}.runner = {{ preset = "{preset}"; mode = "{mode}"; permissions = "deny"; }};'
    for name, (preset, mode, _) in MODES.items()
)
HOST = f"""[ {{
  services.corral.enable = true;
  services.matrix-synapse = {{ enable = true; settings.server_name = "m.test"; }};
  services.cowboy.agents = {{ {AGENTS} a.runner = {{ preset = "claude"; modes = [ "auto" ]; }}; }};
  services.a2a-bridge.schedules = let
    job = {{ agent = "a"; room = "@me:m.test"; when = "every day at 08:00"; prompt = "Go"; }};
  in {{ alone = job; owned = job // {{ owner = "@me:m.test"; }}; }};
}} ]"""


def test_the_modules_warn_of_the_same_modes_as_the_doctor():
    unattended, *denied = hosts.evaluate({"host": HOST}, "config.warnings")["host"]
    assert "services.a2a-bridge.schedules.alone" in unattended
    warned = {text.partition(":")[0].removeprefix("services.cowboy.agents.") for text in denied}
    assert warned == {name for name, (*_, freedom) in MODES.items() if freedom >= Freedom.REVIEWED}


def test_both_find_the_first_mode_from_the_command_and_its_environment():
    full_access = {"environment": {"INITIAL_AGENT_MODE": "agent-full-access"}}
    unasked = {
        "variable": {"preset": "codex", **full_access},
        "default": {"command": ["npx", "@agentclientprotocol/claude-agent-acp@1.0"]},
        "unknown": {"command": ["env", "A=/bin/codex-acp", "wrapper"], "mode": "auto"},
    }
    asking = {"replaced": {"mode": "read-only", **full_access}, "own": {"mode": "workspace-write"}}
    common = {"kind": "acp", "command": ["/bin/codex-acp"], "permissions": "deny"}
    agents = {
        name: {"runner": common | own, "sources": {"a": {}}}
        for name, own in (unasked | asking).items()
    }
    options = json.dumps({"services": {"cowboy": {"enable": True, "agents": agents}}})
    warnings = str(hosts.one(f"[ (builtins.fromJSON ''{options}'') ]", "config.warnings"))
    for name, agent in agents.items():
        findings = list(check_agent(name, agent["runner"], {}, is_exposed=False))
        assert (f"agents.{name}:" in warnings) == bool(findings) == (name in unasked), name


def test_the_modules_warn_of_a_subscription_that_can_serve_a_second_person():
    host = """[ {
      services.corral.enable = true;
      services.matrix-synapse = { enable = true; settings.server_name = "m.test"; };
      services.cowboy.agents = let
        agent = keyVariable: {
          runner.preset = "claude";
          apis.anthropic = { keyFile = "/run/key"; inherit keyVariable; };
        };
        token = agent "CLAUDE_CODE_OAUTH_TOKEN";
      in { open = token; team = token; own = token; keyed = agent "ANTHROPIC_API_KEY"; };
      services.a2a-bridge.agents.team.allowed_senders = [ "@*:m.test" ];
      services.a2a-bridge.agents.own.allowed_senders = [ "@me:m.test" ];
    } ]"""
    warned = [text.split(".")[3] for text in hosts.one(host, "config.warnings")]
    assert warned == ["open", "team"]
