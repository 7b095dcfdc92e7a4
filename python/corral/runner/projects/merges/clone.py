"""Run git in a conversation's clone, with that conversation's sandbox, network and variables."""

import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from corral.runner.network.plan import Egress
from corral.runner.projects.repositories.git import NO_HOOKS, Git
from corral.runner.projects.repositories.git_settings import Setting, format_variables
from corral.runner.projects.repositories.history import History
from corral.runner.projects.repositories.working_tree import OUTPUT_MAX_BYTES, WorkingTree
from corral.runner.sandbox.confinement import Grant


class UsedClone(History):
    """A clone that an agent has had. Methods raise `CommandError` and `OSError`."""

    def __init__(self, git: Git, root: Path, egress: Egress) -> None:
        self.git = git
        self.root = root
        self._egress = egress

    def open_tree(self) -> WorkingTree:
        """Raises `RepositoryError` if the agent has replaced the directory."""
        return WorkingTree(self.git, self.root, is_private=True)

    async def run(
        self,
        *arguments: str,
        connects: bool = False,
        stdin: str = "",
        settings: Sequence[Setting] = (),
    ) -> str:
        options = ("--git-dir=.git", "--work-tree=.", "--literal-pathspecs", *NO_HOOKS)
        command = ("git", "-C", str(self.root), *options, *arguments)
        variables = format_variables(settings, self.git.agent_environment)
        grant = Grant([self.root], egress=self._egress if connects else None)
        output = await self.git.read_output(
            command, variables, grant, os.fsencode(stdin), OUTPUT_MAX_BYTES
        )
        return os.fsdecode(output).removesuffix("\n")

    async def run_script(self, script: str, *arguments: str) -> str:
        command = ("/bin/sh", "-ec", f'cd "$0"; {script}', str(self.root), *arguments)
        return await self.git.run(*command, grant=Grant([self.root]))

    async def restore_paths(self, commit: str, paths: Iterable[str], *places: str) -> None:
        if names := "\0".join(paths):
            options = ("--no-recurse-submodules", "--pathspec-from-file=-", "--pathspec-file-nul")
            await self.run(
                "restore", f"--source={commit}", *places, *options, stdin=names, connects=True
            )

    async def remove_locks(self) -> None:
        """Remove what a killed git has left. No other git may be running."""
        command = ("find", str(self.root / ".git"), "-type", "f", "-name", "*.lock", "-delete")
        await self.git.run(*command, grant=Grant([self.root]))
