"""Make a conversation's clone of a project, and describe how it differs from the source."""

import os
import re
import shutil
from collections.abc import Sequence
from pathlib import Path

from corral.core.crashpoints import crashpoint
from corral.core.text import join_first
from corral.runner import crashpoints
from corral.runner.projects.clones import repository_guides
from corral.runner.projects.clones.bases import Base, Start
from corral.runner.projects.clones.clone_requests import CloneRequest, SourceError
from corral.runner.projects.clones.identities import complete_identity
from corral.runner.projects.clones.ignored_files import IgnoredFiles
from corral.runner.projects.clones.manifests import Manifest, write_manifest
from corral.runner.projects.clones.private_work import PRIVATE_REFS, PrivateWork
from corral.runner.projects.clones.published_bases import PublishedBase
from corral.runner.projects.clones.safeguards import Safeguards, append
from corral.runner.projects.repositories import git_settings
from corral.runner.projects.repositories.fetching import FETCH, NO_REFLOG, FetchError, FreshClone
from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.projects.repositories.git_settings import Setting
from corral.runner.projects.repositories.pushed_branches import (
    BRANCH_KEY,
    CLONED_REFS,
    read_pushed_branch,
)
from corral.runner.projects.repositories.repository import (
    IGNORED,
    Repository,
    is_detached,
    list_uncommitted,
    read_repository,
)
from corral.runner.replies.choices import escape, format_name

NAMES_MAX = 5
_USUAL_BASE = re.compile(r"(origin/)?(main|master)")
LFS_SETTINGS = (
    Setting("filter.lfs.clean", "git-lfs clean -- %f"),
    Setting("filter.lfs.smudge", "git-lfs smudge -- %f"),
    Setting("filter.lfs.process", "git-lfs filter-process"),
    Setting("filter.lfs.required", "true"),
)


async def create_clone(git: Git, request: CloneRequest, directory: Path) -> str:
    """Clone into a new directory, which the caller renames to `request.checkout`.

    Return what the chat must know, which is usually nothing. Raises `CommandError` and `OSError`.
    """
    source = await read_repository(git, request.project["path"], directory.parent)
    try:
        return await _Builder(git, request, source, directory).build()
    except SourceError:
        raise
    except CommandError as error:
        if "filter lfs failed" in str(error):
            raise SourceError("its Git LFS files could not be fetched", str(error)) from error
        if source.is_partial:
            reason = "it is a partial clone, and its missing objects could not be fetched"
            raise SourceError(reason, str(error)) from error
        raise


class _Builder:
    def __init__(
        self, git: Git, request: CloneRequest, source: Repository, directory: Path
    ) -> None:
        self._git = git
        self._request = request
        self._source = source
        self._directory = directory
        self._clone = FreshClone(git, source, directory, request.forge)
        self._run = self._clone.run
        self._ignored = IgnoredFiles(git, source, directory)
        self._home = git.environment.get("HOME", "")
        self._safeguards = Safeguards(source, directory, request.checkout, self._home)
        self._remotes = git_settings.list_remotes(source.settings, source.path)
        # For each remote, where the source keeps what it knows of that remote's branches.
        self._prefixes = {name: f"refs/remotes/{name}" for name in self._remotes}
        self._base = self._find_base()
        self._server = self._choose_server()
        self._add_origin()
        self._private: PrivateWork | None = None
        self._copied_refs = CLONED_REFS
        if request.is_for_guest and self._server:
            prefix = self._prefixes[self._server]
            aliases = [name for name, old in self._prefixes.items() if old == prefix]
            self._private = PrivateWork(git, self._clone, source, self._server, aliases)
            self._copied_refs = PRIVATE_REFS
        self._sentences: list[str] = []
        self._for_model: list[str] = []
        self._absent: list[str] = []

    async def build(self) -> str:
        base = self._base
        await self._copy_objects(links=self._private is not None)
        crashpoint(crashpoints.CLONING)
        self._write_settings()
        self._copy_patterns()
        await self._copy_refs()
        await self._copy_lfs_files()
        if self._private:
            await self._hide_private_refs(self._private)
        if self._server and not self._request.project.get("base_branch"):
            target = await self._start_published(base)
        else:
            target = await self._start_local(base)
        if self._request.is_for_issue and (error := self._clone.unfetched.get(self._server)):
            # Nobody would read a warning before the work is done on an old base.
            raise SourceError(f"its base could not be fetched: {error}", is_outage=error.is_outage)
        await self._copy_safeguards()
        self._describe_ignored()
        await self._describe_absent()
        await self._describe_guides()
        listing = await self._git.run_in(self._directory, *git_settings.LIST_SETTINGS)
        seen_by_agent = git_settings.parse_settings(listing)
        self._describe_lost(seen_by_agent)
        self._configure(*await complete_identity(self._git, self._request, seen_by_agent))
        plain_words = await self._find_plain_words(base)
        if self._private:
            await self._private.drop_objects(self._request.project.get("base_branch") or "")
        note = " ".join(self._for_model)
        manifest = Manifest(note, self._ignored.copied, plain_words, target, self._request.session)
        write_manifest(self._request.checkout, manifest)
        return " ".join(self._sentences)

    async def _describe_guides(self) -> None:
        """Tell the model of the templates and guides for the pull requests that it can open."""
        if forge := self._request.forge:
            listing = await self._run("ls-files", "-z", "--", *repository_guides.PATHSPECS)
            self._for_model += repository_guides.describe_guides(forge["kind"], listing.split("\0"))

    def _find_base(self) -> str:
        """Return a ref of the source, or HEAD if that is on no branch with commits."""
        refs = self._source.refs
        name = self._request.project.get("base_branch")
        if not name:
            return next((name for name, ref in refs.items() if ref.is_current), "HEAD")
        prefixes = ("refs/heads", "refs/remotes", "refs/remotes/origin", *self._prefixes.values())
        for prefix in prefixes:
            if f"{prefix}/{name}" in refs:
                return f"{prefix}/{name}"
        raise SourceError(f"its base_branch {escape(name)} does not exist")

    def _choose_server(self) -> str:
        """Return the remote that pushes go to, else the base's or any, or nothing without one."""
        names = (
            git_settings.choose_push_remote(self._source.settings, self._remotes),
            "origin",
            self._source.get(f"branch.{_shorten(self._base)}.remote"),
            *self._remotes,
        )
        return next((name for name in names if name in self._remotes), "")

    def _add_origin(self) -> None:
        """Without an `origin`, use the server, or else the source."""
        if "origin" in self._remotes:
            return
        name = self._server
        self._remotes["origin"] = self._remotes.get(name, [("url", self._source.given_path)])
        self._prefixes["origin"] = self._prefixes.get(name, "refs/heads")

    async def _copy_objects(self, *, links: bool) -> None:
        """In a bare clone, the source's local branches do not turn into remote ones.

        Hard `links` to the source's files are only for objects that no agent will get.
        """
        source = self._source
        target = self._directory / ".git"
        options = ["--quiet", "--bare", "--template="]
        if source.refs or source.is_shallow:
            options += ["--dissociate", "--config=core.hooksPath=/dev/null"]
            if not links:
                options.append("--no-hardlinks")
            command = ["clone", *options, "--", source.given_path]
        else:  # git 2.39 clones an empty repository as SHA-1
            command = ["init", *options, f"--object-format={source.object_format}"]
        # Every version of git can read this format, and `fetching` relies on its layout.
        variables = {**source.variables, "GIT_DEFAULT_REF_FORMAT": "files"}
        try:
            await self._git.run("git", *command, str(target), variables=variables)
        except CommandError as error:
            if not (links and "hardlink" in str(error)):  # git distrusts those of some file systems
                raise
            await self._copy_objects(links=False)
        for name in ("hooks", "info"):
            (target / name).mkdir(exist_ok=True)

    def _write_settings(self) -> None:
        file = self._directory / ".git/config"
        # Drop the settings that `_copy_objects` left, and give the repository a working tree.
        text = re.sub(rb"(?im)^(\t(hooksPath|url) =|\[remote ).*\n", b"", file.read_bytes())
        file.write_bytes(text.replace(b"bare = true", b"bare = false"))
        settings = git_settings.select_copied(self._source.settings)
        if self._private:
            settings = [setting for setting in settings if not setting.key.startswith("branch.")]
        for remote, entries in self._remotes.items():
            settings += [Setting(f"remote.{remote}.{name}", value) for name, value in entries]
            # Even if the source follows one branch: otherwise pushed work would look unpushed.
            refspec = f"+refs/heads/*:refs/remotes/{remote}/*"
            settings.append(Setting(f"remote.{remote}.fetch", refspec))
        settings.append(Setting("checkout.defaultRemote", "origin"))
        self._configure(*settings, Setting(BRANCH_KEY, self._request.branch))

    def _copy_patterns(self) -> None:
        source = self._source
        user_settings = self._git.environment.get("XDG_CONFIG_HOME") or "~/.config"
        ignored = source.get("core.excludesfile") or f"{user_settings}/git/ignore"
        if ignored.startswith("~/"):
            ignored = self._home + ignored[1:]
        self._safeguards.copy_patterns(source.path / ignored, "exclude")
        for name in ("exclude", "attributes"):
            self._safeguards.copy_patterns(source.common_directory / "info" / name, name)
        if source.get("core.sparsecheckout") == "true" and source.is_partial:
            patterns = source.git_directory / "info/sparse-checkout"
            self._safeguards.copy_patterns(patterns, patterns.name)
            cone = Setting("core.sparseCheckoutCone", source.get("core.sparsecheckoutcone"))
            self._configure(Setting("core.sparseCheckout", "true"), cone)
            self._absent.append("files outside the sparse checkout")

    async def _copy_refs(self) -> None:
        source = self._source
        if not source.refs:
            return
        refspecs = [
            f"+refs/{kind}/*:{self._copied_refs}/{kind}/*" for kind in ("heads", "tags", "remotes")
        ]
        refspecs += [f"+{old}/*:refs/remotes/{name}/*" for name, old in self._prefixes.items()]
        # A file and a reflog for each of thousands of branches would slow every later look.
        await self._run(*NO_REFLOG, *FETCH, source.given_path, *refspecs)
        if not self._private:  # which packs the refs that it selects
            await self._run("pack-refs", "--all")
        parent = self._request.branch.partition("/")[0]
        if f"refs/heads/{parent}" in source.refs:  # git cannot have both `a` and `a/b`
            await self._run("update-ref", "-d", f"refs/heads/{parent}")
            self._absent.append(f"the branch {parent}")
        for remote, prefix in self._prefixes.items():
            head = source.refs.get(f"{prefix}/HEAD")
            for name, ref in source.refs.items():
                is_default = (name == head.target) if head else ref.is_current
                if is_default and name.startswith(f"{prefix}/"):
                    own = f"refs/remotes/{remote}"
                    self._clone.link_ref(f"{own}/HEAD", own + name.removeprefix(prefix))

    async def _copy_lfs_files(self) -> None:
        if not self._source.has_lfs_files:
            return
        if not shutil.which("git-lfs", path=self._git.environment.get("PATH")):
            self._absent.append("the content of Git LFS files (git-lfs is not on the agent's PATH)")
            return
        self._configure(*LFS_SETTINGS)
        target = self._directory / ".git/lfs"
        target.mkdir(exist_ok=True)
        objects = self._source.common_directory / "lfs/objects"
        await self._git.run("cp", "-RH", "--", str(objects), str(target))

    async def _hide_private_refs(self, private: PrivateWork) -> None:
        """Leave no name of the source's own branches in the refs, in HEAD or in the settings."""
        is_named = bool(self._request.project.get("base_branch"))
        await private.select_refs(self._base, self._request.branch, is_named=is_named)
        head = _shorten(self._base) if is_named else self._request.branch
        self._clone.link_ref("HEAD", f"refs/heads/{head}")
        sections = {f"branch.{name}" for name in private.local_branches}
        settings = git_settings.select_copied(self._source.settings)
        self._configure(*(one for one in settings if one.key.rpartition(".")[0] in sections))
        self._for_model.append(
            "The clone has only what the server has, and `git fetch` may find further branches."
        )
        if private.lacks_tags:
            self._absent.append("tags (the server could not be asked for them)")

    async def _start_local(self, base: str) -> str:
        """Start from the source's branch, and return the target of a pull request."""
        if not await self._continue_pushed_branch():
            await self._start_branch(base)
        if self._request.forge and base != "HEAD":
            return Base(self._clone, self._source, base, self._prefixes).find_published()
        return ""

    async def _start_published(self, base: str) -> str:
        """Start from what the server has, and return the target of a pull request."""
        request = self._request
        published = PublishedBase(self._clone, self._source, request, self._server, self._prefixes)
        head = await self._fetch_head() if base == "HEAD" else self._source.refs[base].commit
        tip = await published.choose()
        if await self._continue_pushed_branch():
            return tip.branch.name if tip else ""
        if tip is None:
            # With nothing known of the server, the owner's repository is as one without a server.
            is_restricted = request.forge or request.is_for_guest
            if is_restricted and (head or self._source.refs):
                raise SourceError(published.explain_absence())
            await self._start_branch(base)
            return ""
        start = await published.check_out(tip, self._request.branch)
        left_out = await published.describe_left_out(tip, head) if head else ""
        origin = _describe_start(start)
        if start.warning:
            origin += ", as last fetched"
        if published.reason:
            origin += f", because {published.reason}"
        remarks = [remark for remark in (left_out, published.advice, start.warning) if remark]
        if remarks or published.reason or not _USUAL_BASE.fullmatch(start.name):
            self._tell_both(" ".join([f"{origin}.", *remarks]))
        return tip.branch.name

    async def _continue_pushed_branch(self) -> bool:
        """Check out what the conversation's earlier clone pushed. Return whether there is any."""
        request = self._request
        recorded = read_pushed_branch(request.checkout, request.branch)
        if recorded:
            pushed, local = recorded
        else:
            pushed = f"origin/{request.branch}"
            local = request.branch
        ref = f"refs/remotes/{pushed}"
        if not (recorded or request.is_replacement or ref in self._source.refs):
            return False
        remote, _, branch = pushed.partition("/")
        is_fetched = await self._fetch_branch(remote, branch)
        if not is_fetched:
            self._tell_both(
                f"{escape(pushed)} could not be fetched, so work that was pushed there may be "
                "missing."
            )
            self._sentences.append("Have the agent pull that branch first.")
        if not await self._run("for-each-ref", ref):
            if recorded and is_fetched:
                self._tell_both(f"The pushed branch {escape(pushed)} no longer exists.")
            return False
        tracking = "--track" if local == branch else "--no-track"
        await self._run("checkout", "--quiet", "--force", tracking, "-B", local, ref, "--")
        if not request.is_follow_up:  # which always does
            self._sentences.append(f"The clone continues the pushed branch {escape(pushed)}.")
        return True

    async def _fetch_branch(self, remote: str, branch: str) -> bool:
        """Return whether the remote responded. If it lacks the branch, delete the stale ref."""
        if remote not in self._remotes:
            return False
        push_url = dict(self._remotes[remote]).get("pushurl", "")
        try:
            if not await self._clone.fetch_branch(remote, branch, push_url):
                await self._run("update-ref", "-d", f"refs/remotes/{remote}/{branch}")
        except FetchError:
            return False
        return True

    async def _start_branch(self, base: str) -> None:
        branch = self._request.branch
        was_pushed_to_source = f"refs/heads/{branch}" in self._source.refs
        if was_pushed_to_source and not self._private:
            base = f"refs/heads/{branch}"
        if base != "HEAD":
            start = await Base(self._clone, self._source, base, self._prefixes).check_out(branch)
        elif commit := await self._fetch_head():
            await self._clone.check_out(branch, commit)
            start = Start("a detached HEAD", commit, "Nothing was fetched: the base is no branch.")
        else:
            await self._run("symbolic-ref", "HEAD", f"refs/heads/{branch}")
            reason = "the project has no commits"
            if self._source.refs:
                reason = "the project's current branch has no commits, and it has no `base_branch`"
            self._tell_both(f"The clone starts empty: {reason}.")
            return
        unpushed = await self._describe_unpushed()
        if unpushed or start.warning or not _USUAL_BASE.fullmatch(start.name):
            self._sentences.append(f"{_describe_start(start)}. {unpushed}".rstrip())
        if start.warning:
            self._tell_both(start.warning)

    async def _fetch_head(self) -> str:
        """Return the commit of the source's detached HEAD, or nothing if its branch is empty."""
        try:
            await self._run(*FETCH, self._source.given_path, f"+HEAD:{self._copied_refs}/HEAD")
        except CommandError:
            if await is_detached(self._git, self._source):
                raise
            return ""
        return await self._run("rev-parse", f"{self._copied_refs}/HEAD")

    async def _copy_safeguards(self) -> None:
        safeguards = self._safeguards
        if hooks := safeguards.copy_hooks():
            self._configure(Setting("core.hooksPath", hooks))
        safeguards.copy_rules()
        for pattern in self._request.project.get("copy_ignored", ()):
            await self._ignored.copy(pattern)
        safeguards.added += self._ignored.copied
        safeguards.note_absent_settings()
        if safeguards.changed:
            await self._run("update-index", "--skip-worktree", "--", *safeguards.changed)
        if safeguards.added:
            safeguards.exclude_added()
            visible = await self._run("ls-files", "-z", "-t", "--others", "--exclude-standard")
            for name in visible.split("\0")[:-1]:
                safeguards.hide(name.removeprefix("? "))

    async def _find_plain_words(self, base: str) -> list[str]:
        """Search the source's own commit. The clone may start at one that an agent has pushed."""
        ref = self._source.refs.get(base)
        commit = ref.commit if ref else f"{self._copied_refs}/HEAD"
        return await self._ignored.find_committed_words(self._clone, commit)

    async def _describe_unpushed(self) -> str:
        unpushed = ("HEAD", "--not", "--remotes", "--")
        count = int(await self._run("rev-list", "--count", *unpushed))
        if not count:
            return ""
        newest = await self._run("rev-list", "--oneline", f"-{NAMES_MAX}", *unpushed)
        noun = "unpushed commit" if count == 1 else "unpushed commits"
        knows_remotes = any(name.startswith("refs/remotes/") for name in self._source.refs)
        if self._source.is_shallow or not knows_remotes:
            noun = f"possibly {noun}"
        names = _format_names(newest.split("\n"), count)
        return f"That includes {count} {noun}, which a push would publish: {names}."

    def _describe_ignored(self) -> None:
        copied = [name for name in self._ignored.copied if (self._directory / name).exists()]
        if copied:
            self._for_model.append(f"Copied ignored files: {_format_names(copied, len(copied))}.")
            self._for_model.append("Keep them and their content out of commits and replies.")
        if refused := self._ignored.refused:
            self._tell_both(f"Not copied: {join_first(refused[:NAMES_MAX], len(refused))}.")

    async def _describe_absent(self) -> None:
        absent = self._absent
        try:
            paths = {} if self._private else await list_uncommitted(self._git, self._source)
        except CommandError:
            paths = {}
            absent.append("any uncommitted edits and ignored files")
        paths["submodules"] = re.findall(r"(?m)^\s*path\s*=\s*(.+)", self._read(".gitmodules"))
        for kind, candidates in paths.items():
            names = [name for name in candidates if not self._is_copied(name)]
            if not names:
                continue
            part = f"{kind} ({_format_names(names, len(names))})"
            if kind == IGNORED:  # people expect that, but a model may look for them
                self._for_model.append(f"The clone lacks {part}.")
            else:
                absent.append(part)
        if self._source.is_shallow:
            absent.append("older history (the original is shallow)")
        has_lfs = self._source.has_lfs_files or self._source.get("filter.lfs.smudge")
        if "filter=lfs" in self._read(".gitattributes") and not has_lfs:
            absent.append("the content of Git LFS files")
        if absent:
            self._tell_both(f"Not in the clone: {'; '.join(absent)}.")

    def _is_copied(self, name: str) -> bool:
        """`git status` lists an untracked directory as one name, which ends in a slash."""
        copied = {*self._safeguards.added, *self._safeguards.changed}
        has_copies_below = name.endswith("/") and any(path.startswith(name) for path in copied)
        if not has_copies_below:
            return name in copied
        root = self._source.path
        for folder, _, files in os.walk(root / name):
            for file in files:
                if str(Path(folder, file).relative_to(root)) not in copied:
                    return False
        return True

    def _describe_lost(self, seen_by_agent: Sequence[Setting]) -> None:
        lost_settings = git_settings.describe_lost(
            self._source.settings, seen_by_agent, has_token=self._request.forge is not None
        )
        lost = self._safeguards.lost + lost_settings
        if lost:
            self._tell_both(f"Not carried over: {'; '.join(lost)}.")

    def _read(self, name: str) -> str:
        file = self._directory / name
        return os.fsdecode(file.read_bytes()) if file.is_file() and not file.is_symlink() else ""

    def _configure(self, *settings: Setting) -> None:
        append(self._directory / ".git/config", git_settings.format_settings(settings))

    def _tell_both(self, sentence: str) -> None:
        """Add a sentence for the chat and for the model."""
        self._sentences.append(sentence)
        self._for_model.append(sentence)


def _describe_start(start: Start) -> str:
    return f"The clone starts from {escape(start.name)} at {start.commit[:7]}"


def _shorten(ref: str) -> str:
    return ref.split("/", 2)[-1]


def _format_names(names: Sequence[str], count: int) -> str:
    return join_first([format_name(name) for name in names[:NAMES_MAX]], count)
