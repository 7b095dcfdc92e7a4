"""One agent's sandbox: what its processes see, and the proof that bubblewrap works here."""

import contextlib
import copy
import errno
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import ClassVar, Final, Self

import corral
from corral.core.errors import ConfigError
from corral.runner.network.plan import Egress, ForgePlan, NetworkPlan
from corral.runner.sandbox import imports, nix, system_files, temporary
from corral.runner.sandbox.copies import Copies, read_if_possible
from corral.runner.sandbox.layout import (
    TEMPORARY,
    Access,
    Layout,
    build_arguments,
    is_within,
)
from corral.runner.sandbox.programs import list_program_paths, trace_links
from corral.runner.vendors.providers import ISOLATED
from corral.runner.vendors.registry import VENDORS

SYSTEM: Final = tuple(map(Path, (
    "/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/etc", "/opt", "/sys",
    "/var/lib/ca-certificates", "/nix/store", "/run/current-system",
)))  # fmt: skip
PROBE_TIMEOUT_S: Final = 20
UNAVAILABLE: Final = "its sandbox cannot start; ask the operator"
LIVE_SESSION: Final = "a sandbox cannot confine a live session; ask the operator"
NO_HOME: Final = "/var/empty"
COMMON_FOLDER: Final = "common"
COMMON_PARTS: Final = (".ssh", ".config/git")
_NOT_VISIBLE_STATUS: Final = 97
_INSTALL_HINT: Final = "install the package bubblewrap, such as: sudo apt install bubblewrap"
_NAMESPACE_HINT: Final = (
    "allow unprivileged user namespaces; on Ubuntu 24.04, load its AppArmor profile "
    "bwrap-userns-restrict. docs/how-to/sandbox.md has the commands"
)


@dataclass(frozen=True, kw_only=True)
class HomesPlan:
    """Gives each person, group room and webhook but the owner a home in `folder`."""

    __pydantic_config__: ClassVar = {"extra": "forbid"}

    folder: Path
    owner: str = ""
    client: str = ""  # of the gateway, through which the owner writes
    owner_channels: tuple[str, ...] = ()  # of `corral say`
    agents: tuple[str, ...] = ()  # members of rooms who are no people
    earlier: tuple[Path, ...] = ()  # the homes with the sessions from before
    scripts: Mapping[str, Path] = field(default_factory=dict)  # the owner's, by a command's word
    post_key: Path | None = None

    @property
    def common(self) -> Path:
        """Has the SSH key and git's identity, which every home shows read-only."""
        return self.folder / COMMON_FOLDER


@dataclass(frozen=True, kw_only=True)
class SandboxPlan:
    """The absolute paths that hold for all processes of an agent."""

    __pydantic_config__: ClassVar = {"extra": "forbid"}

    home: Path
    user_home: Path
    program: str = ""
    # Paths only. The agent's own variables override them.
    variables: Mapping[str, str] = field(default_factory=dict)
    needed: tuple[tuple[str, Path], ...] = ()  # settings and the paths that they name; not mounted
    readable: tuple[Path, ...] = ()
    writable: tuple[Path, ...] = ()
    workplaces: tuple[Path, ...] = ()  # writable for the processes that work there
    hidden: tuple[Path, ...] = ()  # even inside a visible path
    frozen: tuple[Path, ...] = ()  # read-only even inside a writable path
    helpers: tuple[tuple[str, ...], ...] = ()  # commands that the agent starts
    vendors: tuple[str, ...] = ()  # whose deny and ask rules it gets from the user's home
    instructions: bool = False  # it gets their instructions and skills too
    network: NetworkPlan | None = None  # without one, it has the machine's network and its keys
    homes: HomesPlan | None = None  # without one, all conversations have `home`
    forges: Mapping[str, ForgePlan] | None = None  # by project
    trusts_user_home: bool = True  # false where everybody's chats could write it

    @classmethod
    def parse_json(cls, text: str | bytes) -> Self:
        """Validate what `format_json` wrote. Raises `ValueError`."""
        from pydantic import TypeAdapter  # a running runner has not loaded it

        return TypeAdapter(cls).validate_json(text)

    def format_json(self) -> str:
        return json.dumps(asdict(self, dict_factory=_drop_unset), default=os.fspath)


def _drop_unset(pairs: list[tuple[str, object]]) -> dict[str, object]:
    """Leave out what is None. After a rollback, a release refuses keys that it does not know."""
    return {key: value for key, value in pairs if value is not None}


@dataclass(frozen=True, eq=False)
class Grant:
    """The further paths of one process."""

    writable: Sequence[Path] = ()
    readable: Sequence[Path] = ()
    egress: Egress | None = None  # matters only where the network is closed
    script: Path | None = None  # a project's environment script


OUTSIDE: Final = Grant()  # for a command of Corral's own, which runs nothing of the agent's


def build_ssh_command(home: str) -> list[str]:
    """ssh ignores HOME, and reads the settings in the account's home unless it gets others."""
    if home != NO_HOME:
        return ["ssh"]
    system = system_files.SSH_CONFIG
    return ["ssh", "-F", str(system) if system.exists() else os.devnull]


class Sandbox:
    def __init__(self, plan: SandboxPlan) -> None:
        self.plan = plan
        self.variables = {"HOME": str(plan.home), "TMPDIR": TEMPORARY}
        if plan.network:
            self.variables[ISOLATED] = "1"
        self.temporary_root = Path(os.path.realpath(plan.home) + temporary.SUFFIX)
        self._has_worked = False
        self._homes = (plan.home, plan.homes.folder) if plan.homes else (plan.home,)
        self._common: Path | None = None
        self._scripts: Mapping[str, Path] = {}
        self._originals: Sequence[Path] = ()
        self._copies = Copies(plan.home)
        self._vendors = [vendor for vendor in VENDORS if vendor.keyword in plan.vendors]
        own = [*SYSTEM, Path(corral.__file__).parent, *list_program_paths([sys.executable], "")]
        # All of Corral's virtual environment is read-only, because its links are trusted.
        self._own = own if sys.prefix == sys.base_prefix else [*own, Path(sys.prefix)]

    def replace_home(self, home: Path, originals: Sequence[Path] = ()) -> Self:
        """Return the sandbox for one of the plan's `homes`, or for their common folder.

        It hides the projects' `originals` even in a system folder, unless the operator shows them.
        """
        other = copy.copy(self)
        other._originals = originals
        if self.plan.homes:
            other._leave_owner(self.plan.homes, home)
        return other

    def restrict(
        self, network: NetworkPlan, private: Sequence[Path], program: Sequence[str]
    ) -> Self:
        """Return the sandbox for code that the agent wrote, such as a project's tests.

        It has the tools of the agent's `program`, but none of its settings, no SSH key and no
        `private` path. It writes only its home and its grant.
        """
        plan = self.plan
        hidden = [Path(os.path.realpath(path)) for path in private]
        shown = (*plan.readable, *plan.writable)
        other = copy.copy(self)
        other.plan = replace(
            plan,
            readable=tuple(one for one in shown if not is_within(one.resolve(), hidden)),
            writable=(),
            workplaces=(*plan.workplaces, *plan.writable),  # so that their links stay untrusted
            hidden=(*plan.hidden, *hidden),
            helpers=(*plan.helpers, tuple(program)),
            network=network,
        )
        other._drop_imports()
        return other

    def _drop_imports(self) -> None:
        self._common = None
        self._scripts = {}
        self._vendors = []

    def _leave_owner(self, homes: HomesPlan, home: Path) -> None:
        plan = self.plan
        self.plan = replace(
            plan,
            home=home,
            frozen=(*plan.frozen, homes.common),
            network=plan.network and replace(plan.network, uses_login=False),
        )
        self.variables = self.variables | {"HOME": str(home)}
        if home == homes.common:
            self._vendors = []
        else:
            self._common = homes.common
            self._scripts = homes.scripts

    def enclose(
        self,
        command: Sequence[str],
        environment: Mapping[bytes, bytes],
        directory: Path,
        grant: Grant,
        wrapper: Sequence[str] = (),
    ) -> tuple[list[str], dict[bytes, bytes]]:
        """Return the command and the variables to execute. Raises `OSError` as `confine` does."""
        variables = {os.fsdecode(name): os.fsdecode(value) for name, value in environment.items()}
        if grant.egress:  # the agent or its transcriber
            command = [str(self._scripts.get(word, word)) for word in command]
        prefix = self.confine(command, variables.get("PATH", ""), directory, grant)[: -len(command)]
        try:
            words, variables = self.isolate(prefix, [*wrapper, *command], variables, grant.egress)
        except ConfigError as error:
            raise OSError(errno.EPERM, UNAVAILABLE, str(error)) from error
        return words, {os.fsencode(name): os.fsencode(value) for name, value in variables.items()}

    def isolate(
        self,
        prefix: Sequence[str],
        command: Sequence[str],
        variables: Mapping[str, str],
        egress: Egress | None,
    ) -> tuple[list[str], dict[str, str]]:
        """Choose Nix's store. With a closed network, also add the proxy and hide the keys.

        Raises `ConfigError`.
        """
        store = nix.choose_store(variables, self.plan.home, self.plan.readable, self.plan.writable)
        variables = {**variables, **store}
        if self.plan.network is None:
            return [*prefix, *command], dict(variables)
        from corral.runner.network.launch import isolate_command

        return isolate_command(self.plan.network, prefix, command, variables, egress)

    def confine(
        self, command: Sequence[str], search_path: str, directory: Path, grant: Grant
    ) -> list[str]:
        """Return the command in its sandbox. Raises `OSError`, whose text a sender may see."""
        search_path = ":".join(str(directory / entry) for entry in search_path.split(":"))
        try:
            self.check()
            prefix = self.build_prefix(command, search_path, directory, grant)
        except ConfigError as error:
            raise OSError(errno.EPERM, UNAVAILABLE, str(error)) from error
        if shutil.which(command[0], path=search_path) is None:
            raise OSError(errno.ENOENT, "its program is missing or not executable")
        return [*prefix, *command]

    def check(self) -> None:
        """Raise `ConfigError` with the fix if no process could start now."""
        self._find_bubblewrap()
        # This raises for a link that the agent could redirect.
        self._resolve((*self.plan.workplaces, *self.plan.hidden, *self.plan.frozen), Layout())
        if not self._has_worked:
            self.probe(["/bin/sh"], os.defpath)
            self._has_worked = True
        try:
            self._add_imports(Layout())
        except OSError as error:
            raise ConfigError(f"sandbox: {error}") from None

    def update_resolver(self) -> None:
        """Give the running processes the host's current nameservers."""
        with contextlib.suppress(OSError):  # on a full disk, the turn can still run
            system_files.update_resolver(self._copies)

    def identify_files(self) -> object:
        """Return a value that changes when a new process would get other rules or nameservers."""
        resolver = system_files.RESOLVER
        try:
            return os.path.realpath(resolver), read_if_possible(resolver), self._read_rules()
        except ConfigError:
            return None

    def probe(self, command: Sequence[str], search_path: str) -> None:
        """Start a sandbox, and look for the program in it. Raises `ConfigError` with the fix."""
        program = shutil.which(command[0], path=search_path) or command[0]
        test = ["/bin/sh", "-c", f'[ -x "$0" ] || exit {_NOT_VISIBLE_STATUS}', program]
        try:
            layout = self.build_layout(command, search_path, Grant())
            argv = [self._find_bubblewrap(), *build_arguments(layout, Path("/")), *test]
            done = subprocess.run(
                argv, env={}, input=b"", capture_output=True, timeout=PROBE_TIMEOUT_S, check=False
            )
        except subprocess.TimeoutExpired:
            raise ConfigError("sandbox: bubblewrap hangs", hint="check network mounts") from None
        except OSError as error:
            raise ConfigError(f"sandbox: {error}") from None
        if done.returncode == _NOT_VISIBLE_STATUS:
            hint = f"add the installation of {os.path.realpath(program)} to sandbox_readable"
            raise ConfigError(f"sandbox: {program} is not visible inside", hint=hint)
        if done.returncode:
            cause = " ".join(done.stderr.decode(errors="replace").split())[:300]
            hint = _NAMESPACE_HINT
            if self.plan.network:
                hint += ". isolate needs network namespaces too: see user.max_net_namespaces"
            raise ConfigError(f"sandbox: bubblewrap cannot start: {cause}", hint=hint)
        # These raise if the rules or the instructions are unusable.
        self._read_rules()
        self._find_instructions()

    def build_prefix(
        self, command: Sequence[str], search_path: str, directory: Path, grant: Grant
    ) -> list[str]:
        """Return the words that go before the command. Raises `ConfigError` and `OSError`."""
        layout = self.build_layout(command, search_path, grant)
        system_files.replace_passwd(
            layout, self._copies, self.plan.home, self.plan.user_home, self._common
        )
        system_files.replace_ssh_includes(layout, self._copies)
        system_files.replace_resolver(layout, self._copies)
        system_files.extend_profile(layout, self._copies)
        if self.plan.network:
            system_files.add_ssh_proxy(layout, self._copies)
            system_files.add_node_preload(layout)
            system_files.replace_hosts(layout, self._copies, self.plan.network)
        if self.plan.network and grant.egress:
            home = Path(os.path.realpath(self.plan.home))
            imports.silence_agents(self._vendors, home, self._build_bare_prefix(home))
        self._add_imports(layout)
        arguments = build_arguments(layout, directory)
        return [self._find_bubblewrap(), "--setenv", "CORRAL_AGENT_PATH", search_path, *arguments]

    def build_layout(self, command: Sequence[str], search_path: str, grant: Grant) -> Layout:
        """Return what the command would see. Raises `ConfigError` and `OSError`."""
        plan = self.plan
        layout = Layout(is_offline=plan.network is not None)
        changeable = self.list_changeable()
        programs: list[Path] = []
        for words in (command, *plan.helpers):
            programs += list_program_paths(words, search_path, changeable)
        scripts = self._resolve_script(grant.script, layout)
        for script in scripts:
            if os.path.lexists(script.parent.parent / "pyvenv.cfg"):  # it activates that Python
                python = str(script.with_name("python"))
                programs += list_program_paths([python], search_path, changeable)
        if plan.home != self._homes[0]:  # a program must not bring along the owner's folder
            owners = self._resolve((*self._homes, *plan.workplaces[:1]), Layout())
            programs = [path for path in programs if path not in owners]
            programs += [path for path in self._scripts.values() if not path.is_symlink()]
        hidden = self._resolve((plan.user_home, *plan.hidden), Layout())
        own = self._resolve(self._own, layout, is_trusted=True)
        writable = self._resolve((plan.home, *plan.writable, *grant.writable), layout)
        needed = self._resolve((*programs, *grant.readable), layout)
        # For the same path, a later step overrides an earlier one.
        mounts = layout.mounts
        mounts |= {path: Access.READ for path in needed if not is_within(path, writable)}
        mounts |= dict.fromkeys(own, Access.READ)
        for path in hidden:
            mounts[path] = Access.HIDDEN_FOLDER if path.is_dir() else Access.HIDDEN_FILE
        for path in self._resolve(self._originals, Layout()):
            if path not in mounts and layout.find_access(path) is Access.READ:
                mounts[path] = Access.HIDDEN_FOLDER
        mounts |= dict.fromkeys(self._resolve(plan.readable, layout), Access.READ)
        mounts |= dict.fromkeys(writable, Access.WRITE)
        for path in needed:  # such as a turn's files, where a writable folder has the deployment
            if path not in mounts and layout.find_access(path) is Access.HIDDEN_FOLDER:
                mounts[path] = Access.READ
        for path in self._resolve(plan.frozen, Layout()):
            if layout.find_access(path) is Access.WRITE:
                mounts[path] = Access.READ
        mounts |= dict.fromkeys(scripts, Access.READ)
        layout.fixed = self._resolve(plan.workplaces, Layout())
        if rustup := plan.variables.get("RUSTUP_HOME"):
            # rustup creates this folder before it runs any tool, but writes there only to install.
            layout.empty.append(Path(os.path.realpath(rustup), "update-hashes"))
        return layout

    def list_hidden(self, folder: Path) -> list[Path]:
        """Return the real paths below a visible folder that the agent cannot see."""
        hidden = (Path(os.path.realpath(path)) for path in self.plan.hidden)
        return [path for path in hidden if path.is_relative_to(folder)]

    def adapt_for_outside(self, variables: Mapping[str, str]) -> dict[str, str]:
        """Drop the variables and PATH folders of the agent's files, and set a trusted HOME."""
        safe_folders = [
            folder
            for folder in variables.get("PATH", "").split(":")
            if folder.startswith("/") and self._is_trusted(Path(folder))
        ]
        kept = {
            name: value
            for name, value in variables.items()
            if not value.startswith("/") or self._is_trusted(Path(value))
        }
        kept["PATH"] = ":".join(safe_folders) or os.defpath
        if self.plan.trusts_user_home:
            return {**kept, "HOME": str(self.plan.user_home)}
        return {**kept, "HOME": NO_HOME, "GIT_SSH_COMMAND": " ".join(build_ssh_command(NO_HOME))}

    def _is_trusted(self, path: Path) -> bool:
        shared = [] if self.plan.trusts_user_home else [self.plan.user_home.resolve()]
        return not self._can_change(path, *shared)

    def _read_rules(self) -> dict[str, bytes]:
        return imports.read_rules(self._vendors, self.plan.user_home, self.plan.home)

    def _list_instructions(self) -> list[str]:
        names: list[str] = []
        if self.plan.instructions:
            for vendor in self._vendors:
                names += vendor.instructions
        return names

    def _find_instructions(self) -> dict[str, Path]:
        """Return the real path of each that the user has."""
        real_paths = {}
        for name in self._list_instructions():
            path = self.plan.user_home / name
            for real in self._resolve([path], Layout()):
                imports.check_source(path, real, self.plan.user_home, self.plan.hidden)
                real_paths[name] = real
        return real_paths

    def _add_imports(self, layout: Layout) -> None:
        """Mount the user's rules and instructions in the private home.

        Their folders are fixed even while there is nothing to mount. Otherwise a running process
        could swap one for a link just as the next process starts.
        """
        home = Path(os.path.realpath(self.plan.home))
        names = [vendor.rules_file for vendor in self._vendors if vendor.rules_file]
        texts: dict[str, bytes] = {}
        if self.plan.network:
            for vendor in self._vendors:
                texts |= vendor.isolated_files
        common = {name: self._common / name for name in COMMON_PARTS if self._common}
        names += common
        folders = [(home / name).parent for name in (*names, *texts, *self._list_instructions())]
        if not (folders and home.is_dir()):
            return
        texts |= self._read_rules()
        sources = {name: self._copies.store(text) for name, text in texts.items()}
        sources |= self._find_instructions() | common
        overlays = {home / name: source for name, source in sources.items()}
        points = dict.fromkeys(folders, True)  # whether each mount point is a folder
        points |= {point: source.is_dir() for point, source in overlays.items()}
        imports.prepare_mount_points(home, points, self._build_bare_prefix(home))
        layout.fixed += [*folders, *sources.values()]
        layout.overlays |= overlays

    def _build_bare_prefix(self, home: Path) -> list[str]:
        """Corral writes into the home from a sandbox that has only that and the system."""
        bare = Layout({home: Access.WRITE})
        bare.mounts |= dict.fromkeys(self._resolve(SYSTEM, bare, is_trusted=True), Access.READ)
        return [self._find_bubblewrap(), *build_arguments(bare, home)]

    def _can_change(self, path: Path, *also_writable: Path) -> bool:
        """Whether the agent can write to the path, or to a link that leads there."""
        real, links = trace_links(path)
        changeable = [*self.list_changeable(), *also_writable]
        return any(is_within(step, changeable) for step in (*links, real))

    def list_changeable(self) -> list[Path]:
        paths = (*self._homes, *self.plan.writable, *self.plan.workplaces)
        return [Path(os.path.realpath(path)) for path in paths]

    def _resolve(
        self, paths: Iterable[Path], layout: Layout, *, is_trusted: bool = False
    ) -> list[Path]:
        """Return the real paths of those that exist, and add their links to the layout."""
        existing = []
        for path in dict.fromkeys(paths):
            if not self._exists(path):
                continue
            real, links = trace_links(path)
            for link in links:
                if not is_trusted and is_within(link, self.list_changeable()):
                    raise ConfigError(
                        f"sandbox: {link} is a symbolic link that the agent could redirect",
                        hint="check where it leads, and name that path in the settings",
                    )
            layout.links |= links
            existing.append(real)
        return existing

    def _resolve_script(self, script: Path | None, layout: Layout) -> list[Path]:
        """Return its real path if that is safe to show. If not, the sandbox still starts."""
        if script is None or not os.path.isfile(script):  # noqa: PTH113  never raises
            return []
        try:
            hidden = self._resolve(self.plan.hidden, Layout())
            return [path for path in self._resolve([script], layout) if not is_within(path, hidden)]
        except ConfigError:
            return []

    def _exists(self, path: Path) -> bool:
        """If a locked folder's secret counted as missing, the agent could unlock and read it."""
        try:
            path.stat()
        except PermissionError:
            if self._can_change(path):
                hint = "restore the permissions of its folders"
                raise ConfigError(f"sandbox: {path} is not accessible", hint=hint) from None
            return False
        except OSError:
            return False
        return True

    def _find_bubblewrap(self) -> str:
        for folder in os.get_exec_path():
            program = shutil.which("bwrap", path=folder) or ""
            if program.startswith("/") and not self._can_change(Path(program)):
                return program
        raise ConfigError("sandbox: bwrap is not on the PATH", hint=_INSTALL_HINT)
