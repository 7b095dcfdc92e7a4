"""`--sandbox-tools`, and the warnings about what a sandbox hides. Bubblewrap is real."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from unittest.mock import patch

import pytest

from corral.core.errors import ConfigError
from corral.local.config.write import store
from corral.local.sandbox import main as sandbox
from corral.local.starting import doctor
from corral.local.starting import options as up_options
from corral.local.starting.reporting import print_finding, report_checks
from corral.local.tools.scripts import has_secret
from tests.harness import conda
from tests.harness.agents.lab import write, write_script

UV = ".local/share/uv"
PYTHON = "cpython-3.13.1-linux-x86_64-gnu"
NVM = ".nvm/versions/node/v22"
MISE = ".local/share/mise"
# A program, and a file that it needs.
LAYOUTS = {
    ".local/bin/uv": f"{UV}/python/{PYTHON}/lib/os.py",
    f"{UV}/tools/pre-commit/bin/pre-commit": f"{UV}/tools/pre-commit/lib/main.py",
    ".local/pipx/venvs/tox/bin/tox": "python/lib/os.py",
    ".local/bin/black": ".local/lib/python3.13/site-packages/black.py",
    ".local/lib/node_modules/tsc/bin/tsc": ".local/lib/node_modules/other/index.js",
    ".cargo/bin/rustup": ".rustup/toolchains/stable/lib/std",
    f"{NVM}/bin/node": f"{NVM}/include/node.h",
    ".local/share/pnpm/pnpm": ".local/share/pnpm/.tools/pnpm.js",
    ".pyenv/shims/pip": ".pyenv/versions/3.13/lib/os.py",
    "sdk/go/bin/go": "sdk/go/pkg/tool/compile",
    f"{MISE}/shims/ruby": f"{MISE}/installs/ruby/3/lib/set.rb",
    ".asdf/shims/deno": ".tool-versions",
}
LINKED = ("pre-commit", "tox", "tsc")
SECRETS = (
    ".cargo/credentials.toml",
    ".npmrc",
    ".ssh/id_ed25519",
    ".config/mise/config.toml",
    ".local/bin/.env",
    ".local/share/keyrings/login",
    f"{UV}/credentials/credentials.toml",
    f"{UV}/tools/pre-commit/uv-receipt.toml",
    f"{NVM}/etc/npmrc",
    f"{MISE}/installs/node/22/etc/npmrc",
    ".pyenv/versions/3.13/pip.conf",
)


@pytest.fixture
def home(tmp_path, monkeypatch):
    with enter_home(tmp_path, monkeypatch):
        yield tmp_path


def enter_home(home, monkeypatch):
    for name in ("work", "up", ".local/bin"):
        (home / name).mkdir(parents=True)
    monkeypatch.chdir(home / "work")
    variables = {"HOME": str(home), "PATH": f"{home}/.local/bin:/usr/bin:/bin"}
    variables["XDG_STATE_HOME"] = f"{home}/.local/state"
    return patch.dict("os.environ", variables, clear=True)


def start(home, line, save=False):
    given = up_options.parse([f"--dir={home}/up", *line.split()], check_agents=False)
    store(given.configuration, print_finding, save=save)
    return given.configuration


def run_inside(home, *command):
    with patch.object(sandbox, "_run_command") as execute, pytest.raises(SystemExit):
        sandbox.execute_inside(sandbox.read_plan(home / "up", None), command)
    _, argv, variables = execute.call_args.args
    return subprocess.run(argv, env=variables, capture_output=True, text=True, check=False)


def read_warnings(home):
    return "\n".join(f"{one.text}; {one.hint}" for one in doctor.check_stored(home / "up"))


def prepend_path(folder):
    os.environ["PATH"] = f"{folder}:{os.environ['PATH']}"


def install_tools(home):
    for name, needed in LAYOUTS.items():
        write_script(program := home / name, f"cat {home / needed}")
        write(home / needed, f"{program.name}\n")
        if program.name in LINKED:
            (home / ".local/bin" / program.name).symlink_to(program)
            write(program.parents[1] / "pyvenv.cfg", "")
        else:
            prepend_path(program.parent)
    write_script(home / "python/bin/python3")
    (home / ".local/pipx/venvs/tox/bin/python").symlink_to(home / "python/bin/python3")
    return [name.rpartition("/")[2] for name in LAYOUTS]


def test_tools_run_read_only_and_the_tokens_beside_them_stay_hidden(home, capsys):
    names = install_tools(home)
    for name in SECRETS:
        write(home / name, "marker")
    write_script(home / ".local/bin/deploy", "API_TOKEN=marker123 curl")
    (home / ".local/bin/key").symlink_to(home / ".npmrc")
    (home / NVM / "share").symlink_to(home / ".config")
    start(home, "--sandbox --sandbox-tools -- cat")
    printed = capsys.readouterr().err
    assert f"read-only in {home}/.rustup: toolchains" in printed
    assert "deploy may hold a secret" in printed
    assert "mise/config.toml may hold a secret" in printed
    assert not read_warnings(home)
    secrets = [str(home / name) for name in (*SECRETS, ".local/bin/deploy")]
    script = f'{"; ".join(names)}; grep -l marker "$@"; test -w {home}/.local/bin/uv && echo writes'
    command = ["sh", "-c", f"{script}; echo $RUSTUP_HOME", "sh", *secrets]
    assert run_inside(home, *command).stdout.split() == [*names, f"{home}/.rustup"]
    assert subprocess.check_output(command, text=True).split() == [*names, *secrets, "writes"]


@pytest.mark.suite("ci")
def test_the_real_rustup_runs_cargo(monkeypatch):
    """The home is not below /tmp, where a sandbox may create any folder."""
    rustup = shutil.which("rustup")
    cargo = Path(subprocess.getoutput("RUSTUP_AUTO_INSTALL=0 rustup which cargo"))  # noqa: S605
    if not cargo.is_absolute() or cargo.name != "cargo":
        pytest.skip("needs rustup with a toolchain")
    toolchain = cargo.parents[1]
    conda.TOOLS.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=conda.TOOLS) as name, enter_home(Path(name), monkeypatch):
        home = Path(name)
        for file in (cargo, *toolchain.glob("lib/rustlib/multirust-*")):
            copy = home / ".rustup/toolchains" / file.relative_to(toolchain.parent)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)
        settings = f'version = "12"\ndefault_toolchain = "{toolchain.name}"\n[overrides]\n'
        write(home / ".rustup/settings.toml", settings)
        shutil.copy(rustup, home / ".local/bin/rustup")
        (home / ".local/bin/cargo").symlink_to("rustup")
        start(home, "--sandbox --sandbox-tools -- cat")
        done = run_inside(home, "cargo", "-V")
        assert done.stdout.startswith("cargo 1."), done.stderr
        assert not read_warnings(home)
        shutil.rmtree(home / ".rustup/toolchains" / toolchain.name)
        assert "cargo fails in the sandbox" in read_warnings(home)


def link_as_npm(home, source):
    (home / ".local/lib/node_modules/@me").mkdir(parents=True)
    (home / ".local/lib/node_modules/@me/tool").symlink_to(source)
    (home / ".local/bin/tool").symlink_to("../lib/node_modules/@me/tool/bin/cli")


def link_as_pnpm(home, _source):
    script = 'basedir=$(dirname "$0"); exec sh "$basedir/../../src/tool/bin/cli" "$@"'
    write_script(home / ".local/bin/tool", script)


def install_as_editable(home, source):
    write_script(home / ".local/bin/tool", f"sh {source}/bin/cli")
    recorded = home / ".local/lib/python3.13/site-packages/tool-1.dist-info"
    write(recorded / "RECORD", "../../../bin/tool,sha256=0,1\n")
    origin = {"url": source.as_uri(), "dir_info": {"editable": True}}
    write(recorded / "direct_url.json", json.dumps(origin))


@pytest.mark.parametrize(
    "install",
    [
        link_as_npm,
        pytest.param(link_as_pnpm, marks=pytest.mark.suite("ci")),
        pytest.param(install_as_editable, marks=pytest.mark.suite("ci")),
    ],
)
def test_a_linked_tools_source_is_named_and_shown_only_on_request(home, capsys, install):
    source = home / "src/tool"
    write(source / "package.json", "{}")
    write_script(source / "bin/cli", f"cat {source}/package.json")
    install(home, source)
    start(home, "--sandbox --sandbox-tools -- cat")
    printed = capsys.readouterr().err
    assert "found: only system programs" in printed
    assert f"not shown: {source}, the source of tool" in printed
    assert not run_inside(home, "cat", f"{source}/package.json").stdout

    start(home, f"--sandbox --sandbox-tools --sandbox-readable {source} -- cat")
    assert "found: tool" in capsys.readouterr().err
    assert run_inside(home, "tool").stdout == "{}"


def test_the_doctor_runs_a_shown_tool(home):
    write(home / ".rustup/settings.toml", "")
    write_script(home / ".local/bin/rustup")
    write_script(home / ".local/bin/cargo", "ls $RUSTUP_HOME/update-hashes")
    write(home / "hidden", "")
    write_script(home / ".local/bin/node", f"cat {home}/hidden")
    start(home, "--sandbox --sandbox-tools -- cat")
    (warning,) = read_warnings(home).splitlines()
    assert warning.startswith(f"node fails in the sandbox: cat: {home}/hidden: No such file")


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ('curl -H "Authorization: token %s" $URL', "0123abcd"),
        ("curl -H 'Authorization: Basic %s'", "dXNlcjpwYXNz"),
        ('curl -H "X-Api-Key: %s"', "abcdefgh"),
        ('curl -H "PRIVATE-TOKEN: %s"', "abcdefgh"),
        ("curl -s \\\n -u me:%s $URL", "hunter2"),
        ("export OPENAI_KEY=%s", "sk-abc"),
        ("DB_PASS='%s' psql", "p@ss!word"),
        ("PGPASSWORD=%s psql", "s3cr.et"),
        (': "${MAPS_KEY:-%s}"', "abc123def"),
        ("set -gx MAPS_KEY %s", "abcdefgh"),
        ('os.environ["MAPS_KEY"] = "%s"', "abcdefgh"),
        ('{"api_key": "%s"}', "abcdefgh"),
        ("password: %s", "hunter2"),
        ("deploy --token %s", "abc123def"),
        ("sshpass -p %s ssh host", "hunter2"),
        ("mysql -u me -p%s shop", "hunter2"),
        ("redis-cli -u redis://:%s@host", "p%40ss"),
        ("echo %s | gh auth login --with-token", "ghp_" + "a1" * 18),
        ("ask %s", "sk-proj-" + "a1" * 18),
        ("aws configure set id %s", "AKIA" + "A1" * 8),
    ],
)
def test_a_script_has_a_secret_only_if_it_spells_the_value_out(tmp_path, line, value):
    for text in (value, "$VALUE", "${VALUE}", "$(pass show work)"):
        write(tmp_path / "script", line % text)
        assert has_secret(tmp_path / "script") == (text == value), text


def test_a_script_with_a_secret_is_hidden_in_a_shown_folder_and_after_it_was_saved(home, capsys):
    write(home / "venv/pyvenv.cfg", "")
    prepend_path(home / "venv/bin")
    scripts = [home / "venv/bin/deploy", home / ".local/bin/later"]
    write_script(scripts[0], "OPENAI_KEY=sk-marker")
    for path in (home / "venv/bin/tool", scripts[1]):
        write_script(path, "echo ran")
    start(home, "--sandbox --sandbox-tools -- cat", save=True)
    write_script(scripts[1], "curl -H 'Authorization: token ghp_marker'")
    start(home, "")
    printed = capsys.readouterr().err
    assert all(f"{path} may hold a secret" in printed for path in scripts)
    look = ["sh", "-c", 'tool; grep -l marker "$@"', "sh", *map(str, scripts)]
    assert run_inside(home, *look).stdout == "ran\n"
    start(home, " ".join(f"--sandbox-readable={path}" for path in scripts))
    assert run_inside(home, *look).stdout.split() == ["ran", *map(str, scripts)]


@pytest.mark.parametrize("save", [False, True])
def test_only_the_flag_adds_a_tool(home, capsys, save):
    write_script(home / ".local/bin/old", "echo ran")
    start(home, "--sandbox --sandbox-tools -- cat", save)
    write_script(home / ".local/bin/new", "echo ran")
    start(home, "-- rev", save)
    report_checks(start(home, ""))
    for report in (capsys.readouterr().err, read_warnings(home)):
        assert "hides these tools on PATH: new" in report
    assert "no such executable in the agent's sandbox" in run_inside(home, "new").stderr
    os.environ["PATH"] = os.defpath  # another shell
    assert run_inside(home, "sh", "-c", "bash -lc old; sh -lc old").stdout == "ran\nran\n"


def test_an_agent_cannot_choose_what_the_flag_shows(home):
    write_script(home / "private/script")
    (home / "work/bin").symlink_to(home / "private")
    (home / ".local/bin/script").symlink_to(home / "work/bin/script")
    prepend_path(f"bin:{home}/work/bin")
    line = "--sandbox --sandbox-tools -- cat"
    assert not start(home, line).description.agents["scout"].sandbox_tools
    prepend_path(home / "private")
    assert start(home, line).description.agents["scout"].sandbox_tools == [f"{home}/private/script"]


def test_another_deployments_agent_cannot_choose_it_either(home):
    write_script(home / ".local/bin/script")
    line = "--sandbox --sandbox-tools -- cat"
    assert start(home, line).description.agents["scout"].sandbox_tools
    (other := home / ".local/state/corral/other/up").mkdir(parents=True)
    start(other.parent, "--sandbox --sandbox-writable=~/.local/bin -- cat")
    assert not start(home, line).description.agents["scout"].sandbox_tools


def test_an_executable_env_file_on_the_path_stays_hidden(home):
    write_script(keys := home / ".local/bin/keys", "A=marker")
    for option, is_shown in (("", True), (f"--env-file={keys}", False)):
        start(home, f"--sandbox --sandbox-tools {option} -- cat")
        assert ("marker" in run_inside(home, "cat", str(keys)).stdout) == is_shown


@pytest.mark.parametrize(
    ("setting", "error"),
    [
        *((f'sandbox_tools = ["~/.{one}"]', "tokens") for one in ("cargo", "local", "config")),
        ("sandbox_tools = true", "a list of paths"),
        ('sandbox_variables.NPM_TOKEN = "x"', "takes only"),
    ],
)
def test_a_setting_that_would_show_tokens_is_refused(home, setting, error):
    write(home / "up/corral.toml", f'[agents.scout]\ncommand = ["cat"]\nsandbox = true\n{setting}')
    with pytest.raises(ConfigError, match=error):
        start(home, "")


def test_each_warning_names_the_path_that_ends_it(home):
    write(home / "two/server.py", "import helper")
    write(home / "two/helper.py", "")
    write(home / "one.py", "import json")
    scripts = {"one": f"{home}/one.py", "two": f"{home}/two/server.py"}
    write(home / "mcp.json", {n: {"command": "python3", "args": [scripts[n]]} for n in scripts})
    write(home / "ca.pem", "")
    write(home / "keys", f"SSL_CERT_FILE={home}/ca.pem")
    commit = "git -c user.name=a -c user.email=a@b commit --allow-empty -m a"
    setup = f"git init main && cd main && {commit} && git worktree add ../tree"
    subprocess.run(["sh", "-c", setup], cwd=home, check=True, capture_output=True)
    write(home / "work/.git", f"gitdir: {home}/main/.git/worktrees/tree")  # forged by the agent
    options = "--mcp-config=~/mcp.json --env-file=~/keys --shared-project=a=~/tree"
    start(home, f"--sandbox {options} --acp -- cat")
    fixes = re.findall(r"add (\S+) to sandbox_(\w+)", read_warnings(home))
    assert [path for path, _ in fixes] == [f"{home}/{n}" for n in ("main/.git", "ca.pem", "two")]
    start(home, " ".join(f"--sandbox-{kind}={path}" for path, kind in fixes))
    assert not read_warnings(home)
    os.chdir(home / "tree")
    done = run_inside(home, "sh", "-ec", f'{commit}; cat "$SSL_CERT_FILE" {home}/two/helper.py')
    assert done.returncode == 0, done.stderr
