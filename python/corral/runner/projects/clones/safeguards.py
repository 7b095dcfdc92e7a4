"""Copy a source's hooks, ignore patterns and deny rules into a clone that no agent has had yet."""

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from corral.core.shapes import as_object
from corral.runner.projects.repositories.repository import Repository, resolve
from corral.runner.replies.choices import escape
from corral.runner.vendors.claude import LOCAL_RULES, SHARED_RULES
from corral.runner.vendors.registry import VENDORS

_RULE_KINDS = ("deny", "ask")
_OTHER_AGENT_FILES = sorted(name for vendor in VENDORS for name in vendor.project_files)
_EXTERNAL_HOOKS = ".git/corral-hooks"  # not `.git/hooks`, which such hooks often call in turn
_HOOK = re.compile(r"(pre|post)-[a-z-]+|[a-z-]+-msg|reference-transaction|sendemail-validate")
_UNUSED_HOOK = re.compile(r".*\.sample|(pre|post|proc)-receive|(post-)?update|\.git")


class Safeguards:
    """`clone` is where the clone is being built, and `destination` where the agent will find it."""

    def __init__(self, source: Repository, clone: Path, destination: Path, home: str) -> None:
        self.lost: list[str] = []  # for the chat
        self.added: list[str] = []  # to the working tree; they must stay out of commits
        self.changed: list[str] = []  # likewise, but tracked
        self._source = source
        self._clone = resolve(clone)
        self._destination = resolve(destination)
        self._home = home

    def copy_hooks(self) -> str:
        """Return the clone's `core.hooksPath`, if it needs one."""
        source = self._source
        default = resolve(source.common_directory, "hooks")
        self._copy_hook(default, ".git/hooks")
        if not source.get("core.hookspath"):
            return ""
        if source.hooks == default:
            return str(self._destination / ".git/hooks")
        is_in_tree = source.hooks.is_relative_to(source.path)
        if not is_in_tree or source.hooks.is_relative_to(source.common_directory):
            self._copy_hook(source.hooks, _EXTERNAL_HOOKS)
            return str(self._destination / _EXTERNAL_HOOKS)
        # husky's generated hooks in `.husky/_` call the project's, one level up.
        top = source.hooks.parent if source.hooks.name == "_" else source.hooks
        self._copy_hook(top, str(top.relative_to(source.path)))
        return str(source.hooks.relative_to(source.path))

    def copy_rules(self) -> None:
        """Add Claude's deny and ask rules that are not committed. Allow rules stay behind."""
        files = [(self._source.path, SHARED_RULES), (self._source.path, LOCAL_RULES)]
        main = self._source.common_directory
        if main != self._source.git_directory and main.name == ".git":
            files.append((main.parent, LOCAL_RULES))
        for root, name in files:
            try:
                self._merge_rules(root, name)
            except OSError, ValueError, TypeError:
                self.lost.append(f"the deny and ask rules in {name} (unreadable or invalid)")

    def note_absent_settings(self) -> None:
        for name in _OTHER_AGENT_FILES:
            is_in_source = os.path.lexists(self._source.path / name)
            if is_in_source and not os.path.lexists(self._clone / name):
                self.lost.append(name)

    def copy_patterns(self, file: Path, name: str) -> None:
        """Append a file of the source to the clone's `.git/info/NAME`."""
        try:
            if file.is_file():
                append(self._clone / ".git/info" / name, file.read_bytes() + b"\n")
        except OSError:
            self.lost.append(f"git's {name} patterns (unreadable)")

    def exclude_added(self) -> None:
        append(self._clone / ".git/info/exclude", b"".join(map(format_pattern, self.added)))

    def hide(self, name: str) -> None:
        """Ignore an added file that a `!` pattern of the project includes again, or remove it."""
        file = self._clone / name
        patterns = file.with_name(".gitignore")
        relative = str(patterns.relative_to(self._clone))
        if os.path.lexists(patterns) and relative not in self.added:
            file.unlink()
            self.lost.append(f"{escape(name)} (it would be committed)")
            return
        append(patterns, b"\n/.gitignore\n" + format_pattern(file.name))
        self.added.append(relative)

    def _copy_hook(self, path: Path, name: str, parents: tuple[Path, ...] = ()) -> None:
        """Copy a file or a directory. A link to the source would let the agent edit its hooks."""
        real = resolve(path)
        try:
            if real.is_dir() and real not in parents:
                # A directory such as `scripts` may hold private files that no hook needs.
                is_for_hooks = parents or re.search("hook|husky", real.name, re.IGNORECASE)
                for child in sorted(real.iterdir()):
                    is_wanted = is_for_hooks or _HOOK.fullmatch(child.name)
                    if is_wanted and not _UNUSED_HOOK.fullmatch(child.name):
                        self._copy_hook(child, str(Path(name, child.name)), (*parents, real))
            elif real.is_file():
                self._copy_hook_file(real, name)
            elif parents:
                self.lost.append(f"the hook {escape(path.name)} (a broken link)")
        except OSError:
            self.lost.append(f"the hook path {escape(name)} (unreadable)")

    def _copy_hook_file(self, file: Path, name: str) -> None:
        if (self._clone / name).exists():  # it is committed
            return
        content = file.read_bytes()
        target = self._prepare_file(name)
        twin = None
        if file.is_relative_to(self._source.path):
            twin = self._clone / file.relative_to(self._source.path)
        is_program = twin and twin == resolve(twin) and os.access(twin, os.X_OK)
        if twin and is_program and twin.read_bytes() == content:
            # A linked script may look for its helpers beside its real path.
            target.symlink_to(os.path.relpath(twin, target.parent))
        else:
            target.write_bytes(content)
            target.chmod(0o700 if file.stat().st_mode & 0o111 else 0o600)

    def _merge_rules(self, root: Path, name: str) -> None:
        _check_reachable(root / name)
        original = _read_object(root / name)
        committed = self._read_committed(name)
        local = self._read_committed(LOCAL_RULES)
        before = json.dumps(local)
        for kind in _RULE_KINDS:
            rules = _list_rules(original, kind)
            for rule in (*rules, *self._translate_rules(rules)):
                present = _list_rules(local, kind)
                if rule not in present and rule not in _list_rules(committed, kind):
                    local.setdefault("permissions", {})[kind] = [*present, rule]
        if json.dumps(local) != before:
            text = json.dumps(local, indent=2) + "\n"
            self._prepare_file(LOCAL_RULES).write_text(text, encoding="utf-8")
        if others := _list_lost_keys(original, committed):
            self.lost.append(f"{escape(', '.join(others))} in {name}")

    def _read_committed(self, name: str) -> dict[str, Any]:
        """A link that the agent has pushed must not copy a file into its sandbox."""
        file = resolve(self._clone, name)
        return _read_object(file) if file.is_relative_to(self._clone) else {}

    def _translate_rules(self, rules: list[str]) -> Iterator[str]:
        """A rule that names the source by its path must cover the same file in the clone."""
        for root in (self._source.path, Path(self._source.given_path)):
            spellings = {str(root): str(self._destination)}
            if self._home and root.is_relative_to(self._home):
                spellings[f"~/{root.relative_to(self._home)}"] = f"/{self._destination}"
            for old, new in spellings.items():
                yield from (rule.replace(f"{old}/", f"{new}/") for rule in rules)

    def _prepare_file(self, name: str) -> Path:
        """Return a path to write. A committed link must not lead the write out of the clone."""
        target = resolve((self._clone / name).parent) / Path(name).name
        if not target.is_relative_to(self._clone):
            raise PermissionError(name)
        name = str(target.relative_to(self._clone))
        if not (name.startswith(".git/") or name in self.added):
            names = self.changed if os.path.lexists(target) else self.added
            names.append(name)
        target.parent.mkdir(parents=True, exist_ok=True)
        target.unlink(missing_ok=True)
        return target


def append(file: Path, data: bytes) -> None:
    with file.open("ab") as stream:
        stream.write(data)


def _list_lost_keys(original: dict[str, Any], committed: dict[str, Any]) -> list[str]:
    """Return the settings, other than deny and ask rules, that only the source's file has."""
    wanted = original | as_object(original.get("permissions"))
    kept = committed | as_object(committed.get("permissions"))
    skipped = ("$schema", "permissions", *_RULE_KINDS)
    return [
        key
        for key, value in wanted.items()
        if value and value != kept.get(key) and key not in skipped
    ]


def format_pattern(name: str) -> bytes:
    """Return the line that makes git ignore this path. No pattern can spell a line break."""
    escaped = re.sub(r"[\\*?\[ ]", r"\\\g<0>", name)
    return os.fsencode("/" + re.sub(r"[\r\n]", "?", escaped) + "\n")


def _check_reachable(file: Path) -> None:
    """Raise `OSError` for a locked folder or a broken link, which `is_file` may take for absent."""
    for path in (file.parent, file):
        try:
            path.lstat()
        except FileNotFoundError, NotADirectoryError:
            return
        path.stat()


def _read_object(file: Path) -> dict[str, Any]:
    content = json.loads(file.read_bytes().strip() or b"{}") if file.is_file() else {}
    if not isinstance(content, dict) or not isinstance(content.get("permissions", {}), dict):
        raise TypeError(file)
    return content


def _list_rules(settings: dict[str, Any], kind: str) -> list[str]:
    rules = settings.get("permissions", {}).get(kind) or []
    if not isinstance(rules, list):
        raise TypeError(kind)
    return [rule for rule in rules if isinstance(rule, str)]
