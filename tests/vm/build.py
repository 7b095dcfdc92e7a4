"""Image build steps: run a program, and install Python and its environments in the VM."""

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.vm.debian import VmError

PYTHON = "3.14"  # as on NixOS
PYTHON_HOME = "usr/lib/python"  # below /usr, which every sandbox sees
PYTHON_UNUSED = ("include", "share/terminfo", "lib/libpython*", "lib/python*/test", "ssl/cert*")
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


def install_python(tree: Path) -> None:
    """Install conda-forge's Python as the guest's `python3`, since Debian's is too old."""
    if not shutil.which("micromamba"):
        raise VmError(
            f"the test machine's Python {PYTHON} is installed with micromamba",
            hint="put micromamba on PATH",
        )
    home = tree / PYTHON_HOME
    create = ["micromamba", "create", "--quiet", "--yes", "--always-copy", "--no-pyc"]
    create += ["--prefix", str(home), "--relocate-prefix", f"/{PYTHON_HOME}"]
    step([*create, "--override-channels", "--channel", "conda-forge", f"python={PYTHON}"])
    step(["rm", "-rf", *(path for pattern in PYTHON_UNUSED for path in home.glob(pattern))])
    # It must trust the certificates that a scenario adds to the guest.
    (home / "ssl/cert.pem").symlink_to("/etc/ssl/certs/ca-certificates.crt")
    (home / "ssl/certs").symlink_to("/etc/ssl/certs")
    for name in ("python3", f"python{PYTHON}"):
        (tree / "usr/bin" / name).symlink_to(f"/{PYTHON_HOME}/bin/python{PYTHON}")
    step(["chroot", tree, "/usr/bin/python3", *COMPILE, "-f", f"/{PYTHON_HOME}/lib"])


def make_environment(
    tree: Path, prefix: str, requirements: Sequence[Path], unused: Sequence[str] = ()
) -> None:
    """Install wheels for the guest's interpreter, using the host's pip and its configuration.

    `unused` holds patterns of package folders to leave out.
    """
    venv = tree / prefix
    (venv / "bin").mkdir(parents=True)
    (venv / "bin/python").symlink_to("/usr/bin/python3")
    (venv / "pyvenv.cfg").write_text(f"home = /{PYTHON_HOME}/bin\n", encoding="ascii")
    packages = venv / f"lib/python{PYTHON}/site-packages"
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-input", "--no-compile"]
    pip += ["--disable-pip-version-check", "--python-version", PYTHON, "--target", str(packages)]
    pip += ["--no-deps", "--require-hashes", "--only-binary", ":all:"]
    pip += [f"--requirement={file}" for file in requirements]
    step(pip, env=os.environ | {"PIP_USER": "0"})
    step(["rm", "-rf", *(path for pattern in ("bin", *unused) for path in packages.glob(pattern))])
    # The services cannot write there, so they would compile everything at each start.
    step(["chroot", tree, "/usr/bin/python3", *COMPILE, f"/{prefix}/lib"])
