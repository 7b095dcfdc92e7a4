"""Programs written against a release keep working: imports, arguments, settings and flags."""

import functools
import importlib
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from corral.cowboy import domain
from corral.demo import main as demo
from corral.local import bridge_up, up, up_options
from corral.local.stack.topology import base_environment
from tests.contract.compat import interface
from tests.contract.compat.releases import RELEASES, extract_release, list_since
from tests.lint.repository import ROOT

pytestmark = pytest.mark.suite("ci")

# Units, agents' MCP configurations and users' scripts run these with `python -m`.
MODULES = (
    *(f"{name}.main" for name in interface.PROGRAMS),
    *("local.demo", "local.up", "local.say", "local.testing.a2a_agent"),
)
# A saved agent's command has the path of one of these.
SCRIPTS = ("agents/chat.py", "agents/scripted.py", "agents/uppercase.py", "testing/acp_scripted.py")


def read_interface(release):
    return json.loads(Path(__file__).with_name(f"interface-{release}.json").read_text())


def list_released_settings():
    return {key for release in list_since("0.4") for key in read_interface(release)["settings"]}


@pytest.fixture(params=RELEASES)
def released(request):
    return read_interface(request.param)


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


@pytest.mark.suite("quick")
def test_a_breaking_signature_is_detected():
    assert accepts(["a", "b=", "c=", "*d="], ["a", "b", "*c="])
    for now in (["b", "a"], ["a"], ["a", "b"], ["a", "*b="], ["a", "b=", "*c"]):
        assert not accepts(now, ["a", "b="])


@pytest.mark.suite("quick")
@pytest.mark.filterwarnings("ignore:corral.* has moved:DeprecationWarning")
def test_released_names_import_and_take_the_same_arguments(released):
    broken = []
    for path, names in released.items():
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


@pytest.mark.suite("quick")
@pytest.mark.filterwarnings("ignore:corral.* has moved:DeprecationWarning")
def test_released_commands_and_flags_are_accepted(released):
    now = interface.commands()
    for command, flags in released["commands"].items():
        assert set(flags) <= set(now[command]), command


@pytest.mark.suite("quick")
def test_released_parsers_return_the_same_fields():
    assert up.parse(["redis", "--dir=d", "--agent=smith", "--server=redis"]).agent == "smith"
    assert bridge_up.parse(["--bridge", "--dir=d", "--synapse-database=postgres"]).gateway
    flags = "--seed 1 --messages 9 --json --server redis --keep k --report r --no-rooms"
    assert demo.parse(flags.split()).messages == 9
    unattended = [
        "--webhook=ci=Look",
        "--schedule=news=every 1h Read",
        "--bridge-setting=lease_s=9",
    ]
    assert up_options.parse(["--bridge", *unattended]).webhook == ["ci=Look"]


@pytest.mark.suite("quick")
def test_released_settings_and_their_choices_exist():
    assert list_released_settings() - set(interface.list_settings()) == set()


def test_corral_toml_has_its_released_keys(reachable, capsys):
    def is_known(table, key):
        file = reachable / "corral.toml"
        file.write_text(f"{table}\n{key} = 1\n")
        up.main(["--check", "--config", str(file), "--dir", str(reachable / "state")])
        return "no such setting" not in capsys.readouterr().err

    settings = "\n".join(list_released_settings())
    of_agents = r"^(?:bridge\.agents|sources\.json\.sources)\.\*\.(?:runner\.)?(\w+)$"
    agent_keys = set(re.findall(of_agents, settings, re.MULTILINE))
    agent_keys -= {"stream", "outbox", "group", "consumer", "runner", "command"}
    agent_keys |= {"preset", "model_url", "model", "system", "env", "env_files"}
    agent_keys |= {"sandbox", "sandbox_readable", "sandbox_writable"}
    agent_keys |= {"sandbox_tools", "sandbox_variables", "sandbox_instructions"}
    top_keys = "agents_only demo synapse_database agents schedules webhooks bridge gateway synapse"
    for table, keys in {"": top_keys.split(), "[agents.a]\ncommand = ['rev']": agent_keys}.items():
        assert [key for key in (*keys, "mistyped") if not is_known(table, key)] == ["mistyped"]


@pytest.mark.suite("quick")
def test_a_parsed_entry_unpacks_into_the_released_ten_fields():
    parsed = domain.parse({b"content": b"yes", b"corral_approval": b"a1"}, domain.Limits(9, 9))
    assert (len(parsed), parsed.content, parsed.approval) == (10, b"yes", b"a1")


def python(*arguments):
    return subprocess.run(
        [sys.executable, *arguments], env=base_environment(), capture_output=True, text=True,
        input="hi", check=True,
    )  # fmt: skip


def test_an_old_path_gives_the_same_module_and_warns_its_importer():
    code = (
        "import corral.tamq.wire, corral.tamq.protocol.frames as new\n"
        "from corral.local.servers import Login\n"
        "assert corral.tamq.wire is new"
    )
    warned = python("-c", code).stderr
    assert "<string>:1: DeprecationWarning: corral.tamq.wire has moved to corral.tamq.pro" in warned
    assert "<string>:2: DeprecationWarning: corral.local.servers.Login has moved" in warned


@pytest.mark.parametrize("module", MODULES)
def test_a_released_module_runs_as_a_program(module):
    assert python("-P", "-m", f"corral.{module}", "--help").stdout.lower().startswith("usage: ")


@pytest.mark.suite("quick")
def test_released_scripts_keep_their_paths():
    folder = ROOT / "python/corral/local"
    assert [name for name in SCRIPTS if not (folder / name).is_file()] == []
    # Saved commands have -IS, with which a script cannot import the package.
    assert python("-IS", folder / "agents/uppercase.py").stdout == "HI"
    flags = python("-IS", folder / "agents/chat.py", "--help").stdout.split()
    assert {"--url", "--model", "--system"} <= set(flags)


@pytest.mark.suite("quick")
def test_an_old_path_runs_as_a_program():
    assert python("-m", "corral.local.scout").stdout == "HI"


def test_the_gateway_sides_deployment_keeps_its_recording_methods(reachable):
    from corral.local.stack.agent_host import GatewaySide

    deployment = GatewaySide(reachable).deployment
    with pytest.warns(DeprecationWarning, match="has moved"):
        sender, policies = deployment.sender("a2a"), deployment.policies()
    assert sender.board is deployment.board
    assert policies["a2a"].runner == "exec"


@pytest.mark.parametrize("module", ["tools.schedule_server", "tools.host_server"])
def test_a_tool_server_that_a_session_has_stored_still_starts(module, tmp_path):
    code = f"from corral.cowboy.runner.acp.{module} import main; main()"
    ping = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/list"})
    command = [sys.executable, "-c", code, tmp_path / "requests"]
    printed = subprocess.check_output(command, env=base_environment(), input=f"{ping}\n", text=True)
    assert json.loads(printed)["result"]["tools"]


def test_a_users_copy_of_the_chat_agent_still_starts(tmp_path):
    path = "python/corral/local/agents/chat.py"
    extract_release("0.8", tmp_path, path)
    assert "--model" in python((tmp_path / path).rename(tmp_path / "mine.py"), "--help").stdout
