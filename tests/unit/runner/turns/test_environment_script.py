"""A project's script gives the agent its variables, and cannot keep it from starting."""

import subprocess
import sys

import pytest

from corral.runner.projects import environment_script
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from tests.contract.agents import create_repository
from tests.harness.agents.lab import write, write_script
from tests.unit.runner.turns import test_handoff as handoff

pytestmark = pytest.mark.suite("ci")
AS_CLAUDE = ("/bin/sh", "-c", 'unset NODE_OPTIONS; . "$CLAUDE_ENV_FILE"; exec "$@"', "sh")


def confine(runner, *workplaces):
    (home := runner.folder / "private").mkdir()
    runner.sandbox = Sandbox(SandboxPlan(home=home, user_home=runner.folder, workplaces=workplaces))


def wrap(script):
    project = {"path": script.parent, "environment_script": script.name}
    return environment_script.build_wrapper(project, "terminal")


async def start(runner, text, checkout="shared", name="env.sh", **settings):
    shop = runner.folder / "shop"
    if checkout == "clone":
        write(shop / "file", "one")
        create_repository(shop)
    write(shop / "env.sh", text)
    project = {"path": str(shop), "checkout": checkout, "environment_script": name}
    await runner.start(projects={"shop": project}, default_project="shop", **settings)
    return shop / name


@pytest.mark.parametrize(
    "checkout", [pytest.param("shared", marks=pytest.mark.suite("quick")), "clone"]
)
async def test_it_runs_in_the_sandbox_and_is_read_only(runner, tmp_path, checkout):
    confine(runner)
    text = f"""echo noise; cat; touch ran {tmp_path}/escaped; echo >$BASH_SOURCE; cd /
        export COLOUR=teal TMPDIR=/gone HOME=/gone OPENAI_API_KEY=other"""
    script = await start(runner, text, checkout, environment={"OPENAI_API_KEY": "own"})
    reply = await runner.say("sh echo $COLOUR $TMPDIR $HOME $OPENAI_API_KEY ra?")
    assert reply.endswith(f"teal /tmp {tmp_path}/private own ran")
    assert not (tmp_path / "escaped").exists()
    assert script.read_text() == text


@pytest.mark.suite("quick")
async def test_a_link_of_the_agents_shows_no_file_and_stops_no_start(runner, tmp_path):
    confine(runner, tmp_path / "shop")
    write(tmp_path / "key", "hunter2")
    (await start(runner, "", name="link")).symlink_to(tmp_path / "key")
    reply = await runner.say("sh cat link")
    assert "missing or not readable" in reply
    assert "hunter2" not in reply


async def test_person_model_and_doctor_hear_of_a_failure_until_it_is_fixed(runner):
    text = "export COLOUR=teal; echo no lockfile $API_KEY; exit 3"
    script = await start(runner, text, environment={"API_KEY": "hunter2hunter2"})
    reply = await runner.say("show prompt")
    assert reply.startswith("(The project's environment script failed with exit status 3")
    assert "its output ends: no lockfile" in reply
    assert await runner.say("sh echo ${COLOUR-none}") == "none"
    (warning,) = runner.list_script_warnings()
    assert warning.text.endswith("no lockfile [redacted]")
    script.write_text("export COLOUR=teal")
    assert (await runner.say("sh echo $COLOUR")).endswith("teal")
    assert runner.list_script_warnings() == []


async def test_the_agent_starts_after_a_timeout(runner, monkeypatch):
    monkeypatch.setattr(environment_script, "TIMEOUT_S", 0.1)
    await start(runner, "trap '' TERM; sleep 600")
    assert "did not finish within" in await runner.say("hello")


@pytest.mark.parametrize(
    ("ending", "problem"),
    [
        ("exit 0", ""),
        ("return", ""),
        ("set -euo pipefail; set -- a; trap 'exit 1' EXIT; exec 3>&- >&-; IFS=e; PATH=", ""),
        ("set -e; false; true", "exit status 1"),
        ("trap : EXIT; return 4", "exit status 4"),
        ("if", "exit status 2"),
        ("exec true", "ended its shell"),
    ],
)
def test_its_variables_apply_only_after_a_success(tmp_path, ending, problem):
    write(script := tmp_path / "it's.sh", f"export COLOUR=$'a=\\n\\xff'\n{ending}\n")
    wrapper = wrap(script)
    command = [*wrapper, "/bin/sh", "-c", 'printf %s "$COLOUR"']
    done = subprocess.run(command, capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (0, b"" if problem else b"a=\n\xff")
    assert problem.encode() in done.stderr


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("_cart.pth", "import os\n/elsewhere\nSHOP/src\n"),
        ("__editable___cart_1_finder.py", "MAPPING: dict[str, str] = {'cart': 'SHOP/src/cart'}"),
    ],
)
def test_an_editable_install_leads_to_the_clone(tmp_path, name, text):
    shop, clone = tmp_path / "shop", tmp_path / "clone"
    subprocess.check_call([sys.executable, "-m", "venv", "--without-pip", shop / ".venv"])
    write(next(shop.glob(".venv/lib/*/site-packages")) / name, text.replace("SHOP", str(shop)))
    write(shop / "env.sh", f". {shop}/.venv/bin/activate")
    for folder in (shop, clone):
        write(folder / "src/cart/__init__.py", f"print('{folder.name}')")
    command = [*wrap(shop / "env.sh"), "env", "python", "-c", "import cart"]
    assert subprocess.check_output(command, cwd=clone) == b"clone\n"


def test_claudes_commands_get_its_node_options(tmp_path):
    write(script := tmp_path / "env.sh", "export NODE_OPTIONS='--a --b'")
    command = [*wrap(script), *AS_CLAUDE, "/usr/bin/printenv", "NODE_OPTIONS"]
    assert subprocess.check_output(command, env={}) == b"--a --b\n"


def test_the_agent_keeps_its_program_and_interpreter(tmp_path):
    for name in ("own/node", "own/agent", "project/node", "project/agent"):
        write_script(tmp_path / name, f"echo {name}")
    (tmp_path / "own/agent").write_text("#!/usr/bin/env -S node --no-warnings=X\n")
    write(script := tmp_path / "env.sh", f"PATH={tmp_path}/project")
    command = [*wrap(script), "agent"]
    assert subprocess.check_output(command, env={"PATH": f"{tmp_path}/own"}) == b"own/node\n"


@pytest.mark.parametrize("is_sandboxed", [False, True])
async def test_a_login_shell_has_the_originals_virtual_environment(runner, tmp_path, is_sandboxed):
    if is_sandboxed:
        confine(runner)
    await start(runner, "", "clone", name=".venv/bin/activate")
    venv = tmp_path / "shop/.venv"
    subprocess.check_call([sys.executable, "-m", "venv", "--without-pip", venv])
    reply = await runner.say("""sh bash -lc 'python -c "import sys; print(sys.prefix)"'""")
    assert reply.endswith(str(venv))


@pytest.mark.parametrize("is_sandboxed", [False, True])
async def test_its_server_is_no_work_of_the_agent_and_ends_with_it(runner, is_sandboxed):
    if is_sandboxed:
        confine(runner)
    server = "read <ask; echo log; setsid sleep 600 & echo served >reply; wait"
    script = await start(runner, f"mkfifo ask reply; flock lock bash -c '{server}' &")
    assert (await runner.say("sh echo >ask; cat reply")).endswith("served")
    (conversation,) = runner._starter._pools["a2a"].list_open()
    assert not conversation.processes.has_commands()
    await runner.say("sh sleep 600 >/dev/null &")
    assert conversation.processes.has_commands()
    await runner.stop()
    subprocess.check_call(["flock", "-n", script.with_name("lock"), "true"])


@pytest.mark.parametrize("is_sandboxed", [False, True])
async def test_a_terminal_gets_the_variables(runner, is_sandboxed):
    if is_sandboxed:
        confine(runner)
    runner.has_desk = True
    await start(runner, "export COLOUR=teal", "clone", command=handoff.CLAUDE)
    await runner.say("hello", **handoff.DIRECT)
    async with handoff.lock_chat(runner) as request:
        await handoff.open_terminal(runner, request)
        launch = await runner.desk["lend"](request)
    assert handoff.run_terminal(launch, "echo $COLOUR") == b"teal\n"
