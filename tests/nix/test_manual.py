"""The Nix snippets of the how-to guides evaluate without a failed assertion."""

import re

import pytest

from tests.nix import hosts, nix

NAMES = ("nixos-host", "add-agent", "nixos-isolation", "bridge", "tamq-sessions")
PAGES = ["README.md", *(f"docs/how-to/{name}.md" for name in NAMES)]
SYNAPSE = """{ services.matrix-synapse = {
  enable = true; settings = { server_name = "example.org"; database.name = "sqlite3"; };
}; }"""
PRESET = "{ services.corral.enable = true; }"
# The host that a page's fragments extend.
CONTEXT = {
    "docs/how-to/nixos-isolation.md": f"{PRESET} {SYNAPSE}",
    "docs/how-to/add-agent.md": f"{PRESET} {SYNAPSE}",
    "docs/how-to/tamq-sessions.md": f"{PRESET} {SYNAPSE}",
    "docs/how-to/bridge.md": SYNAPSE,
}


def module(snippet):
    snippet = snippet.replace("corral.nixosModules.default", "").replace(
        "${./", "${builtins.toFile "
    )
    snippet = snippet.replace("import inputs.unstable", "(_: pkgs)")
    snippet = snippet.replace("my-agent.py}", '"my-agent.py" ""}')
    body = snippet if snippet.startswith("{") else f"{{ {snippet} }}"
    return f"({{ config, pkgs, ... }}: {body})"


def read_snippets(page):
    return re.findall(r"(?ms)^```nix\n(.*?)^```", (nix.ROOT / page).read_text())


@pytest.mark.parametrize("page", ["README.md", "docs/how-to/nixos-host.md"])
def test_a_first_host_has_a_budget_and_an_operator(page):
    settings = hosts.one(
        f"[ {module(read_snippets(page)[0])} ]", "config.services.a2a-bridge.settings"
    )
    assert settings["operator"] == "@alice:matrix.example.org"
    assert settings["order"] == "conversation"
    assert settings["unprompted_budget"]["runs"]


def test_the_page_on_pull_requests_shows_its_template_of_at_most_15_lines():
    template = (nix.EXAMPLES / "templates/pull-requests/corral.nix").read_text()
    assert read_snippets("docs/how-to/nixos-pull-requests.md") == [template]
    assert len(template.splitlines()) <= 15
    agent = "config.services.cowboy.agents.claude"
    wanted = f"[ ({hosts.FAILED}) config.warnings {agent}.egress.allowedHosts {agent}.isolate ]"
    assert hosts.one(f"[ ({template}) ]", wanted) == [[], [], [], True]


@pytest.mark.parametrize("page", PAGES)
def test_the_snippets_of_a_page_form_a_valid_host(page):
    snippets = read_snippets(page)
    assert snippets
    text = "".join(snippets)
    if "claude-agent-acp" in text:  # the stub has no licences
        assert 'allowUnfreePackages = [ "claude-code" ]' in text
    modules = " ".join([*map(module, snippets), CONTEXT.get(page, "")])
    wanted = f"{{ failed = {hosts.FAILED}; units = lib.attrNames config.systemd.units; }}"
    host = hosts.one(f"[ {modules} ]", wanted)
    assert host["failed"] == []
    assert {"a2a-bridge.service", "tamq-alice.service"} & set(host["units"])
