"""The gateway's units: configuration, dependencies and permissions."""

import json
import os
import stat
import subprocess
from pathlib import Path
from typing import Any

import pytest

from corral.core.redis.settings import RedisSettings
from corral.gateway.settings import AgentEntry, GatewaySettings
from corral.local.saying.gateway import HOST_TOKEN_FILE
from tests.nix import hosts, nix, options_page, refused_gateway, render, rendered_hosts, verify
from tests.nix.render.outputs import BuildError

EXAMPLE = nix.EXAMPLES / "bridge-and-gateway.nix"
OTHER_HOST = nix.EXAMPLES / "two-hosts" / "agents.nix"
PROXY = "a2a-gateway-listen.service"
SCRIPT = nix.ROOT / "modules" / "common" / "make-tokens.sh"
GATEWAY, TOKENS = "a2a-gateway.service", "a2a-gateway-tokens.service"
EXPOSURE_MAX = 2.0


def lines(unit: str) -> list[str]:
    return rendered_hosts.rendered(EXAMPLE).units[unit].splitlines()


def settings(host: render.Rendered) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(host.etc["a2a-gateway/settings.json"].text)
    return found


def rendered(folder: Path, text: str) -> render.Rendered:
    host = folder / "host.nix"
    modules = refused_gateway.gateway(text).strip("[] ")
    host.write_text(f"{{ lib, pkgs, ... }}: {modules}")
    return render.host(host)


# ---- the units ------------------------------------------------------------------------------


def test_the_gateway_joins_the_namespace_and_gets_the_passwords() -> None:
    unit = lines(GATEWAY)
    assert "NetworkNamespacePath=/run/netns/cowboy-ns" in unit
    loaded = sorted(line.partition("=")[2] for line in unit if line.startswith("LoadCredential="))
    assert loaded == [
        "client-bridge:/var/lib/a2a-gateway-tokens/bridge",
        "client-corral-say:/var/lib/a2a-gateway-tokens/corral-say",
        "redis-source.scout.a2a:/var/lib/cowboy/secrets/redis-source.scout.a2a",
    ]
    required = " ".join(line for line in unit if line.startswith("Requires="))
    assert TOKENS in required
    assert "cowboy-secrets.service" in required


def test_settings_name_the_credentials_and_hold_none() -> None:
    made = settings(rendered_hosts.rendered(EXAMPLE))
    place = "/run/credentials/a2a-gateway.service"
    assert made["agents"] == {
        "scout": {
            "source": "a2a",
            "description": "Says it louder.",
            "kind": "other",
            "turn_timeout_s": 600,
            "password_file": f"{place}/redis-source.scout.a2a",
        }
    }
    assert made["clients"] == {name: f"{place}/client-{name}" for name in ("bridge", "corral-say")}
    assert made["redis_url"] == "redis://127.0.0.1:6379"
    assert (made["socket"], made["socket_mode"]) == ("/run/a2a-gateway/socket", 0o660)


def test_the_bridge_beside_it_may_connect_and_has_the_token() -> None:
    bridge = lines("a2a-bridge.service")
    assert "SupplementaryGroups=a2a-gateway" in bridge
    assert "LoadCredential=agent-scout:/var/lib/a2a-gateway-tokens/bridge" in bridge
    assert any(line.startswith("Requires=") and TOKENS in line for line in bridge)
    assert not any("NetworkNamespacePath" in line for line in bridge)
    assert "RuntimeDirectoryMode=0750" in lines(GATEWAY)
    assert "StateDirectoryMode=0700" in lines(GATEWAY)


def test_tokens_are_made_where_the_kernels_random_numbers_can_be_read() -> None:
    """`ProcSubset=pid` hides `/proc/sys`: the unit failed at each start, and with it all others."""
    assert "/proc/sys/" in SCRIPT.read_text(encoding="utf-8")
    assert not any(line.startswith("ProcSubset") for line in lines(TOKENS))
    assert "ProcSubset=pid" in lines(GATEWAY)


@pytest.mark.parametrize(
    ("runner", "kind", "missing"),
    [
        ('kind = "acp"; command = [ "agent" ];', "acp", ["handoff", "takeback", "project"]),
        ('kind = "exec"; command = [ "corral-chat" "--model=m" ];', "chat", None),
    ],
)
def test_the_card_gets_the_kind_of_agent(tmp_path: Path, runner: str, kind: str, missing) -> None:
    host = tmp_path / "host.nix"
    change = f"services.cowboy.agents.scout.runner = lib.mkForce {{ {runner} }};"
    host.write_text(f"{{ lib, ... }}: {{ imports = [ {EXAMPLE} ]; {change} }}")
    scout = settings(render.host(host))["agents"]["scout"]
    assert (scout["kind"], scout.get("missing_commands")) == (kind, missing)


def test_the_unit_always_restarts() -> None:
    for line in ("Type=notify", "Restart=always", "StartLimitIntervalSec=0", "WatchdogSec=60s"):
        assert line in lines(GATEWAY)


@pytest.mark.parametrize("unit", [GATEWAY, TOKENS])
def test_little_is_exposed(unit: str) -> None:
    assert verify.exposure(rendered_hosts.rendered(EXAMPLE), unit) <= EXPOSURE_MAX


def test_metrics_are_written_where_those_of_the_agents_are(tmp_path: Path) -> None:
    more = 'settings.open_tasks_max = 7; }; services.cowboy.metrics.directory = "/var/lib/m"; x = {'
    host = rendered(tmp_path, more.removesuffix(" x = {") + " services.a2a-gateway = {")
    assert settings(host)["metrics_dir"] == "/var/lib/m"
    assert settings(host)["open_tasks_max"] == 7
    unit = host.units[GATEWAY].splitlines()
    assert "SupplementaryGroups=corral-metrics" in unit
    assert "ReadWritePaths=/var/lib/m" in unit


# ---- for other hosts --------------------------------------------------------------------------


def test_nobody_else_is_listened_to_unless_that_is_wanted() -> None:
    units = rendered_hosts.rendered(EXAMPLE).units
    assert not [name for name in units if name.startswith("a2a-gateway-listen")]
    assert "base_url" not in settings(rendered_hosts.rendered(EXAMPLE))


def test_the_tcp_proxy_forwards_to_the_socket() -> None:
    host = rendered_hosts.rendered(OTHER_HOST)
    listening = host.units["a2a-gateway-listen.socket"].splitlines()
    assert [line for line in listening if line.startswith("ListenStream")] == [
        "ListenStream=192.0.2.20:8080"
    ]
    assert "FreeBind=true" in listening
    assert "sockets.target.wants/a2a-gateway-listen.socket" in host.unit_links
    proxy = host.units[PROXY].splitlines()
    (start,) = (line for line in proxy if line.startswith("ExecStart="))
    assert start.endswith("/lib/systemd/systemd-socket-proxyd /run/a2a-gateway/socket")
    assert "SupplementaryGroups=a2a-gateway" in proxy
    assert "PrivateNetwork=true" in proxy
    assert verify.exposure(host, PROXY) <= EXPOSURE_MAX


def test_the_cards_name_where_the_gateway_is_reached(tmp_path: Path) -> None:
    assert settings(rendered_hosts.rendered(OTHER_HOST))["base_url"] == "http://192.0.2.20:8080"
    listen = 'listen = [ "192.0.2.20:8080" ];'
    named = rendered(tmp_path, f'{listen} settings.base_url = "https://a.example.org";')
    assert settings(named)["base_url"] == "https://a.example.org"


# ---- settings -------------------------------------------------------------------------------


def test_every_setting_of_the_program_has_an_option() -> None:
    """A setting that the program gains or loses is missed here, not on a host."""
    prefix = "services.a2a-gateway."
    names = [
        option["name"].removeprefix(prefix)
        for option in options_page.options()
        if option["name"].startswith(prefix)
    ]
    typed = {name.removeprefix("settings.") for name in names if name.startswith("settings.")}
    ours = {
        *("socket", "socket_mode", "state_dir", "redis_url", "metrics_dir"),
        *("agents", "clients"),
        *("listen", "tls", "tls_cert_file", "tls_key_file"),  # the module forwards to the socket
        *RedisSettings.model_fields,
    }
    assert typed | ours == set(GatewaySettings.model_fields)
    assert not typed & ours
    agent = {one.removeprefix("agents.<name>.") for one in names if one.startswith("agents.<name>")}
    assert {one for one in agent if "." not in one} | {
        "password_file",
        "turn_timeout_s",
        "approval_timeout_s",
        "prompt_max_bytes",
        "schedule_tool",
        "shared_files",
        "kind",
        "missing_commands",
        "follows_pulls",
        "issue_processes",
    } == set(AgentEntry.model_fields)


def test_settings_that_the_program_refuses_fail_the_build(tmp_path: Path) -> None:
    with pytest.raises(BuildError, match=r"tomorrow"):
        rendered(tmp_path, "settings.tomorrow = 1;")


def test_say_reads_the_token_that_the_modules_generate():
    assert f"LoadCredential=client-corral-say:{HOST_TOKEN_FILE}" in lines(GATEWAY)
    assert f'Environment="TOKENS=bridge {HOST_TOKEN_FILE.name}"' in lines(TOKENS)


EXTERNAL = 'services.cowboy.redis.external.url = "redis://192.0.2.9:6379";'
# The settings, more of the host, and which settings get a warning and a refusal.
LISTENERS = {
    "none": ('listen = "";', "", [], []),
    "wildcard": ('listen = "0.0.0.0:8443";', "", ["listen"], []),
    "loopback": ('listen = "127.0.0.1:8443"; tls = false;', "", ["listen", "tls"], []),
    "only TLS": (
        'tls_cert_file = "/c"; tls_key_file = "/k";',
        "",
        ["tls_cert_file", "tls_key_file"],
        [],
    ),
    "the host's address": ('listen = "192.0.2.20:8443";', "", ["listen"], ["listen"]),
    "IPv6": ('listen = "[::]:8443";', "", ["listen"], ["listen"]),
    "no namespace": ('listen = "192.0.2.20:8443"; tls_cert_file = "/c";', EXTERNAL, [], []),
}


def test_an_unreachable_listener_warns_and_is_refused_only_if_it_cannot_bind():
    modules = {
        name: refused_gateway.gateway(f"settings = {{ {text} }};", more)
        for name, (text, more, _, _) in LISTENERS.items()
    }
    found = hosts.evaluate(modules, f"[ config.warnings ({hosts.FAILED}) ]")
    for name, (_, _, *expected) in LISTENERS.items():
        for messages, names in zip(found[name], expected, strict=True):
            options = [message.partition(":")[0] for message in messages]
            assert options == [f"services.a2a-gateway.settings.{one}" for one in names], name
            assert all("use the option services.a2a-gateway.listen" in one for one in messages)


# ---- the script -----------------------------------------------------------------------------


def make(folder: Path, tokens: str) -> None:
    subprocess.run(
        ["bash", str(SCRIPT)],
        env={"PATH": os.environ["PATH"], "STATE_DIRECTORY": str(folder), "TOKENS": tokens},
        timeout=60,
        check=True,
    )


def test_tokens_are_made_once_and_differ_and_nobody_else_reads_them(tmp_path: Path) -> None:
    make(tmp_path, "ann bob")
    first = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert set(first) == {"ann", "bob"}
    assert len(set(first.values())) == 2
    assert all(len(token) == 73 for token in first.values())
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.iterdir()} == {0o400}
    (tmp_path / "bob").unlink()
    (tmp_path / "bob.new").write_text("of a killed start")
    make(tmp_path, "ann bob")
    again = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert again["ann"] == first["ann"]
    assert again["bob"] != first["bob"]
    assert set(again) == {"ann", "bob"}
