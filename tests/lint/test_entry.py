"""The entry script, offline: its messages and its handling of missing dependencies."""

import os
import shutil
import subprocess
import sys
import tempfile
import venv
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

import corral
from tests import stages
from tests.lint.repository import ROOT

USED = (
    "bash cat cut dirname env grep ln mkdir mktemp mv readlink rm sed setpriv sha256sum sort tail"
)
NOBODY = 65534

FAKE_APT = """#!/bin/sh
echo "$@" >>"$APT_LOG"
"""


def corral_entry(*arguments: str, env: Mapping[str, str] | None = None) -> tuple[int, str, str]:
    done = subprocess.run(
        [ROOT / "corral", *arguments], capture_output=True, text=True, env=env, check=False
    )
    return done.returncode, done.stdout, done.stderr


def test_version_is_that_of_the_package() -> None:
    assert corral_entry("--version") == (0, f"corral {corral.__version__}\n", "")


def test_help_and_completions_list_the_stages() -> None:
    folders = " ".join(dict.fromkeys(stage.title for stage in stages.STAGES))
    for arguments in (["--help"], ["completions", "bash"], ["completions", "zsh"]):
        status, out, _ = corral_entry(*arguments)
        assert status == 0
        assert folders in out


def test_bash_completes_commands_and_stages() -> None:
    probe = (
        'source <("$0" completions bash); COMP_WORDS=(corral test con); COMP_CWORD=2; _corral;'
        ' echo "${COMPREPLY[@]}"; COMP_WORDS=(corral de); COMP_CWORD=1; _corral;'
        ' echo "${COMPREPLY[@]}"'
    )
    done = subprocess.run(
        ["bash", "-c", probe, ROOT / "corral"], capture_output=True, text=True, check=True
    )
    assert done.stdout.split() == ["contract", "demo"]


def test_bash_completes_a_programs_arguments() -> None:
    probe = (
        'source <("$0" completions bash); COMP_WORDS=("$0" tamq se); COMP_CWORD=2; _corral;'
        ' echo "${COMPREPLY[@]}"; COMP_WORDS=("$0" tamq run --profile cl); COMP_CWORD=4; _corral;'
        ' echo "${COMPREPLY[@]}"; COMP_WORDS=("$0" a2a-bridge doc); COMP_CWORD=2; _corral;'
        ' echo "${COMPREPLY[@]}"; COMP_WORDS=("$0" say d); COMP_CWORD=2; _corral;'
        ' echo "${COMPREPLY[@]}"'
    )
    done = subprocess.run(
        ["bash", "-c", probe, ROOT / "corral"], capture_output=True, text=True, check=True
    )
    assert done.stdout.splitlines() == ["send serve setup", "claude-code", "doctor", ""]


def test_completing_a_line_makes_no_environment(bare: Bare) -> None:
    bare.add("apt-get", "#!/bin/sh\nexit 1\n")
    status, err = bare.run(
        "tamq", _TAMQ_COMPLETE="bash_complete", COMP_WORDS="tamq s", COMP_CWORD="1"
    )
    assert (status, err) == (0, "")
    assert not (bare.root / ".venv").exists()


@pytest.mark.parametrize(
    "arguments", [[], ["nonsense"], ["chaos"], ["completions", "fish"], ["setup", "--nonsense"]]
)
def test_a_wrong_command_line_is_refused(arguments: list[str]) -> None:
    status, out, err = corral_entry(*arguments)
    assert (status, out) == (64, "")
    assert err


def test_an_unsuitable_interpreter_is_named() -> None:
    env = os.environ | {"CORRAL_PYTHON": "/bin/false", "CORRAL_VENV": "/nonexistent/venv"}
    assert corral_entry("setup", env=env) == (
        69,
        "",
        "corral: CORRAL_PYTHON=/bin/false is not Python 3.15 or 3.14 with venv\n",
    )


class Bare:
    """A machine with the shell's usual tools and nothing else on PATH, readable by everyone."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.bin = root / "bin"
        self.bin.mkdir()
        for tool in USED.split():
            (self.bin / tool).symlink_to(str(shutil.which(tool)))
        self.add("python3", "#!/bin/sh\necho /bin/false\n")  # suitable, but it creates nothing
        shutil.copy(ROOT / "corral", root)
        shutil.copytree(ROOT / "python" / "requirements", root / "python" / "requirements")
        root.chmod(0o755)

    def add(self, name: str, text: str) -> None:
        (self.bin / name).write_text(text)
        (self.bin / name).chmod(0o755)

    def run(self, *arguments: str, as_root: bool = False, **env: str) -> tuple[int, str]:
        drop = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        argv = [] if as_root or os.geteuid() != 0 else drop
        done = subprocess.run(
            [*argv, "bash", self.root / "corral", *arguments],
            env={"PATH": str(self.bin), **env},
            capture_output=True,
            text=True,
            check=False,
        )
        return done.returncode, done.stderr


@pytest.fixture
def bare() -> Iterator[Bare]:
    with tempfile.TemporaryDirectory() as root:
        yield Bare(Path(root))


def test_without_root_one_line_names_the_command_that_installs(bare: Bare) -> None:
    bare.add("apt-get", "#!/bin/sh\nexit 1\n")
    install = "apt-get update && apt-get install -y --no-install-recommends"
    missing = f"corral: missing: tmux; install as root with: {install} tmux\n"
    assert bare.run("demo") == (69, missing)
    status, err = bare.run("test", "--full")
    assert status == 69
    tools = "chromium fonts-dejavu-core espeak-ng ffmpeg git gita python3-pkg-resources iproute2"
    tools += (
        " nix-bin openssh-client openssl prometheus-alertmanager redis-tools socat systemd tmux"
    )
    for_machines = "qemu-system-x86 qemu-utils mmdebstrap e2fsprogs busybox-static zstd lz4 python3"
    assert err.endswith(f"{install} bubblewrap {tools} {for_machines}\n")
    assert err.count("\n") == 1


@pytest.mark.parametrize(
    "words",
    ["demo", "up redis", "test contract", "chaos", "chaos tamq", "bench inbound",
     "bench bridge", "vm run", "docs", "setup", "completions"],
)  # fmt: skip
@pytest.mark.parametrize("option", ["--help", "-h"])
def test_help_of_the_entry_needs_nothing_and_makes_nothing(
    words: str, option: str, bare: Bare
) -> None:
    status, err = bare.run(*words.split(), option)
    assert (status, err) == (0, "")
    assert not (bare.root / ".venv").exists()


def test_help_of_the_entry_is_the_programs_own_where_that_can_run() -> None:
    status, out, err = corral_entry("test", "--help")
    assert (status, err) == (0, "")
    assert "only tests whose name matches" in out


def test_random_kills_of_the_inbound_path_need_no_terminal(bare: Bare) -> None:
    bare.add("apt-get", "#!/bin/sh\nexit 1\n")
    assert "tmux" not in bare.run("chaos", "inbound", "--seeds", "1")[1]
    assert "tmux" in bare.run("chaos", "tamq", "--seeds", "1")[1]


def test_one_stage_needs_only_its_own_packages(bare: Bare) -> None:
    bare.add("apt-get", "#!/bin/sh\nexit 1\n")
    assert "qemu" not in bare.run("test")[1]
    assert "nix-bin" in bare.run("test")[1]
    assert "missing" not in bare.run("test", "unit")[1]
    assert "nix-bin" in bare.run("test", "nix", "-k", "contract")[1]
    assert "redis-tools" not in bare.run("test", "nix", "-k", "contract")[1]


def test_pytests_arguments_do_not_change_what_is_installed(bare: Bare) -> None:
    bare.add("apt-get", "#!/bin/sh\nexit 1\n")
    assert bare.run("test", "--full", "--", "--maxfail", "1") == bare.run("test", "--full")


def test_an_environment_of_uv_or_pip_is_kept_and_pinned_again_after_a_change(tmp_path):
    shutil.copy(ROOT / "corral", tmp_path)
    pins = tmp_path / "python/requirements"
    pins.mkdir(parents=True)
    (pins / "build.txt").touch()
    (pins / "runtime.txt").write_text("unused==1 ; python_version < '3'\n")
    venv.create(tmp_path / ".venv", symlinks=True)
    (packages,) = tmp_path.glob(".venv/lib/*/site-packages")

    def add_package(name):
        (packages / f"{name}-1.dist-info").mkdir()
        (packages / f"{name}-1.dist-info/METADATA").write_text(f"Name: {name}\nVersion: 1\n")

    def installs_pins():
        env = os.environ | {"CORRAL_VENV": "", "CORRAL_PYTHON": sys.executable}
        argv = [tmp_path / "corral", "setup"]
        return b"pinned packages" in subprocess.check_output(
            argv, env=env, stderr=subprocess.STDOUT
        )

    add_package("corral")
    assert [installs_pins(), installs_pins()] == [True, False]
    add_package("newer")
    assert installs_pins()
    assert (packages / "corral-1.dist-info").exists()


def test_missing_programs_are_listed_without_apt(bare: Bare) -> None:
    status, err = bare.run("demo")
    assert status == 69
    assert err.startswith("corral: missing on PATH: tmux")
    assert err.count("\n") == 1


def test_without_a_suitable_python_one_line_says_how_to_get_one(bare):
    bare.add("python3", "#!/bin/sh\nexit 1\n")
    bare.add("apt-get", FAKE_APT)
    log = bare.root / "apt.log"
    status, err = bare.run("demo", as_root=True, APT_LOG=str(log))
    assert status == 69
    assert err.startswith("corral: Python 3.15 or 3.14 with venv is not on PATH; ")
    assert "pipx run uv python install 3.15" in err
    assert err.count("\n") == 1
    assert not log.exists()


if os.geteuid() == 0:

    def test_root_installs_what_is_missing(bare: Bare) -> None:
        """The fake apt-get installs nothing, and its word is not taken."""
        bare.add("apt-get", FAKE_APT)
        log = bare.root / "apt.log"
        status, err = bare.run("demo", as_root=True, APT_LOG=str(log))
        assert "install --no-install-recommends tmux" in log.read_text()
        assert "install the Debian packages tmux: done in" in err
        assert "still no usable tmux after installing tmux" in err
        assert status == 69
