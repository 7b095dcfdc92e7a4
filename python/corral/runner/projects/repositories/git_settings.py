"""Choose the git settings that a clone gets from its source.

Only named settings are copied. The others may hold credentials, programs or the source's paths.
"""

import os
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

LIST_SETTINGS = ("config", "--list", "--show-scope", "-z")
# For a repository that the settings name. With `explicit`, `git -C` would not find a bare one.
ALLOW_BARE = ("-c", "safe.bareRepository=all")
_COPIED = re.compile(
    r"(user|author|committer)\.(name|email)|user\.(useconfigonly|signingkey)|gpg\.format"
    r"|core\.(autocrlf|eol|safecrlf|whitespace)|pull\.(rebase|ff)|merge\.(ff|conflictstyle)"
    r"|push\.autosetupremote|remote\.pushdefault|branch\..+\.(remote|merge)"
    r"|url\..+\.(push)?insteadof|lfs\.(url|pushurl)|extensions\.partialclone"
)
_SIGNING = ("commit.gpgsign", "tag.gpgsign")
_REMOTE = re.compile(r"remote\.(.+)\.(url|pushurl|promisor|partialclonefilter)")
# Without these, a commit or a push has another result.
_OF_COMMITS = re.compile(
    r"(commit|tag|push)\.gpgsign|(filter(?!\.lfs\.)|hook)\..+\..+|merge\..+\.driver"
    r"|core\.attributesfile|push\.pushoption|remote\..+\.push"
)
_OF_LOGINS = re.compile(
    r"(credential|url)\..+|http\.(.+\.)?(extraheader|cookiefile|ssl\w+|proxy\w*)"
    r"|core\.(sshcommand|askpass|gitproxy)|remote\..+\.proxy"
)
# Over HTTP, a token can also take the place of the user's name.
_CREDENTIALS = re.compile(r"(https?://)[^/]*@|(://[^/:@]*):[^/]*(?=@)", re.IGNORECASE)


class Setting(NamedTuple):
    key: str
    value: str
    scope: str = "local"


def parse_settings(listing: str) -> list[Setting]:
    """Parse the output of `LIST_SETTINGS`."""
    fields = listing.split("\0")[:-1]
    settings = []
    for scope, entry in zip(fields[::2], fields[1::2], strict=True):
        key, has_value, value = entry.partition("\n")
        settings.append(Setting(key, value if has_value else "true", scope))
    return settings


def format_settings(settings: Iterable[Setting]) -> bytes:
    text = ""
    previous = ""
    for setting in settings:
        group, _, name = setting.key.rpartition(".")
        section, _, subsection = group.partition(".")
        if group != previous:
            text += f"[{section} {_quote(subsection)}]\n" if subsection else f"[{section}]\n"
        text += f"\t{name} = {_quote(setting.value)}\n"
        previous = group
    return os.fsencode(text)


def format_variables(settings: Sequence[Setting], environment: Mapping[str, str]) -> dict[str, str]:
    """Return variables that add the settings. `git -c` would show them, and split a key at `=`."""
    count = environment.get("GIT_CONFIG_COUNT", "")
    first = int(count) if count.isdecimal() else 0
    variables = {"GIT_CONFIG_COUNT": str(first + len(settings))}
    for number, setting in enumerate(settings, first):
        variables[f"GIT_CONFIG_KEY_{number}"] = setting.key
        variables[f"GIT_CONFIG_VALUE_{number}"] = setting.value
    return variables


def disable_filters(settings: Iterable[Setting]) -> list[Setting]:
    """Return settings that turn off the filter programs among these."""
    prefixes = ("filter.", "lfs.extension.")
    return [Setting(setting.key, "") for setting in settings if setting.key.startswith(prefixes)]


def select_copied(settings: Sequence[Setting]) -> list[Setting]:
    """Return the effective values, since a sandbox hides the user's global configuration."""
    effective = {setting.key: setting for setting in settings}
    copied = []
    for setting in settings:
        is_effective = effective[setting.key] is setting or setting.key.startswith("url.")
        stops_signing = setting.key in _SIGNING and setting.value == "false"
        is_named = _COPIED.fullmatch(setting.key) or stops_signing
        if is_effective and is_named and not _has_credentials(setting):
            copied.append(setting)
    return copied


def list_remotes(settings: Iterable[Setting], source: Path) -> dict[str, list[tuple[str, str]]]:
    """Return each remote's settings, with absolute paths and without credentials."""
    remotes: dict[str, list[tuple[str, str]]] = {}
    for key, value, _ in settings:
        if value and (match := _REMOTE.fullmatch(key)):
            remote, name = match.groups()
            cleaned = _CREDENTIALS.sub(r"\1\2", value)
            is_local_path = name.endswith("url") and not re.match("[^/]*:|~", value)
            if is_local_path:
                cleaned = os.path.normpath(source / value)
            remotes.setdefault(remote, []).append((name, cleaned))
    return {remote: entries for remote, entries in remotes.items() if "url" in dict(entries)}


def choose_push_remote(settings: Iterable[Setting], remotes: Collection[str]) -> str:
    """Return the remote that a project's token is for."""
    if len(remotes) == 1:
        return next(iter(remotes))
    effective = {setting.key: setting.value for setting in settings}
    return effective.get("remote.pushdefault") or "origin"


def describe_lost(
    source: Sequence[Setting], clone: Sequence[Setting], *, has_token: bool
) -> list[str]:
    """Name what matters and applies only in the source. Values and subsections may be secret.

    A project's token replaces every login.
    """
    kept = {setting.key: setting.value for setting in clone}
    lost = []
    has_login = any(_REMOTE.fullmatch(one.key) and _has_credentials(one) for one in source)
    if has_login and not has_token:
        lost.append("the credentials in a remote's URL")
    names = set()
    effective = {setting.key: setting.value for setting in source}
    for key, value in effective.items():
        matters = _OF_COMMITS.fullmatch(key) or (_OF_LOGINS.fullmatch(key) and not has_token)
        if matters and kept.get(key) != value:
            names.add("`" + re.sub(r"\..*\.", ".*.", key) + "`")
    if names:
        lost.append(f"git's {', '.join(sorted(names))}")
    return lost


def _has_credentials(setting: Setting) -> bool:
    return bool(_CREDENTIALS.search(setting.key) or _CREDENTIALS.search(setting.value))


def _quote(value: str) -> str:
    escaped = value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'"{escaped}"'
