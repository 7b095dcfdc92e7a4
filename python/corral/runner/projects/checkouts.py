"""Clone projects for conversations, and remove clones that hold no work when there are too many.

A checkout is built and removed under a temporary name, so a directory with its real name is
complete. Its ignored files go to `kept_files` before it is removed. Several checkouts can be
made and removed at once.
"""

import asyncio
import contextlib
import os
import secrets
import time
import uuid
from collections.abc import Awaitable, Callable, Collection, Iterator
from dataclasses import replace
from itertools import islice
from pathlib import Path
from weakref import WeakValueDictionary

from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.files import sync_folder
from corral.core.text import sanitise_file_name
from corral.core.wire.issues import Holder
from corral.runner import crashpoints
from corral.runner.network.plan import Egress
from corral.runner.projects.clones import published_packs
from corral.runner.projects.clones.clone_paths import ClonePaths, parse_project
from corral.runner.projects.clones.clone_requests import CloneError, CloneRequest, NoRoomError
from corral.runner.projects.clones.manifests import (
    Manifest,
    read_manifest,
    remove_manifest,
    write_manifest,
)
from corral.runner.projects.clones.places import Places
from corral.runner.projects.kept_files.store import KeptFiles, Restored
from corral.runner.projects.lineage import Lineage
from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.projects.repositories.pushed_branches import record_pushed_branch
from corral.runner.projects.repositories.repository import resolve
from corral.runner.projects.repositories.unfinished import list_work
from corral.runner.projects.repositories.working_tree import RepositoryError
from corral.runner.protocol.messages import Clone, RunOutcome
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.outcome import AgentError
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.supervision.launcher import Launcher

TEMPORARY_PREFIX = ".temporary-"
KEPT_FOLDER = ".kept"  # beside the folders of the agent's sources
UNKNOWN_WORK = "contents that git could not inspect"
UNCONFIRMED_WORK = "pushed commits that the remote did not confirm"
REMOTE_TIMEOUT_S = 20.0  # for one clone
REMOTES_TIMEOUT_S = 60.0  # for one search for room
LISTING_TIMEOUT_S = 20.0
BRANCH_MAX_CHARS = 200
INSPECTIONS_MAX = 4  # at a time, for a listing
KEEP_S = 60.0  # how long an untouched clone is assumed to still have its work
REF_FOLDERS_MAX = 100
FREE_MIN_BYTES = 256 * 1024  # below that, a clone has failed for a full disk

_log = logs.get("cowboy.runner")


class Checkouts:
    """The checkouts of one source.

    `is_busy` says whether a conversation is working in a checkout, or waits for an answer there.
    `vacate` stops its idle agent. `is_expendable` says whether a conversation's clone of a project
    is unlikely to be needed again, and so makes room first.
    """

    def __init__(
        self,
        plan: AcpPlan,
        directory: Path,
        launcher: Launcher,
        is_busy: Callable[[Path], bool],
        vacate: Callable[[Path], Awaitable[None]],
    ) -> None:
        self.directory = directory
        self.paths = ClonePaths(plan, directory)
        self._plan = plan
        self.git = Git(plan, launcher)
        self.leaders = self.git.leaders
        self.kept_files = KeptFiles(directory.parent / KEPT_FOLDER, self.git)
        self.is_expendable: Callable[[Channel, str], bool] = lambda _channel, _project: False
        self._channels = directory.parent.parent
        self._is_busy = is_busy
        self._vacate = vacate
        self._places = Places(self.paths)
        self._locks: WeakValueDictionary[Path, asyncio.Lock] = WeakValueDictionary()  # by checkout
        self._temporary: set[Path] = set()  # that are being built or deleted
        self._used: set[Path] = set()  # since the current search for room began
        self._with_work: dict[Path, tuple[list[int], float]] = {}  # its versions, and an expiry
        self._unconfirmed: set[Path] = set()  # at the last attempt to remove them
        self._keep_errors: dict[Path, str] = {}  # why their ignored files could not be stored

    async def provide(self, request: CloneRequest, entry: Path | None = None) -> str:
        """Clone unless the checkout exists, and return any notes on a new one.

        Raises `AgentError`.
        """
        async with self._locks.setdefault(request.checkout, asyncio.Lock()):
            if self.mark_used(request.checkout):
                return ""
            try:
                await self._remove_leftovers()
                await self._make_room(is_for_issue=request.is_for_issue)
                with self._places.reserve(request.checkout):
                    return await self._clone(request, entry or request.checkout)
            except CommandError as error:
                has_space = _has_space(self.directory)  # while the unfinished clone is there
                await self._remove_leftovers()
                raise CloneError(error, has_space=has_space) from error
            except OSError:
                await self._remove_leftovers()
                raise
            finally:
                if list(self._locks) == [request.checkout]:
                    self.kept_files.trim()  # only now, or a new clone's own files might make room

    def purge_expired(self) -> None:
        self.kept_files.trim()
        published_packs.remove_expired(self.directory)

    def locate(self, project: str, ident: str) -> Path:
        """`ident` is a UUID."""
        return self.paths.locate(self.paths.locate_entry(project, ident))

    def set_aside(self, checkout: Path) -> None:
        """Free the path. The clone keeps its ignored files until its place is needed."""
        if entry := self.paths.list_existing().get(checkout):
            new_entry = self.paths.locate_entry(parse_project(entry), str(uuid.uuid4()))
            aside = self.paths.locate(new_entry)
            with contextlib.suppress(OSError):
                manifest = read_manifest(checkout)
                write_manifest(aside, Manifest(copied=manifest.copied, session=manifest.session))
            self.paths.link(new_entry, aside)
            checkout.rename(aside)
            self.paths.remove_if_dangling(entry)

    async def describe_work(self, checkout: Path) -> str:
        """Return the unfinished work. It is empty only if there certainly is none."""
        try:
            checkout.lstat()  # noqa: ASYNC240  the runner has no threads
        except FileNotFoundError:
            return ""
        try:
            return ", ".join(await list_work(self.git, checkout))
        except CommandError:
            return UNKNOWN_WORK

    async def is_all_pushed(self, checkout: Path, project: str) -> bool:
        """Whether a clone has no unfinished work, and the remote confirms what it has pushed."""
        if await self.describe_work(checkout):
            return False
        deadline_s = asyncio.get_running_loop().time() + REMOTE_TIMEOUT_S
        return await self._confirm_pushes(checkout, project, deadline_s)

    async def remove_unused(self, channel: Channel, project: str) -> None:
        """Remove a conversation's clone if it could make room, so that its next one is fresh."""
        entry = self.paths.locate_entry(project, channel.directory.name)
        checkout = self.paths.locate(entry)
        if os.path.lexists(checkout) and checkout not in self._places.removing:  # noqa: ASYNC240
            deadline_s = asyncio.get_running_loop().time() + REMOTE_TIMEOUT_S
            with self._places.claim(checkout):
                await self._remove_if_unused(checkout, entry, deadline_s)

    async def discard(self, checkouts: Collection[Path], versions: Collection[str]) -> None:
        """Delete each clone with all its work, if it is idle and still has one of the versions."""
        await self._remove_leftovers()  # a kill may have interrupted the same request
        for checkout in checkouts:
            await self._discard_if_unchanged(checkout, versions)

    async def _discard_if_unchanged(self, checkout: Path, versions: Collection[str]) -> None:
        from corral.runner.projects.clones.versions import compute_version

        while checkout in self._places.removing:
            await self._places.wait_for_removal()
        with self._places.claim(checkout):
            self._used.discard(checkout)
            await record_pushed_branch(self.git, checkout)
            is_unchanged = await compute_version(checkout) in versions
            if is_unchanged and not (checkout in self._used or self._is_busy(checkout)):
                await self._delete(checkout)

    async def read_branch(self, checkout: Path) -> str:
        """Return the branch that is checked out, or "" if git names none."""
        try:
            branch = await self.git.run_in(checkout, "branch", "--show-current")
        except CommandError, OSError:
            return ""
        return branch[:BRANCH_MAX_CHARS]

    async def list_clones(self, *, sizes: bool = False) -> list[Clone]:
        slots = asyncio.Semaphore(INSPECTIONS_MAX)
        deadline_s = asyncio.get_running_loop().time() + LISTING_TIMEOUT_S
        existing = self.paths.list_existing().items()
        clones = await asyncio.gather(*(self._inspect(*pair, slots) for pair in existing))
        if not sizes:
            return clones
        return await asyncio.gather(*(self._measure(clone, slots, deadline_s) for clone in clones))

    async def _measure(self, clone: Clone, slots: asyncio.Semaphore, deadline_s: float) -> Clone:
        with contextlib.suppress(CommandError, OSError, ValueError):  # includes the timeout
            async with asyncio.timeout_at(deadline_s), slots:
                # du fails if a build deletes a file meanwhile, but still prints the sum.
                output = await self.git.run("/bin/sh", "-c", 'du -sk -- "$0" || :', clone.path)
            return replace(clone, size_bytes=int(output.partition("\t")[0]) * 1024)
        return clone

    async def _inspect(self, checkout: Path, entry: Path, slots: asyncio.Semaphore) -> Clone:
        work = UNKNOWN_WORK
        branch = ""
        with contextlib.suppress(OSError):  # includes the timeout
            async with asyncio.timeout(LISTING_TIMEOUT_S), slots:
                work = await self.describe_work(checkout)
                branch = await self.read_branch(checkout)
        if not work and checkout in self._unconfirmed:
            work = UNCONFIRMED_WORK
        return Clone(
            project=parse_project(entry),
            path=str(checkout),
            branch=branch,
            work=work,
            in_use=self._is_busy(checkout),
        )

    def mark_used(self, checkout: Path) -> bool:
        """Return whether the checkout exists. The least recently used one is removed first."""
        self._used.add(checkout)
        self._unconfirmed.discard(checkout)
        try:
            os.utime(checkout)
        except FileNotFoundError:
            return False
        return True

    async def _clone(self, request: CloneRequest, entry: Path) -> str:
        partial = self._new_temporary_path()
        with self._hold_temporary({partial}):
            return await self._build(request, entry, partial)

    async def _build(self, request: CloneRequest, entry: Path, partial: Path) -> str:
        from corral.runner.projects.clones.cloning import create_clone

        description = await create_clone(self.git, request, partial)
        kept = self._find_kept(request, entry)
        restored = await self._restore(kept, partial, request.checkout) if kept else Restored()
        self.paths.link(entry, request.checkout)
        with contextlib.suppress(CommandError):  # after a power cut, files must not look edited
            await self.git.run("sync", "-f", str(partial))
        partial.rename(request.checkout)  # noqa: ASYNC240  the runner has no threads
        _log.info("checkout_created", path=str(request.checkout))
        crashpoint(crashpoints.CLONED)
        if kept:
            sync_folder(request.checkout.parent)  # the clone now has the only copy
            self.kept_files.discard(kept, keeps_archive=restored.has_remainder)
        return f"{description} {restored.note}".strip()

    def _find_kept(self, request: CloneRequest, entry: Path) -> Path | None:
        """Return the record of the files that the conversation's earlier clone has left."""
        if not request.session:  # a rehearsal
            return None
        return self.kept_files.find(parse_project(entry), Channel(self._channels, request.session))

    async def _restore(self, kept: Path, partial: Path, checkout: Path) -> Restored:
        """Put kept files into a clone that has its temporary name, and tell its model."""
        restored = await self.kept_files.restore(kept, partial)
        manifest = read_manifest(checkout)
        write_manifest(checkout, replace(manifest, note=f"{manifest.note} {restored.note}".strip()))
        crashpoint(crashpoints.FILES_RESTORED)
        return restored

    async def _make_room(self, *, is_for_issue: bool = False) -> None:
        """Remove clones until one more fits: the expendable ones, and then the longest unused.

        An issue task leaves one further place free, and removes no chat's clone.
        """
        places = self._places
        taken_max = self._plan.checkouts_max - (2 if is_for_issue else 1)
        if places.count_taken() <= taken_max:
            return
        untried = self._list_removable(is_for_issue=is_for_issue)
        now_s = time.monotonic()
        self._with_work = {path: kept for path, kept in self._with_work.items() if kept[1] > now_s}
        keep_error = ""
        deadline_s = asyncio.get_running_loop().time() + REMOTES_TIMEOUT_S
        while (excess := places.count_taken() - taken_max) > 0 and (untried or places.removing):
            checkout = next((path for path in untried if path not in places.removing), None)
            if checkout is None:  # only another conversation's removal can still free a place
                await places.wait_for_removal()
                continue
            entry = untried.pop(checkout)
            if os.path.lexists(checkout):  # noqa: ASYNC240  the runner has no threads
                with places.claim(checkout):
                    await self._remove_if_unused(checkout, entry, deadline_s)
                keep_error = self._keep_errors.pop(checkout, keep_error)
        if excess > 0 and keep_error:
            detail = (
                "no checkout can make room, because its ignored files could not be stored; "
                "ask the operator to check the disk"
            )
            raise AgentError(RunOutcome.START_FAILED, detail, keep_error)
        if excess > 0:
            raise self._explain_shortage(self._list_removable(is_for_issue=is_for_issue))

    def _explain_shortage(self, entries: dict[Path, Path]) -> NoRoomError:
        """`entries` are the clones that were to make room."""
        holders = []
        will_pass = self._places.count_taken() > len(self.paths.list_existing())  # a new clone
        for checkout, entry in entries.items():
            if self._is_busy(checkout):
                will_pass = True
            else:
                issue = self._find_holder(entry).find_record(records.ISSUE)
                if issue and issue.get("number"):
                    holders.append(Holder(project=parse_project(entry), number=issue["number"]))
        return NoRoomError(self.directory, tuple(holders), will_pass=will_pass)

    def _list_removable(self, *, is_for_issue: bool) -> dict[Path, Path]:
        """Return the clones that may make room with their entries, in the order of removal."""
        entries = self.paths.list_existing()
        if is_for_issue:
            entries = {path: entry for path, entry in entries.items() if not self._is_chats(entry)}
        expendable = {path for path, entry in entries.items() if self._is_expendable(path, entry)}
        checkouts = sorted(entries, key=lambda path: path.lstat().st_mtime_ns)
        checkouts.sort(key=lambda path: path not in expendable)
        return {checkout: entries[checkout] for checkout in checkouts}

    async def _remove_if_unused(self, checkout: Path, entry: Path, deadline_s: float) -> bool:
        """Remove a checkout that is idle and has no unfinished work. Return whether it is gone."""
        if self._is_busy(checkout) or await self._may_have_work(checkout):
            return False
        if self._is_busy(checkout):  # a turn may have started while git ran
            return False
        self._used.discard(checkout)
        await self._vacate(checkout)
        if not await self._confirm_pushes(checkout, parse_project(entry), deadline_s):
            self._unconfirmed.add(checkout)
            self._with_work[checkout] = (_read_versions(checkout), time.monotonic() + KEEP_S)
            return False
        await record_pushed_branch(self.git, checkout)
        kept = self.kept_files.locate(parse_project(entry), self._find_holder(entry))
        if not await self._keep_files(checkout, entry, kept):
            return False
        crashpoint(crashpoints.FILES_KEPT)
        # A turn may have run there since the first look.
        if await self.describe_work(checkout) or checkout in self._used or self._is_busy(checkout):
            self.kept_files.discard(kept)
            return False
        await self._delete(checkout)
        return True

    async def _delete(self, checkout: Path) -> None:
        """The clone loses its name before the first `await`, so the caller's checks still hold."""
        with contextlib.suppress(FileNotFoundError):  # the operator has just deleted it
            checkout.rename(self._new_temporary_path())  # noqa: ASYNC240  atomic with the check
        crashpoint(crashpoints.REMOVING)
        remove_manifest(checkout)
        _log.info("checkout_removed", path=str(checkout))
        await self._remove_leftovers()

    async def _keep_files(self, checkout: Path, entry: Path, kept: Path) -> bool:
        """Store a clone's ignored files under a record. Return whether it may be removed."""
        try:
            copies = read_manifest(checkout).copied
            is_expendable = self._is_expendable(checkout, entry)
            await self.kept_files.keep(checkout, kept, copies, is_expendable=is_expendable)
        except (CommandError, OSError) as error:
            if not os.path.lexists(checkout):  # noqa: ASYNC240  the operator has just deleted it
                return True
            self.kept_files.discard(kept)
            self._keep_errors[checkout] = f"{checkout}: {error}"
            _log.warning("ignored_files_not_kept", path=str(checkout), error=type(error).__name__)
            return False
        return True

    def _find_holder(self, entry: Path) -> Channel:
        """Return the conversation whose clone this is. One that was set aside has an unused id."""
        project = parse_project(entry)
        first = self._open_channel(entry.name.removeprefix(f"{project}-"))
        return self._open_channel(Lineage(first, "").read_holding(project).holder)

    def _open_channel(self, name: str) -> Channel:
        return Channel.of_record(self._channels / f"{sanitise_file_name(name)}.{records.PROJECT}")

    def _is_chats(self, entry: Path) -> bool:
        """Whether a chat holds this clone. Nobody holds one that `!new` has set aside."""
        holder = self._find_holder(entry)
        if not holder.has_record(records.PROJECT) or holder.has_record(records.FOLLOW_UP):
            return False
        return not self.is_expendable(holder, parse_project(entry))

    def _is_expendable(self, checkout: Path, entry: Path) -> bool:
        """Judge a clone by its holder or, if it has none, by the conversation it was made for."""
        channel = self._find_holder(entry)
        if not channel.has_record(records.PROJECT):
            try:
                session = read_manifest(checkout).session
            except OSError:
                return False
            if not session:
                return False
            channel = Channel(self._channels, session)
        return self.is_expendable(channel, parse_project(entry))

    async def _confirm_pushes(self, checkout: Path, project: str, deadline_s: float) -> bool:
        """Whether the clone has no commits of its own, or the remote still has their changes."""
        from corral.runner.projects.merges.copies import has_copies

        settings = self._plan.projects.get(project)
        base_branch = settings.get("base_branch") if settings else ""
        limit_s = min(deadline_s, asyncio.get_running_loop().time() + REMOTE_TIMEOUT_S)
        try:
            return await has_copies(self._open_clone(checkout, project), base_branch or "", limit_s)
        except RepositoryError, CommandError, OSError:  # includes the timeout
            return not os.path.lexists(checkout)  # noqa: ASYNC240  the runner has no threads

    def _open_clone(self, checkout: Path, project: str) -> UsedClone:
        """Git gets the home and the hosts of the conversation that the clone was made for."""
        git = self.git
        egress = Egress(uses_keys=False, forge=self._plan.forges.get(project))
        if session := read_manifest(checkout).session:
            channel = Channel(self._channels, session)
            egress = egress._replace(granted=channel.locate_record(records.HOSTS))
            if git.homes and git.homes.has_home(channel):
                git = git.enter_home(channel)
        return UsedClone(git, resolve(checkout.parent) / checkout.name, egress)

    async def _may_have_work(self, checkout: Path) -> bool:
        """Only a yes is remembered, so that a further refusal runs no git."""
        versions = _read_versions(checkout)
        if checkout in self._with_work and self._with_work[checkout][0] == versions:
            return True
        if not await self.describe_work(checkout):
            return False
        self._with_work[checkout] = (versions, time.monotonic() + KEEP_S)
        return True

    async def _remove_leftovers(self) -> None:
        """A clone that is being built keeps each path that begins with its temporary name."""
        self.paths.remove_dangling(spared=self._places.building)
        in_use = tuple(path.name for path in self._temporary)
        temporary = self.directory.glob(f"{TEMPORARY_PREFIX}*")
        if leftovers := {path for path in temporary if not path.name.startswith(in_use)}:
            # After a failure, the next clone tries again.
            with self._hold_temporary(leftovers), contextlib.suppress(CommandError):
                await self.git.run("rm", "-rf", "--", *map(str, leftovers))

    @contextlib.contextmanager
    def _hold_temporary(self, paths: set[Path]) -> Iterator[None]:
        self._temporary |= paths
        try:
            yield
        finally:
            self._temporary -= paths

    def _new_temporary_path(self) -> Path:
        return self.directory / f"{TEMPORARY_PREFIX}{secrets.token_hex(8)}"


def _has_space(directory: Path) -> bool:
    """Git does not name the cause of every failed write."""
    try:
        usage = os.statvfs(directory)
    except OSError:
        return True
    return not usage.f_blocks or usage.f_bavail * usage.f_frsize >= FREE_MIN_BYTES


def _read_versions(checkout: Path) -> list[int]:
    """Return what changes with each prompt, and when git writes the index or a ref."""
    refs = [
        Path(folder) for folder, _, _ in islice(os.walk(checkout / ".git/refs"), REF_FOLDERS_MAX)
    ]
    versions = []
    for folder in (checkout, checkout / ".git", *refs):
        with contextlib.suppress(OSError):
            versions.append(folder.lstat().st_ctime_ns)
    return versions
