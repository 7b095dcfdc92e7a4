"""The program that sources a project's script, and executes a command with its variables.

It runs inside the sandbox, and imports nothing of Corral. The script has a shell of its own, so
only its exported variables reach the command, and only if it succeeds.
"""

import contextlib
import fcntl
import os
import re
import select
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

_NOT_FOUND_STATUS = 127
_DESCRIPTOR_MIN = 100  # scripts redirect the low ones
_CLAUDE_ENV = Path(__file__).parents[1] / "vendors/claude_env.sh"
_FIXED = re.compile(r"CORRAL_.*|HOME|TE?MP(DIR)?|(OLD)?PWD|SHLVL|_")
_ENV_SHEBANG = re.compile(rb"#!\s*/usr/bin/env\s+(?:-S\s*)?(\w[\w.-]*)((?:[ \t]+[\w=.-]+)*)\s*")
_MAPPED_PACKAGE = re.compile(r"'(\w+)': '(/[^']*)/\1'")
# The trap serves `exit 0`, and the last line a script that sets its own trap.
_SHELL = """\
corral_finish() {{ case $? in 0) exec /usr/bin/env -0 >&{descriptor};; *) exit $?;; esac; }}
trap corral_finish EXIT
. {script}
corral_finish
"""


class ScriptError(Exception):
    """The script has failed. The message completes "The script …"."""


def source_script(script: str, timeout_s: float) -> dict[str, str]:
    """Return the variables after the script, whose output goes to standard error."""
    if not os.access(script, os.R_OK):
        raise ScriptError("is missing or not readable")
    bash = shutil.which("bash") or shutil.which("bash", path=os.defpath)
    if bash is None:
        raise ScriptError("needs bash on the agent's PATH")
    try:
        with tempfile.TemporaryFile() as file:
            descriptor = fcntl.fcntl(file, fcntl.F_DUPFD_CLOEXEC, _DESCRIPTOR_MIN)
            code = _SHELL.format(descriptor=descriptor, script=shlex.quote(script))
            _run_shell([bash, "-c", code], descriptor, timeout_s)
            file.seek(0)
            entries = os.fsdecode(file.read()).split("\0")
    except OSError as error:
        raise ScriptError(f"could not be run: {error.strerror}") from error
    variables = dict(entry.split("=", 1) for entry in entries if "=" in entry)
    if not variables:
        raise ScriptError("ended its shell, with exec or exit")
    return variables


def _run_shell(command: list[str], descriptor: int, timeout_s: float) -> None:
    shell = subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=sys.stderr,
        pass_fds=[descriptor],
        start_new_session=True,
    )
    try:
        if status := shell.wait(timeout_s):
            raise ScriptError(f"failed with exit status {status}")
    except subprocess.TimeoutExpired:
        raise ScriptError(f"did not finish within {timeout_s:g} s") from None
    except KeyboardInterrupt:
        raise ScriptError("was interrupted") from None
    finally:
        if shell.returncode != 0:
            with contextlib.suppress(OSError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()


def restore_account(variables: dict[str, str], guarded: str, blanked: str) -> list[str]:
    """Undo each change to a variable that matches `guarded`, and return their names.

    A new one that matches `blanked` stays empty, or the agent would read it from `.env` itself.
    """
    changed = {name for name, _ in variables.items() ^ os.environ.items()}
    withheld = sorted(name for name in changed if re.fullmatch(guarded, name))
    for name in withheld:
        if name in os.environ:
            variables[name] = os.environ[name]
        elif re.fullmatch(blanked, name):
            variables[name] = ""
        else:
            del variables[name]
    return withheld


def merge_variables(sourced: dict[str, str]) -> dict[str, str]:
    """Undo the changes that would cut the agent off from its sessions or its runner."""
    merged = {name: value for name, value in sourced.items() if not _FIXED.fullmatch(name)}
    merged |= {name: os.environ[name] for name in os.environ if _FIXED.fullmatch(name)}
    merged["CORRAL_AGENT_PATH"] = merged.get("PATH", "")
    merged.setdefault("BASH_ENV", str(Path(__file__).with_name("bash_env.sh")))
    if "NODE_OPTIONS" in merged:
        merged.setdefault("CLAUDE_ENV_FILE", str(_CLAUDE_ENV))
        merged["CORRAL_NODE_OPTIONS"] = merged["NODE_OPTIONS"]
    return merged


def redirect_editables(variables: dict[str, str], original: Path) -> None:
    """Let Python import the clone's code where a virtual environment points at the original's."""
    if not variables.get("VIRTUAL_ENV"):
        return
    clone = Path.cwd()
    folders = [variables.get("PYTHONPATH", "")]
    for folder in _list_editables(Path(variables["VIRTUAL_ENV"])):
        if folder.is_relative_to(original) and not folder.is_relative_to(clone):
            copy = clone / folder.relative_to(original)
            folders.append(str(copy))
    if path := os.pathsep.join(filter(None, dict.fromkeys(folders))):
        variables["PYTHONPATH"] = path


def _list_editables(venv: Path) -> list[Path]:
    """Return the folders that editable installs import from. Setuptools may name each package."""
    folders: list[Path] = []
    with contextlib.suppress(OSError):
        for file in sorted(venv.glob("lib/*/site-packages/*.pth")):
            folders += map(Path, os.fsdecode(file.read_bytes()).splitlines())
        for file in sorted(venv.glob("lib/*/site-packages/__editable__*_finder.py")):
            packages = _MAPPED_PACKAGE.findall(os.fsdecode(file.read_bytes()))
            folders += [Path(folder) for _, folder in packages]
    return folders


def pin_program(command: list[str]) -> list[str]:
    """Resolve the agent and its interpreter now, because the project may have another Node.js."""
    program = shutil.which(command[0]) or command[0]
    with contextlib.suppress(OSError), Path(program).open("rb") as file:
        shebang = _ENV_SHEBANG.fullmatch(file.readline(256))
        if shebang and (interpreter := shutil.which(shebang[1].decode())):
            return [interpreter, *shebang[2].decode().split(), program, *command[1:]]
    return [program, *command[1:]]


def main() -> None:
    purpose, script, original, timeout_s, guarded, blanked, *command = sys.argv[1:]
    command = pin_program(command)
    variables = dict(os.environ)
    problem = ""
    withheld = ""
    try:
        variables = merge_variables(source_script(script, float(timeout_s)))
        withheld = " ".join(restore_account(variables, guarded, blanked))
        redirect_editables(variables, Path(original))
    except ScriptError as error:
        problem = str(error)

    if purpose == "chat":
        os.write(1, f"{problem}\t{withheld}\n".encode())
        select.select([0], [], [])  # until then, the runner can tell the script's processes
    elif problem:
        sys.stderr.write(f"The environment script {script} {problem}.\n")
        sys.stderr.write("The agent starts without it.\n")
    elif withheld:
        sys.stderr.write(f"The agent and its commands ignore the script's changes to: {withheld}\n")

    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, variables)
    except OSError as error:
        sys.stderr.write(f"cannot start {command[0]}: {error.strerror}\n")
        sys.exit(_NOT_FOUND_STATUS)


if __name__ == "__main__":
    main()
