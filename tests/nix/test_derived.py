"""Values that the modules derive: the homeserver's URL, timeouts, presets and forwarding."""

import json

import pytest

from corral.cowboy.config import parse_sources
from tests.nix import hosts, nix

PRESET = """{ services.corral.enable = true;
  services.matrix-synapse = { enable = true; settings.server_name = "m.test"; };
  services.cowboy.agents.e.runner.kind = "echo"; }"""
FILES = """lib.mapAttrs (_: name: config.environment.etc.${name}.source.text) {
  bridge = "a2a-bridge/settings.json";
  gateway = "a2a-gateway/settings.json";
  sources = "cowboy/a/sources.json";
}"""

FORWARDING = 'boot.kernel.sysctl."net.ipv4.conf.all.forwarding"'
# The stub has no networkd.
NETWORKD = """
  imports = [ { options.systemd.network = lib.mkOption { type = lib.types.anything; }; } ];
  systemd.network.%s;"""


def host(text):
    return f"[ {PRESET} ({{ lib, ... }}: {{ {text} }}) ]"


def files(runner, more=""):
    found = hosts.one(host(f"services.cowboy.agents.a.runner = {{ {runner} }}; {more}"), FILES)
    source = parse_sources(found["sources"]).sources["a2a"]
    return json.loads(found["bridge"]), json.loads(found["gateway"]), source


def listeners(addresses, tls="false"):
    return host(f"""services.matrix-synapse.settings.listeners = [
      {{ path = "/run/s"; port = null; tls = null; resources = [ {{ names = [ "client" ]; }} ]; }}
      {{ port = 8448; tls = false; resources = [ {{ names = [ "federation" ]; }} ]; }}
      {{ port = 8118; tls = {tls}; bind_addresses = [ {addresses} ];
         resources = [ {{ names = [ "client" ]; }} ]; }} ];""")


@pytest.mark.parametrize(
    ("addresses", "reached"),
    [
        ('"::1"', "[::1]"),
        ('"::"', "[::1]"),
        ('"0.0.0.0"', "127.0.0.1"),
        ('"192.0.2.1" "127.0.0.1"', "127.0.0.1"),
        ('"192.0.2.1"', "192.0.2.1"),
        ('"2001:db8::1"', "[2001:db8::1]"),
    ],
)
def test_the_homeserver_url_follows_the_client_listener(addresses, reached):
    url = hosts.one(listeners(addresses), "config.services.a2a-bridge.homeserver.url")
    assert url == f"http://{reached}:8118"


def test_a_tls_listener_needs_an_explicit_url():
    (message,) = hosts.failed(listeners('"::1"', tls="true"))
    assert message.startswith("services.a2a-bridge.homeserver.url: is required")


@pytest.mark.parametrize(("version", "refusals"), [("14.9", 1), ("15.0", 0)])
def test_postgresql_must_be_15_or_later(version, refusals):
    package = f'services.postgresql.package = pkgs.postgresql // {{ version = "{version}"; }};'
    messages = hosts.failed(f"[ {PRESET} ({{ pkgs, ... }}: {{ {package} }}) ]")
    assert [one.partition(":")[0] for one in messages] == ["services.postgresql.package"] * refusals


@pytest.mark.parametrize(
    "runner",
    [
        'kind = "tamq"; repo = "r";',
        'kind = "exec"; command = [ "x" ];',
        'kind = "acp"; command = [ "x" ];',
        'kind = "exec"; command = [ "x" ]; turn_timeout_s = 7200;',
    ],
)
def test_the_agents_limits_go_into_the_card_only(runner):
    bridge, gateway, source = files(runner)
    assert gateway["agents"]["a"]["turn_timeout_s"] == source.runner.turn_timeout_s
    assert "task_timeout_s" not in bridge | bridge["agents"]["a"]
    limit = gateway["agents"]["a"].get("prompt_max_bytes", source.content_max_bytes)
    assert limit == source.content_limit_bytes
    assert gateway["agents"]["a"].get("schedule_tool", False) == (source.runner.kind == "acp")


@pytest.mark.parametrize(
    ("runner", "bridge_setting", "question_s", "wait_s"),
    [
        ("", "settings = { }", 43_200, None),
        ("approval_timeout_s = 900;", "settings = { }", 900, None),
        ("", "settings.input_wait_timeout_s = 90", 43_200, 90),
        ("", "agents.a.input_wait_timeout_s = 90", 43_200, 90),
    ],
)
def test_the_wait_for_an_answer_is_the_cards_unless_set(runner, bridge_setting, question_s, wait_s):
    more = f"services.a2a-bridge.{bridge_setting};"
    bridge, gateway, _ = files(f'preset = "codex"; {runner}', more)
    assert gateway["agents"]["a"]["approval_timeout_s"] == question_s
    assert (bridge | bridge["agents"]["a"]).get("input_wait_timeout_s") == wait_s


@pytest.mark.parametrize("scope", ["settings", "agents.a"])
def test_an_explicit_task_timeout_wins(scope):
    more = f"services.a2a-bridge.{scope}.task_timeout_s = 90;"
    bridge, _, _ = files('kind = "tamq"; repo = "r";', more)
    assert (bridge | bridge["agents"]["a"])["task_timeout_s"] == 90


def test_an_unset_allow_list_is_left_to_the_bridge_and_an_empty_one_is_kept():
    bridge, _, _ = files('kind = "echo";', "services.a2a-bridge.settings.allowed_inviters = [ ];")
    assert "allowed_senders" not in bridge
    assert bridge["allowed_inviters"] == []


@pytest.mark.parametrize("name", ["claude", "codex", "gemini", "opencode"])
def test_a_preset_expands_and_can_be_extended(name):
    preset = json.loads(nix.PRESETS.read_text())[name]["runner"]
    _, _, source = files(f'preset = "{name}"; permissions = "deny"; environment.MORE = "x";')
    environment = preset.get("environment", {}) | {"MORE": "x"}
    expected = preset | {"permissions": "deny", "environment": environment}
    assert source.runner.model_dump(mode="json", exclude_unset=True) == expected
    assert source.progress
    assert source.late_output


@pytest.mark.parametrize(
    ("more", "restricted"),
    [
        ("", True),
        ('networking.nat.internalInterfaces = [ "wg0" ];', False),
        ('boot.kernel.sysctl."net.ipv4.ip_forward" = 1;', False),
        (f"{FORWARDING} = true;", False),
        (f"{FORWARDING} = lib.mkForce true;", False),
        (f"{FORWARDING} = lib.mkOverride 98 true;", False),  # as Docker's module does
        (f"{FORWARDING} = lib.mkOverride 99 true;", True),  # as NAT does
        (f"{FORWARDING} = lib.mkIf false true;", True),
        (f"{FORWARDING} = lib.mkDefault false;", True),
        (NETWORKD % 'networks.lan.networkConfig.IPMasquerade = "ipv4"', False),
        (NETWORKD % 'networks.lan.networkConfig.IPMasquerade = "ipv6"', True),
        (NETWORKD % "config.networkConfig.IPv4Forwarding = true", False),
    ],
)
def test_forwarding_is_restricted_unless_the_host_is_a_router(more, restricted):
    egress = 'services.cowboy.namespace.egress = [ { address = "203.0.113.0/24"; port = 1; } ];'
    rules = hosts.one(
        host(egress + more), 'config.environment.etc."cowboy/namespace-host.nft".text'
    )
    assert ("policy drop" in rules) is restricted


def test_persistent_directories_cover_every_state_directory():
    kept, used = hosts.one(
        host("services.tamq.users.e = { };"),
        """[ config.services.corral.persistentDirectories (lib.concatMap
          (unit: lib.toList (unit.serviceConfig.StateDirectory or [ ]))
          (lib.attrValues config.systemd.services)) ]""",
    )
    assert len(used) >= 7
    assert {f"/var/lib/{name.partition('/')[0]}" for name in used} <= set(kept)
