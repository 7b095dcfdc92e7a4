"""Run the user's tools in a sandbox, for the doctor: a tool that is visible can still fail."""

import os
import shutil
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from corral.core.diagnosis.findings import Finding, warning
from corral.core.errors import CorralError
from corral.core.text import printable
from corral.runner.sandbox.confinement import SYSTEM, Grant, Sandbox, SandboxPlan
from corral.runner.sandbox.layout import is_within

# Version managers stand behind these, and each prints its version without the network.
PROGRAMS: Final = ("cargo", "node", "python3", "ruby", "uv")
TIMEOUT_S: Final = 10
ERROR_MAX_BYTES: Final = 300
_HINT: Final = (
    "see it with `corral sandbox -- {program} --version`; install what it lacks outside the "
    "sandbox and repeat --sandbox-tools, or add the path that it names to sandbox_readable"
)


def find_failing(agent: str, plan: SandboxPlan) -> list[Finding]:
    """Return warnings. Hidden tools and a sandbox that cannot start are reported elsewhere."""
    findings = []
    sandbox = Sandbox(plan)
    search_path = plan.variables.get("PATH", os.defpath)
    with suppress(CorralError, OSError):
        for program in PROGRAMS:
            located = shutil.which(program, path=search_path)
            if not located:
                continue
            path = Path(os.path.normpath(located))
            if is_within(path, SYSTEM) or not is_within(path, plan.readable):
                continue
            if error := _run_program(sandbox, path, search_path):
                text = printable(f"{program} fails in the sandbox: {error}")
                hint = _HINT.format(program=program)
                findings.append(warning(f"sandbox {agent}", "sandbox_hides", text, hint))
    return findings


def _run_program(sandbox: Sandbox, program: Path, search_path: str) -> str:
    """Return the start of its error, if it fails. Without the network, it installs nothing."""
    sandbox.check()
    directory = sandbox.plan.workplaces[0]
    bwrap, *options = sandbox.build_prefix(
        [sandbox.plan.program], search_path, directory, Grant([directory])
    )
    with tempfile.TemporaryFile() as errors:
        try:
            done = subprocess.run(
                [bwrap, "--unshare-net", *options, program, "--version"],
                env=dict(sandbox.plan.variables) | sandbox.variables,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=errors,
                timeout=TIMEOUT_S,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return f"it printed no version within {TIMEOUT_S} s"
        errors.seek(0)
        text = " ".join(errors.read(ERROR_MAX_BYTES).decode(errors="replace").split())
    if done.returncode == 0:
        return ""
    return text or f"exit status {done.returncode}"
