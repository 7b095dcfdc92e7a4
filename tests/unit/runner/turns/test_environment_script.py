"""A project's script gives the agent its variables, and cannot keep it from starting."""

import json
import subprocess
import sys

import pytest

from corral.runner.acp.workplace import Workplace
from corral.runner.projects import environment_script
from corral.runner.projects.projects import Location
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from tests.contract.agents import create_repository
from tests.harness.agents.lab import write, write_script
from tests.unit.runner.checks.check_bench import CheckBench
from tests.unit.runner.turns import test_handoff as handoff

pytestmark = pytest.mark.suite("ci")
AS_CLAUDE = ("/bin/sh", "-c", 'unset NODE_OPTIONS; . "$CLAUDE_ENV_FILE"; exec "$@"', "sh")


def confine(runner, *workplaces):
    (home := runner.folder / "private").mkdir()
    runner.sandbox = Sandbox(SandboxPlan(home=home, user_home=runner.folder, workplaces=workplaces))


def wrap(script, program="agent", environment=()):
    project = {"path": script.parent, "environment_script": script.name}
    agent = environment_script.Agent([program], dict(environment), script.parent)
    return environment_script.build_wrapper(project, agent, "terminal")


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
    assert f"teal /tmp {tmp_path}/private own ran" in reply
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


@pytest.mark.parametrize(
    ("record", "limit"), [(None, "120.0"), (records.ISSUE, "900"), (records.FOLLOW_UP, "900")]
)
def test_a_task_gives_it_as_long_as_a_check(tmp_path, record, limit):
    plan = CheckBench(tmp_path).build_plan("", environment_script="env.sh", check_timeout_s=900)
    channel = Channel(tmp_path, "chat")
    if record:
        channel.locate_record(record).touch()
    assert limit in Workplace(plan, channel, Location("shop", tmp_path)).build_wrapper(plan)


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
    assert reply.startswith(f"{venv}\n")


@pytest.mark.parametrize("is_sandboxed", [False, True])
async def test_its_server_is_no_work_of_the_agent_and_ends_with_it(runner, is_sandboxed):
    if is_sandboxed:
        confine(runner)
    server = "read <ask; echo log; setsid sleep 600 & echo served >reply; wait"
    script = await start(runner, f"mkfifo ask reply; flock lock bash -c '{server}' &")
    assert (await runner.say("sh echo >ask; cat reply")).endswith("served")
    (conversation,) = runner._starter._acp_sources["a2a"].list_open()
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


@pytest.mark.suite("quick")
async def test_the_model_keeps_its_account_and_the_person_is_told_once(runner):
    text = "export COLOUR=teal ANTHROPIC_BASE_URL=http://app.test; unset ANTHROPIC_API_KEY"
    script = await start(runner, text, environment={"ANTHROPIC_API_KEY": "own"})
    show = "sh echo =$COLOUR $ANTHROPIC_API_KEY ${ANTHROPIC_BASE_URL-none}="
    reply = await runner.say(show)
    assert reply.startswith("=teal own none=")
    assert "changes to `ANTHROPIC_API_KEY`, `ANTHROPIC_BASE_URL`" in reply
    script.write_text(f"{text}; COLOUR=red")  # which restarts the agent
    reply = await runner.say("show prompt")
    assert "ANTHROPIC_API_KEY, ANTHROPIC_BASE_URL" in reply  # for the model
    assert "`ANTHROPIC_API_KEY`" not in reply
    assert await runner.say(show) == "=red own none="


BEDROCK = {"CLAUDE_CODE_USE_BEDROCK": "1"}
CODEX = {"model_providers": {"own": {"env_key": "LLM", "env_http_headers": {"X-Team": "TEAM"}}}}
OPENCODE = {"model": "requesty/a", "provider": {"own": {"options": {"apiKey": "{env:LLM}"}}}}


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("program", "own", "withheld", "passed"),
    [
        (
            "claude-agent-acp",
            {"CLAUDE_CODE_OAUTH_TOKEN": "own"},
            "ANTHROPIC_API_KEY ANTHROPIC_CUSTOM_HEADERS CLAUDE_CODE_USE_VERTEX CLAUDE_CONFIG_DIR",
            "AWS_ACCESS_KEY_ID OPENAI_API_KEY CLAUDE_ENV_FILE",
        ),
        ("claude-agent-acp", BEDROCK, "AWS_PROFILE AWS_ENDPOINT_URL", "GOOGLE_CLOUD_PROJECT"),
        (
            "codex-acp",
            {"CODEX_CONFIG": json.dumps(CODEX)},
            "OPENAI_BASE_URL CODEX_API_KEY CODEX_HOME MODEL_PROVIDER LLM TEAM",
            "ANTHROPIC_API_KEY AWS_PROFILE",
        ),
        (
            "gemini",
            {"GEMINI_API_KEY": "own"},
            "GOOGLE_API_KEY GOOGLE_GENAI_USE_VERTEXAI GOOGLE_GEMINI_BASE_URL GEMINI_CLI_HOME",
            "GOOGLE_CLIENT_ID",
        ),
        (
            "opencode",
            {"OPENCODE_CONFIG_CONTENT": json.dumps(OPENCODE)},
            "OPENAI_BASE_URL GROQ_API_KEY REQUESTY_API_KEY LLM OPENCODE_CONFIG XDG_DATA_HOME",
            "AWS_PROFILE",
        ),
        ("wrapper", {}, "ANTHROPIC_BASE_URL CODEX_HOME GEMINI_API_KEY MISTRAL_API_KEY", ""),
    ],
    ids=["claude", "bedrock", "codex", "gemini", "opencode", "unknown"],
)
def test_it_changes_only_what_the_agents_model_ignores(tmp_path, program, own, withheld, passed):
    withheld = [*withheld.split(), "https_proxy", "ALL_PROXY"]
    passed = [*passed.split(), "STRIPE_API_KEY", "API_BASE_URL"]
    exports = [f"export {name}=app" for name in (*withheld, *passed)]
    write(script := tmp_path / "env.sh", "\n".join([f"unset {' '.join(own)}", *exports]))
    own = own | {"HOME": str(tmp_path)}
    command = [*wrap(script, program, own), "/usr/bin/env"]
    done = subprocess.run(command, env=own, capture_output=True, text=True, check=True)
    seen = dict(line.split("=", 1) for line in done.stdout.splitlines())
    assert {name for name in seen if seen[name] == "app"} == set(passed)
    assert own.items() <= seen.items()
    assert all(name in done.stderr for name in withheld)


def test_gemini_cannot_read_them_from_the_file_but_keeps_its_own_files_key(tmp_path):
    write(tmp_path / ".gemini/.env", "GEMINI_API_KEY=own")
    write(script := tmp_path / "env.sh", "export GEMINI_API_KEY=app GOOGLE_GEMINI_BASE_URL=app")
    show = 'echo "${GEMINI_API_KEY-unset},${GOOGLE_GEMINI_BASE_URL-unset}"'
    command = [*wrap(script, "gemini", {"HOME": str(tmp_path)}), "/bin/sh", "-c", show]
    assert subprocess.check_output(command, env={}) == b"unset,\n"
