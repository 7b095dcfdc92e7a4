"""Copy what a push needs out of a private home: SSH keys, addresses, and git's name and email.

An agent could write that home, so no link is followed, and no setting that runs a command is kept.
"""

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from corral.runner.planning.git_servers import ask_git
from corral.runner.projects.repositories import git_settings
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.sandbox.imports import read_own
from corral.runner.sandbox.system_files import SSH_KEY
from corral.runner.storage.directories import write_durably

ADDRESS_KEYS: Final = ("hostname", "port", "user", "hostkeyalias")
GIT_KEYS: Final = ("user.name", "user.email", "push.", "url.")
_GIT_FILE: Final = ".config/git/config"
_SSH_KEYWORDS: Final = ("host", "identityfile", "identitiesonly", *ADDRESS_KEYS)
_SSH_SETTING: Final = re.compile(r"""\s*(\w+)[ \t=]+([\w \t"*?!.:@%~/\[\]-]+)""", re.ASCII)
_KEY_FILE: Final = re.compile(r'^identityfile "?~/(\.ssh/\w[\w.-]*)', re.MULTILINE)


def copy_identity(plan: SandboxPlan, home: Path, target: Path) -> None:
    """No agent may be able to write `target`. Raises `OSError`."""
    config = "".join(_select_ssh_settings(home))
    for name in (SSH_KEY, f"{SSH_KEY}.pub", ".ssh/known_hosts", *_KEY_FILE.findall(config)):
        if name != ".ssh/config" and (text := read_own(home, name)):
            _write_file(target / name, text)
    _write_file(target / ".ssh/config", config)

    draft = target / "unchecked"  # beside the folders that others see
    _write_file(draft, f"{read_own(home, _GIT_FILE)}\n{read_own(home, '.gitconfig')}")
    variables = Sandbox(plan).adapt_for_outside(os.environ)
    listing = ""
    if shutil.which("git", path=variables["PATH"]):
        only_draft = ("--no-includes", f"--file={draft}")
        listing = ask_git(variables, "/", *git_settings.LIST_SETTINGS, *only_draft)
    draft.unlink()
    keys = GIT_KEYS if home == plan.home else ("user.name", "user.email")
    settings = git_settings.select_copied(git_settings.parse_settings(listing))
    kept = [setting for setting in settings if setting.key.startswith(keys)]
    _write_file(target / _GIT_FILE, git_settings.format_settings(kept))


def _select_ssh_settings(home: Path) -> Iterator[str]:
    hosts = [str(path.relative_to(home)) for path in sorted(home.glob(".ssh/hosts/*"))]
    for name in (".ssh/config", *hosts):
        for line in read_own(home, name).splitlines():
            match = _SSH_SETTING.fullmatch(line.partition("#")[0])
            if match and match[1].lower() in _SSH_KEYWORDS:
                yield f"{match[1].lower()} {match[2]}\n"
            elif re.match(r"\s*(match|host)\b", line, re.IGNORECASE):
                yield "host !*\n"  # so that its block applies to no host


def _write_file(path: Path, text: str | bytes) -> None:
    write_durably(path, os.fsencode(text))
    path.chmod(0o600)
