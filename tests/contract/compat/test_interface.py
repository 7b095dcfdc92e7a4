"""What the manual of release 0.11 shows keeps working, and so does what stored data names."""

import functools
import importlib
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from corral.local import up
from corral.local.stack.topology import base_environment
from corral.runner.python_command import build_python_command
from tests import suites
from tests.contract.compat import interface
from tests.lint.repository import ROOT

pytestmark = pytest.mark.suite("quick")

RELEASED = json.loads(Path(__file__).with_name("interface-0.11.json").read_text())
# The manual, or an installed unit, runs these with `python -m`.
MODULES = (
    *("local.demo", "local.up", "local.say", "local.testing.a2a_agent", "overview.main"),
    *("main", "bridge.main", "cowboy.main", "gateway.main", "tamq.main"),
)
# A saved agent's command has the path of one of these.
SCRIPTS = ("agents/chat.py", "agents/scripted.py", "agents/uppercase.py")
# An agent's stored session starts these, and expects the tool.
TOOL_SERVERS = {
    "cowboy.runner.acp.schedule_server": "schedule",
    "cowboy.runner.acp.tools.schedule_server": "schedule",
    "cowboy.runner.acp.tools.host_server": "request_hosts",
    "runner.acp.tools.schedule_server": "schedule",
    "runner.acp.tools.host_server": "request_hosts",
}


def accepts(now: list[str], then: list[str]) -> bool:
    """Whether every call that fitted the parameters `then` fits the parameters `now`."""

    def names(found, wanted=lambda _: True):
        return [one.strip("*=") for one in found if wanted(one)]

    old_order, new_order = (names(each, lambda one: one[0] != "*") for each in (then, now))
    old_required, new_required = (names(each, lambda one: one[-1] != "=") for each in (then, now))
    return (
        new_order[: len(old_order)] == old_order
        and set(names(then)) <= set(names(now))
        and set(new_required) <= set(old_required)
    )


def test_a_breaking_signature_is_detected():
    assert accepts(["a", "b=", "c=", "*d="], ["a", "b", "*c="])
    for now in (["b", "a"], ["a"], ["a", "b"], ["a", "*b="], ["a", "b=", "*c"]):
        assert not accepts(now, ["a", "b="])


def test_released_names_import_and_take_the_same_arguments():
    broken = []
    for path, names in RELEASED.items():
        if path in {"commands", "settings"}:
            continue
        module = importlib.import_module(path)
        for name, then in names.items():
            try:
                now = interface.parameters(functools.reduce(getattr, name.split("."), module))
            except AttributeError:
                broken.append(f"{path}:{name} is gone")
                continue
            if not accepts(now, then.split()):
                broken.append(f"{path}:{name}({then}) is now ({' '.join(now)})")
    assert not broken, "\n".join(broken)


def test_released_commands_and_flags_are_accepted():
    now = interface.commands()
    for command, flags in RELEASED["commands"].items():
        assert set(flags) <= set(now[command]), command


def test_released_settings_and_their_choices_exist():
    assert set(RELEASED["settings"]) - set(interface.list_settings()) == set()


@pytest.mark.suite("ci")
def test_corral_toml_has_its_released_keys(reachable, capsys):
    def is_known(table, key):
        file = reachable / "corral.toml"
        file.write_text(f"{table}\n{key} = 1\n")
        up.main(["--check", "--config", str(file), "--dir", str(reachable / "state")])
        return "no such setting" not in capsys.readouterr().err

    settings = "\n".join(RELEASED["settings"])
    of_agents = r"^(?:bridge\.agents|sources\.json\.sources)\.\*\.(?:runner\.)?(\w+)$"
    agent_keys = set(re.findall(of_agents, settings, re.MULTILINE))
    agent_keys -= {"stream", "outbox", "group", "consumer", "runner", "command"}
    agent_keys |= {"preset", "model_url", "model", "system", "env", "env_files"}
    agent_keys |= {"sandbox", "sandbox_readable", "sandbox_writable"}
    agent_keys |= {"sandbox_tools", "sandbox_variables", "sandbox_instructions"}
    top_keys = "agents_only demo synapse_database agents schedules webhooks bridge gateway synapse"
    for table, keys in {"": top_keys.split(), "[agents.a]\ncommand = ['rev']": agent_keys}.items():
        assert [key for key in (*keys, "mistyped") if not is_known(table, key)] == ["mistyped"]


def python(*arguments):
    return subprocess.run(
        [sys.executable, *arguments], env=base_environment(), capture_output=True, text=True,
        input="hi", check=True,
    )  # fmt: skip


@pytest.mark.parametrize("module", suites.sample_cases(MODULES, every=4))
def test_a_released_module_runs_as_a_program(module):
    assert python("-P", "-m", f"corral.{module}", "--help").stdout.lower().startswith("usage: ")


def test_released_scripts_keep_their_paths():
    folder = ROOT / "python/corral/local"
    assert [name for name in SCRIPTS if not (folder / name).is_file()] == []
    # Saved commands have -IS, with which a script cannot import the package.
    assert python("-IS", folder / "agents/uppercase.py").stdout == "HI"
    flags = python("-IS", folder / "agents/chat.py", "--help").stdout.split()
    assert {"--url", "--model", "--system"} <= set(flags)


@pytest.mark.parametrize("entry_point", ["overview.main:cli", "local.agents.chat:main"])
def test_the_launcher_of_an_earlier_editable_installation_still_starts(entry_point):
    module, function = entry_point.split(":")
    code = f"from corral.{module} import {function}; {function}()"
    assert python("-P", "-c", code, "--help").stdout.lower().startswith("usage: ")


@pytest.mark.parametrize(("module", "tool"), TOOL_SERVERS.items())
def test_a_tool_server_that_a_session_has_stored_still_starts(module, tool, tmp_path):
    request = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/list"})
    command = [*build_python_command(f"corral.{module}"), tmp_path / "requests"]
    printed = subprocess.check_output(command, env={}, input=f"{request}\n", text=True)
    assert tool in [offered["name"] for offered in json.loads(printed)["result"]["tools"]]
