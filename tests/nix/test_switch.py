"""A changed option restarts or reloads only the units that it affects."""

import subprocess
from pathlib import Path

import pytest

from corral.local.servers.wait import until
from corral.runner.protocol.restart_lock import is_switching
from tests.harness.agents.lab import write_script
from tests.nix import hosts, nix, verify

BASE = """{
  services.corral.enable = true;
  services.matrix-synapse = { enable = true; settings.server_name = "m.test"; };
  services.cowboy.hostServices.model.port = 11434;
  services.cowboy.agents.b.runner.kind = "echo";
  services.cowboy.agents.a = {
    runner = { kind = "exec"; command = [ "cat" ]; };
    egress.allowedHosts = [ "a.test" ];
    hostServices = [ "model" ];
    apis.openai.keyFile = "/run/secrets/key";
  };
}"""
UNITS = """lib.mapAttrs (name: unit: {
  inherit (config.systemd.units."${name}.service") text;
  follows = unit.requires ++ unit.bindsTo ++ unit.partOf;
}) (lib.filterAttrs (name: _: builtins.match "(a2a|corral|cowboy|matrix|redis)-.*" name != null)
  config.systemd.services)"""
BRIDGE = "a2a-bridge a2a-bridge-registration"
# Option -> restarted units, reloaded units.
CHANGES = {
    "a2a-bridge.settings.sender_rate_per_min = 5": (BRIDGE, ""),
    'a2a-bridge.agents.a.display_name = "A"': (BRIDGE, ""),
    "a2a-gateway.settings.open_tasks_max = 5": ("a2a-gateway", ""),
    "cowboy.agents.a.sources.a2a.retention_h = 48": ("cowboy-a", ""),
    "cowboy.agents.a.limits.turns_concurrent_max = 2": ("cowboy-a", ""),
    "cowboy.agents.a.settings.redis_protocol = 2": ("cowboy-a", ""),
    'cowboy.agents.a.runner.environment.X = "y"': ("cowboy-a cowboy-runner-a", ""),
    'cowboy.agents.a.resources.memoryMax = "1G"': ("cowboy-runner-a", ""),
    'cowboy.agents.a.egress.allowedHosts = [ "b.test" ]': ("", "corral-egress-a"),
    'cowboy.agents.a.apis.openai.url = "https://b.test/v1"': ("corral-api-a_openai", ""),
    'cowboy.agents.b.hostServices = [ "model" ]': ("", "cowboy-ns"),
    'cowboy.namespace.egress = [ { address = "203.0.113.7"; port = 443; } ]': ("", "cowboy-ns"),
    "cowboy.hostServices.other.port = 8080": ("", "cowboy-ns"),
    'cowboy.redis.maxmemory = "1gb"': ("redis-cowboy", ""),
    'cowboy.agents.c.runner.kind = "echo"': (
        f"{BRIDGE} a2a-gateway cowboy-a cowboy-b cowboy-secrets redis-cowboy",
        "",
    ),
}


@pytest.fixture(scope="module")
def before():
    return hosts.one(f"[ {BASE} ]", UNITS)


def switch(before, after):
    """Apply NixOS's rule for changed units, then systemd's propagation of restarts."""

    def essential(unit):
        return [line for line in unit["text"].splitlines() if "X-Reload-Triggers" not in line]

    changed = {name for name in before if before[name] != after[name]}
    restarted = {name for name in changed if essential(before[name]) != essential(after[name])}
    for _ in before:
        units = {f"{name}.service" for name in restarted}
        restarted |= {name for name, unit in before.items() if units & set(unit["follows"])}
    return restarted, changed - restarted


def list_drained(folder, before, after, action="switch"):
    """Run the pre-switch check, with the running system's units in `folder`."""
    for system, units in (("", before), (f"{folder}/new", after)):
        Path(f"{system}{folder}").mkdir(parents=True, exist_ok=True)
        for name, unit in units.items():
            Path(f"{system}{folder}/{name}.service").write_text(unit["text"])
    stubs = 'NAMESPACE_UNIT=cowboy-ns.service; systemctl() { :; }; cowboy() { echo "${@:3}"; }\n'
    script = (nix.ROOT / "modules/cowboy/drain.sh").read_text()
    script = stubs + script.replace("/etc/systemd/system", str(folder))
    argv = ["bash", "-c", script, "drain", action, folder / "new"]
    return subprocess.run(argv, check=True, capture_output=True, text=True).stdout.split()


@pytest.mark.parametrize(
    ("unit", "line", "action", "drained"),
    [
        ("cowboy-ns", "Nice=1", "test", ["a", "b"]),
        ("cowboy-ns", "Nice=1", "boot", []),
        ("cowboy-runner-a", "Description=Another", "switch", []),
        ("cowboy-runner-a", "X-RestartIfChanged=false", "switch", []),
        ("cowboy-runner-b", None, "switch", ["b"]),
    ],
)
def test_only_runners_that_will_stop_are_drained(before, tmp_path, unit, line, action, drained):
    after = dict(before)
    text = after.pop(unit)["text"]
    if line:
        after[unit] = {"text": f"{text}\n{line}\n"}
    assert list_drained(tmp_path, before, after, action) == drained


@pytest.mark.suite("ci")
def test_every_unit_that_a_switch_waits_for_has_a_timeout():
    more = """{
      services.corral.public = { enable = true; domain = "m.test"; users.u.passwordFile = "/p"; };
      services.a2a-bridge.settings.operator = "@u:m.test";
      services.tamq.users.u = { };
      systemd.services.corral-control.serviceConfig.Type = "oneshot";
    }"""
    units = hosts.one(f"[ {BASE} {more} ]", "lib.mapAttrs (_: u: u.text) config.systemd.units")
    assert verify.find_unlimited(units) == ["corral-control.service"]


def test_the_drain_can_be_turned_off():
    host = f"[ {BASE} {{ services.cowboy.drainOnSwitch = false; }} ]"
    assert hosts.one(host, "config.system.preSwitchChecks") == {}


@pytest.mark.parametrize("change", CHANGES)
def test_only_affected_units_restart(before, change, tmp_path):
    after = hosts.one(f"[ {BASE} {{ services.{change}; }} ]", UNITS)
    assert switch(before, after) == tuple(set(names.split()) for names in CHANGES[change])
    drained = ["a"] if "cowboy-runner-a" in CHANGES[change][0] else []
    assert list_drained(tmp_path, before, after) == drained


@pytest.mark.suite("quick")
@pytest.mark.parametrize("action", ["switch", "boot"])
def test_a_runner_sees_a_switch_only_while_it_lasts(tmp_path, action):
    program = tmp_path / ".switch-to-configuration-wrapped"
    check = f"bash {nix.ROOT}/modules/cowboy/switch-lock.sh {action} {tmp_path}/new {tmp_path}"
    write_script(program, f"sh -c '{check}; echo $?'", "read")
    with subprocess.Popen([program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"0\n"
        assert is_switching(tmp_path) == (action == "switch")
        process.kill()
    until(lambda: not is_switching(tmp_path), 30, "the end of the lock")
