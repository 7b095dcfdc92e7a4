"""Image build steps: run a program, and create a Python environment for the VM."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.vm.debian import VmError

COMPILE = ("-I", "-m", "compileall", "-q", "--invalidation-mode", "unchecked-hash")
STEP_TIMEOUT_S = 1800
OUTPUT_SHOWN_LINES = 30


def step(argv: Sequence[str | Path], *, stdin: str = "", env: dict[str, str] | None = None) -> str:
    """Runs one step; its output is shown only when it fails."""
    done = subprocess.run(
        argv, input=stdin, capture_output=True, text=True, timeout=STEP_TIMEOUT_S, env=env
    )
    if done.returncode != 0:
        shown = (done.stdout + done.stderr).splitlines()[-OUTPUT_SHOWN_LINES:]
        raise VmError(f"{argv[0]} ended with status {done.returncode}:\n" + "\n".join(shown))
    return done.stdout


def python_version(tree: Path) -> str:
    """The guest's Python version, such as 3.13."""
    return (tree / "usr/bin/python3").readlink().name.removeprefix("python")


def make_environment(
    tree: Path, prefix: str, requirements: Sequence[Path], unused: Sequence[str] = ()
) -> None:
    """Install wheels for the guest's interpreter, using the host's pip and its configuration.

    `unused` holds patterns of package folders to leave out.
    """
    venv, version = tree / prefix, python_version(tree)
    (venv / "bin").mkdir(parents=True)
    (venv / "bin/python").symlink_to("/usr/bin/python3")
    (venv / "pyvenv.cfg").write_text("home = /usr/bin\n", encoding="ascii")
    packages = venv / f"lib/python{version}/site-packages"
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-input", "--no-compile"]
    pip += ["--disable-pip-version-check", "--python-version", version, "--target", str(packages)]
    pip += ["--no-deps", "--require-hashes", "--only-binary", ":all:"]
    pip += [f"--requirement={file}" for file in requirements]
    step(pip, env=os.environ | {"PIP_USER": "0"})
    step(["rm", "-rf", *(path for pattern in ("bin", *unused) for path in packages.glob(pattern))])
    # The services cannot write there, so they would compile everything at each start.
    step(["chroot", tree, "/usr/bin/python3", *COMPILE, f"/{prefix}/lib"])


def copy_interpreter(tree: Path, target: Path) -> None:
    """Copy the guest's Python and its libraries, so that any user can compile a payload."""
    version = python_version(tree)
    shutil.copytree(tree / f"usr/lib/python{version}", target / f"lib/python{version}", True)
    (target / "bin").mkdir()
    shutil.copy(tree / f"usr/bin/python{version}", target / "bin/python")
    for library in re.findall(r"/\S+", step(["chroot", tree, "ldd", "/usr/bin/python3"])):
        shutil.copy(tree / "usr/lib/x86_64-linux-gnu" / Path(library).name, target / "lib")
