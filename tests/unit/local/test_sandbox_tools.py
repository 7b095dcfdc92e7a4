"""`--sandbox-tools`, and the warnings about what a sandbox hides. Bubblewrap is real."""

import os
import re
import subprocess
from unittest.mock import patch

import pytest

from corral.core.errors import ConfigError
from corral.local import sandbox, up_options
from corral.local.config import sandboxes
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
    for name in ("work", "up", ".local/bin"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "work")
    variables = {"HOME": str(tmp_path), "PATH": f"{tmp_path}/.local/bin:/usr/bin:/bin"}
    variables["XDG_STATE_HOME"] = f"{tmp_path}/.local/state"
    with patch.dict("os.environ", variables, clear=True):
        yield tmp_path


def start(home, line, save=False):
    given = up_options.parse([f"--dir={home}/up", *line.split()], check_agents=False)
    given.configuration.store(save=save)
    return given.configuration


def run_inside(home, *command):
    with patch("os.execve") as execute:
        sandbox.execute_inside(sandbox.read_plan(home / "up", None), command)
    _, argv, variables = execute.call_args.args
    return subprocess.run(argv, env=variables, capture_output=True, text=True, check=False)


def read_warnings(home):
    return "\n".join(f"{one.text}; {one.hint}" for one in sandboxes.check_stored(home / "up"))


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


@pytest.mark.parametrize("save", [False, True])
def test_only_the_flag_adds_a_tool(home, capsys, save):
    write_script(home / ".local/bin/old", "echo ran")
    start(home, "--sandbox --sandbox-tools -- cat", save)
    write_script(home / ".local/bin/new", "echo ran")
    start(home, "-- rev", save)
    start(home, "").check_agents()
    for report in (capsys.readouterr().err, read_warnings(home)):
        assert "hides these tools on PATH: new" in report
    assert "no such executable in the agent's sandbox" in run_inside(home, "new").stderr
    os.environ["PATH"] = os.defpath  # another shell
    assert run_inside(home, "bash", "-lc", "old").stdout == "ran\n"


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
