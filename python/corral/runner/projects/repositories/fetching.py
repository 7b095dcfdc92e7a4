"""Fetch a branch from a remote into a clone that no agent has had yet.

Git tries the user's logins, and then those in the agent's sandbox. The agent chooses what git runs
there, so that attempt writes a scratch repository, and only a bundle of objects leaves it.
With a project's token, the sandbox comes first.

Each request can start a proxy, so a remote is listed once, and that listing saves the fetch of a
branch that is absent, or whose commit the clone has.
"""

import asyncio
import contextlib
import os
import re
import shutil
import stat
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from urllib.parse import unquote

from corral.core.crashpoints import crashpoint
from corral.runner import crashpoints
from corral.runner.projects.repositories.config_hooks import KnownKeys
from corral.runner.projects.repositories.git import NO_HOOKS, CommandError, Git
from corral.runner.projects.repositories.git_settings import Setting, format_variables
from corral.runner.projects.repositories.history import History
from corral.runner.projects.repositories.repository import Repository
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.sandbox.confinement import OUTSIDE

FETCH_TIMEOUT_S = 60
FETCH = (
    "-c",
    "gc.auto=0",
    "-c",
    "maintenance.auto=false",
    "fetch",
    "--quiet",
    "--no-tags",
    "--no-recurse-submodules",
    "--no-write-fetch-head",
    "--update-shallow",
)
COPIED_REFS = ("refs/heads/", "refs/tags/", "refs/remotes/")  # of the source
NO_REFLOG = ("-c", "core.logAllRefUpdates=false")
_PROTOCOLS = "file:git:http:https:ssh"  # any other one names a program
_LOGIN_SETTING = re.compile(r"core\.sshcommand|credential\..+")
_URL_LOGIN = re.compile(r"(https?://)([^/:]*):?([^/]*)@([^/]+)", re.IGNORECASE)
_HELPER = '!f() { printf "username=%s\\npassword=%s\\n" "$URL_USER" "$URL_PASSWORD"; }; f'
_DEFAULT_BRANCH = re.compile(r"ref: refs/heads/([^\s:*]+)\tHEAD\n")
_LISTED_REF = re.compile(r"(?m)^([0-9a-f]+)\t(refs/(?:heads|tags)/[^ ^\n]+)$")
_NO_BRANCH = "couldn't find remote ref"
_TIMED_OUT = "it took too long"
_UNREACHABLE = "the remote is unreachable or unreadable"
_CAUSES = {
    "Host key verification failed": "the server's host key is unknown or has changed",
    r"Permission denied \(|Authentication failed|could not read (Username|Password)": (
        "no login works without a prompt"
    ),
    "transport '.*' not allowed": "its protocol is not allowed",
    "No space left on device|Disk quota exceeded": "the disk is full",
}

_Attempt = Callable[[], Awaitable[str]]


class FetchError(Exception):
    """The message is a cause that the sender may see. Git's own words may contain a secret."""

    @property
    def is_outage(self) -> bool:
        return str(self) in (_TIMED_OUT, _UNREACHABLE)


class FreshClone(History):
    """A clone under its temporary name. It has the objects of the refs in `known_ids`."""

    def __init__(
        self, git: Git, source: Repository, directory: Path, forge: ForgeRoute | None = None
    ) -> None:
        self._forge = forge
        self._git = git
        self._source = source
        self.directory = directory
        self._failures: dict[str, str] = {}  # of remotes that gave no listing, so none waits twice
        self.unfetched: dict[str, FetchError] = {}  # by remote
        self._listings: dict[str, str] = {}  # by remote
        self._keys = KnownKeys()
        self.known_ids = {
            ref.commit for name, ref in source.refs.items() if name.startswith(COPIED_REFS)
        }

    async def run(
        self,
        *arguments: str,
        connects: bool = False,
        stdin: str = "",
        settings: Sequence[Setting] = (),
        login: str = "",
    ) -> str:
        """Run git outside the sandbox. It may use the credentials in the URL `login`."""
        environment = self._git.environment
        variables = {
            "GIT_CONFIG_SYSTEM": self._source.variables["GIT_CONFIG_SYSTEM"],
            "GIT_ALLOW_PROTOCOL": environment.get("GIT_ALLOW_PROTOCOL", _PROTOCOLS),
        }
        if not self._source.is_partial:
            variables["GIT_NO_LAZY_FETCH"] = "1"
        # An `includeIf` may give these only to the source. Its own file may be an agent's work.
        logins = [
            setting
            for setting in self._source.settings
            if setting.scope in ("global", "command") and _LOGIN_SETTING.fullmatch(setting.key)
        ]
        if match := _URL_LOGIN.match(login):  # as a URL, it would be in the arguments of a child
            scheme, user, password, host = match.groups()
            variables |= {"URL_USER": _decode(user), "URL_PASSWORD": _decode(password)}
            key = f"credential.{scheme}{host}"
            if password:  # other helpers would store it
                logins.append(Setting(f"{key}.helper", ""))
            logins.append(Setting(f"{key}.username", _decode(user)))
            logins.append(Setting(f"{key}.helper", _HELPER))
        variables |= format_variables([*logins, *settings], environment)
        command = ("git", "-C", str(self.directory), "--git-dir=.git", *NO_HOOKS, *arguments)
        output = await self._git.read_output(
            command, variables, OUTSIDE, os.fsencode(stdin), known_keys=self._keys
        )
        return os.fsdecode(output).strip()

    def link_ref(self, name: str, target: str) -> None:
        """Write a symbolic ref, without a reflog. That takes a fraction of starting git."""
        file = self.directory / ".git" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(os.fsencode(f"ref: {target}\n"))

    async def check_out(self, branch: str, commit: str) -> None:
        await self.run("checkout", "--quiet", "--force", "-B", branch, commit, "--")

    async def check_out_fetched(self, branch: str, commit: str) -> bool:
        """Return whether that worked. The commit's files may have to be downloaded."""
        downloads = self._source.is_partial or self._source.has_lfs_files
        try:
            async with asyncio.timeout(FETCH_TIMEOUT_S if downloads else None):
                await self.check_out(branch, commit)
        except CommandError, TimeoutError:
            self.remove_locks()
            await self.run("clean", "-ffdxq")
            return False
        return True

    async def fetch_branch(self, remote: str, branch: str, push_url: str = "") -> str:
        """Update REMOTE/BRANCH and return its commit, or nothing if the remote has no such branch.

        Raises `FetchError`.
        """
        address = push_url or remote
        ref = f"refs/remotes/{remote}/{branch}"
        if remote in self._listings and not push_url:
            listed = (await self.list_refs(remote)).get(f"refs/heads/{branch}")
            if listed is None:
                return ""
            if listed in self.known_ids:
                await self.run("update-ref", "--", ref, listed)
                return listed
        arguments = (*FETCH, "--", address, f"+refs/heads/{branch}:{ref}")
        login = self._find_url(remote, "pushurl" if push_url else "url")

        async def fetch(download: Callable[[], Awaitable[object]]) -> str:
            await download()
            crashpoint(crashpoints.FETCHED)
            commit = await self.run("rev-parse", "--verify", f"{ref}^{{commit}}")
            self.known_ids.add(commit)
            return commit

        outside = partial(self.run, *arguments, login=login)
        confined = partial(self._fetch_confined, arguments, ref)
        try:
            return await self._try_logins(
                address, partial(fetch, outside), partial(fetch, confined)
            )
        except FetchError as error:
            self.unfetched[remote] = error
            raise

    async def read_default_branch(self, remote: str) -> str:
        """Return its name, or nothing if the remote names none. Raises `FetchError`."""
        match = _DEFAULT_BRANCH.match(await self._list_remote(remote))
        return match[1] if match else ""

    async def list_refs(self, remote: str) -> dict[str, str]:
        """Return the id of each branch and tag that the remote has. Raises `FetchError`."""
        listing = await self._list_remote(remote)
        return {name: commit for commit, name in _LISTED_REF.findall(listing)}

    async def _list_remote(self, remote: str) -> str:
        if remote in self._listings:
            return self._listings[remote]
        arguments = ("ls-remote", "--symref", "--", remote, "HEAD", "refs/heads/*", "refs/tags/*")

        async def list_confined() -> str:
            async with self._open_scratch() as scratch:
                return await self._run_confined(scratch, *arguments, connects=True)

        outside = partial(self.run, *arguments, login=self._find_url(remote, "url"))
        try:
            self._listings[remote] = await self._try_logins(remote, outside, list_confined)
        except FetchError as error:
            self._failures[remote] = str(error)
            self.unfetched[remote] = error
            raise
        return self._listings[remote]

    async def _try_logins(self, address: str, outside: _Attempt, confined: _Attempt) -> str:
        """Return the first result, or nothing for a missing branch. Raises `FetchError`."""
        if address in self._failures:
            raise FetchError(self._failures[address])
        attempts = []
        if not await self._is_agents_remote(address):
            attempts.append(outside)
        if self._git.is_sandboxed:
            attempts.append(confined)
        if self._forge:
            attempts.reverse()
        cause = ""
        for attempt in attempts:
            try:
                async with asyncio.timeout(FETCH_TIMEOUT_S / len(attempts)):
                    return await attempt()
            except TimeoutError:
                self.remove_locks()
                cause = _TIMED_OUT
            except (CommandError, OSError) as error:
                if _NO_BRANCH in str(error):
                    return ""
                cause = _find_cause(str(error)) or cause
        raise FetchError(cause or _UNREACHABLE)

    def remove_locks(self) -> None:
        """Remove what a killed git has left."""
        for pattern in ("*.lock", "refs/**/*.lock", "objects/pack/tmp_*"):
            for file in (self.directory / ".git").glob(pattern):
                file.unlink()

    def _find_url(self, remote: str, kind: str) -> str:
        key = f"remote.{remote}.{kind}"
        return next((setting.value for setting in self._source.settings if setting.key == key), "")

    async def _is_agents_remote(self, address: str) -> bool:
        """A repository that the agent can write could lead git to files that are hidden from it."""
        if not self._git.is_sandboxed:
            return False
        url = await self.run("ls-remote", "--get-url", "--", address)
        if url.startswith("file://"):
            url = "/" + _decode(url).removeprefix("file://").partition("/")[2]
        elif re.match("[^/]*:", url):  # another scheme, or `host:path`
            return False
        path = self.directory / re.sub(r"\A~[^/]*", lambda _: self._git.environment["HOME"], url)
        return any(self._git.is_changeable(f"{path}{end}") for end in ("/.git", ".git"))

    async def _fetch_confined(self, arguments: tuple[str, ...], ref: str) -> None:
        """Fetch in the agent's sandbox, and import the new objects as a bundle."""
        async with self._open_scratch() as scratch:
            bundle = scratch / "bundle"
            await self._run_confined(scratch, *arguments, connects=True)
            # From here on, only a partial clone may need the server, and so a proxy.
            run_confined = partial(self._run_confined, scratch, connects=self._source.is_partial)
            commit = await run_confined("rev-parse", "--verify", ref)
            new = (ref, "--not", "--alternate-refs")
            if await run_confined("rev-list", "-1", *new):
                await run_confined("bundle", "create", "--quiet", str(bundle), *new)
                if not stat.S_ISREG(bundle.lstat().st_mode):
                    raise CommandError("the bundle is not a regular file")
                await self.run("bundle", "unbundle", str(bundle))
            await self.run("update-ref", "--", ref, commit)

    async def _run_confined(self, scratch: Path, *arguments: str, connects: bool) -> str:
        return await self._git.run_in(
            scratch, *arguments, readable=[self.directory], connects=connects, forge=self._forge
        )

    @contextlib.asynccontextmanager
    async def _open_scratch(self) -> AsyncIterator[Path]:
        scratch = self.directory.with_name(f"{self.directory.name}-fetch")
        try:
            self._create_scratch(scratch / ".git")
            yield scratch
        finally:
            with contextlib.suppress(CommandError):  # the next clone tries again
                await self._git.run("rm", "-rf", "--", str(scratch))

    def _create_scratch(self, scratch: Path) -> None:
        """Create a repository without refs that borrows the clone's settings and objects."""
        own = self.directory / ".git"
        scratch.parent.mkdir()
        for name in ("refs", "objects/info"):
            (scratch / name).mkdir(parents=True)
        for name in ("HEAD", "config", "shallow"):
            with contextlib.suppress(FileNotFoundError):
                shutil.copyfile(own / name, scratch / name)
        (scratch / "objects/info/alternates").write_bytes(os.fsencode(own / "objects"))


def _decode(text: str) -> str:
    return re.sub(r"[\0\r\n]", "", unquote(text))


def _find_cause(output: str) -> str:
    return next((cause for pattern, cause in _CAUSES.items() if re.search(pattern, output)), "")
