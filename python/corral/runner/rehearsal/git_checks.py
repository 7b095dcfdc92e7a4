"""The checks of a commit and a push. Git runs in the sandbox, and changes nothing on a server."""

import os
import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from corral.runner.forge.setup import writer_access
from corral.runner.forge.setup.remotes import (
    FORK_HINT,
    describe_fork,
    describe_reads,
    leads_to_forge,
)
from corral.runner.network.git_redirects import LOCAL_URL
from corral.runner.network.hosts import parse_entries, parse_url
from corral.runner.projects.clones.manifests import read_manifest
from corral.runner.projects.repositories.git import CommandError
from corral.runner.protocol.forge_route import find_upstream
from corral.runner.rehearsal.causes import NAMES_MAX, explain_missing, find_causes, find_ports
from corral.runner.rehearsal.results import Need, Remedy, Result
from corral.runner.rehearsal.stage import Stage
from corral.runner.sandbox.system_files import SSH_KEY

_REMOTE: Final = """export LANGUAGE=en GIT_TERMINAL_PROMPT=0
remote=$(git config remote.pushDefault || echo origin)
"""
# The newest commit of the clone's branch that the server has.
_PUBLISHED: Final = f"""{_REMOTE}
base=$(git merge-base HEAD $(git rev-parse --remotes="$remote") 2>/dev/null)
"""
# Git LFS uploads even in a dry run, so the commit must have no file that the server lacks.
_EMPTY_COMMIT: Final = f"""{_PUBLISHED}
if [ "$base" ]; then
  git log -1 --format=%B "$base" | git commit-tree -p "$base" "$base^{{tree}}"
else
  git commit-tree -m Rehearse "$(git mktree)"
fi"""
_PUSH: Final = f'{_REMOTE}git push --quiet --dry-run --recurse-submodules=no "$remote" "$@"'
_DOWNLOAD: Final = f"""{_PUBLISHED}
[ "$base" ] && file=$(git lfs ls-files --name-only "$base" | head -n 1) && [ "$file" ] || exit 0
file=$(printf %s "$file" | tr -cs 'A-Za-z0-9./_-' '*')  # -I takes a list of patterns
git config lfs.storage "$(mktemp -d)"  # with -c, a remote folder would look there too
git -c lfs.transfer.maxretries=1 lfs fetch -I "$file" "$remote" "$base"
"""
# An address in EMAIL, as on a NixOS host, is no guess of git's.
_HAS_IDENTITY: Final = (
    'git -c user.useConfigOnly=true ${EMAIL:+-c "user.email=$EMAIL"} var GIT_AUTHOR_IDENT'
)
_SIGNS: Final = 'test "$(git config --type=bool commit.gpgsign)" = true'
_FALSE: Final = ("", "false", "no", "off", "0")  # as git reads a setting
# Prints the submodules that cannot be listed, of the first 20. `init` resolves relative URLs.
_TRY_SUBMODULES: Final = r"""export GIT_TERMINAL_PROMPT=0 GIT_PROTOCOL_FROM_USER=0
git submodule --quiet init || echo 'what .gitmodules lists'
git config --local --name-only --get-regexp '^submodule\..+\.url$' | head -n 20 |
while read -r key; do
  section=${key%.url}
  [ "$(git config "$section.update")" = none ] && continue
  git ls-remote -- "$(git config "$key")" HEAD </dev/null >/dev/null && continue
  printf '%s\n' "${section#submodule.}"
done"""
# A setting such as lfs.url may name a server of its own.
_LFS_IS_PROXIED: Final = f"git lfs env | grep -q '^Endpoint[^=]*={LOCAL_URL}/'"
# Prints the remotes that cannot be listed, of the first 20. `check_push` tries the token's own.
_TRY_REMOTES: Final = """export GIT_TERMINAL_PROMPT=0
git remote | head -n 20 | while read -r remote; do
  case $(git remote get-url -- "$remote") in "$1" | "$1.git" | /* | file:*) continue ;; esac
  git ls-remote -- "$remote" HEAD </dev/null >/dev/null || printf '%s\\n' "$remote"
done"""
_IS_WRITABLE: Final = '[ -w "$1/refs" ] || [ -w "$1.git/refs" ] || [ -w "$1/.git/refs" ]'
_NO_LOGIN: Final = re.compile(
    r"could not read (Username|Password)|Authentication failed|error: 40[13]"
)
_SSH_URL: Final = re.compile(r"(git\+)?ssh://|[^/]+:(?!//)")
_UNREACHABLE: Final = re.compile(
    r"Bad Gateway|Gateway Timeout|Host name not found|Connection (refused|timed out)|not allowed in"
)


async def check_identity(stage: Stage) -> Result:
    if await stage.shell.test(_HAS_IDENTITY):
        return Result("git identity", True)
    # So that the later checks find their own faults.
    await stage.shell.test("git config user.name Corral && git config user.email corral@invalid")
    git = shlex.join(["git", "-C", stage.original, "config"])
    text = f"Set one: {git} user.name NAME && {git} user.email ADDRESS"
    return Result("git identity", False, [Need(text)])


async def check_commit(stage: Stage) -> Result:
    name = "commit with the hooks"
    script = Path(__file__).with_name("commit.sh").read_text(encoding="utf-8")
    status, output = await stage.run_hooks(script)
    if status:
        return Result(name, False, await find_causes(stage, output))
    return Result(name, True)


async def check_signing(stage: Stage) -> Result | None:
    """If the agent's own settings sign, `check_commit` has tried that."""
    try:
        original = await stage.read_original()
    except CommandError:  # it was readable for the clone
        return None
    if original.get("commit.gpgsign").lower() in _FALSE or await stage.shell.test(_SIGNS):
        return None
    text = (
        "You sign your commits, and the agent does not. If the server requires signatures, it "
        "will refuse the push or the merge, which a dry run does not show. Exempt the agent's "
        "branches from that rule, and sign before you merge: git rebase --force-rebase -S BASE"
    )
    return Result("signed commits", True, [Need(text)], is_warning=True)


async def check_fork(stage: Stage) -> Result | None:
    route = stage.setup.plan.forges.get(stage.setup.project)
    if route is None:
        return None
    base = route["base"] or read_manifest(stage.workplace.directory).base
    upstream = find_upstream(route, base)
    if upstream is None:
        return None
    text = (
        f"`cowboy pr open` refuses: {describe_fork(route['repository'], upstream)} ({FORK_HINT})."
    )
    return Result("the base of pull requests", False, [Need(text)])


async def check_token(stage: Stage) -> Result | None:
    route = stage.setup.plan.forges.get(stage.setup.project)
    if route is None:
        return None
    from corral.runner.forge.api.client import ForgeError
    from corral.runner.forge.api.forges import open_forge

    name = f"the token in {route['variable']}, for pull requests in {route['repository']}"
    needs = []
    try:
        async with open_forge(route) as forge:
            await forge.check_access()
            try:
                await forge.check_issue_access()
            except ForgeError as error:
                needs.append(Need(f"`cowboy issue show` will fail: {error}"))
            if not await forge.knows_writers():
                fault = writer_access.describe_unknown_writers(route)
                needs.append(Need(f"Writers are unknown: {fault} ({writer_access.REMEDY})."))
    except ForgeError as error:
        return Result(name, False, [Need(str(error))])
    return Result(name, True, needs, is_warning=bool(needs))


async def check_remotes(stage: Stage) -> Result | None:
    """Say what a project with a token reaches of its server, and try its other remotes."""
    route = stage.setup.plan.forges.get(stage.setup.project)
    network = stage.setup.sandbox.network
    if route is None or network is None:
        return None
    text = f"{describe_reads(route['repository'], route.get('upstream_urls', ()))}."
    allowed = parse_entries(network.narrow_for_token().hosts)
    if hosts := [str(host) for host in allowed if leads_to_forge(host, route["url"])]:
        text += f" It also reaches {', '.join(hosts)} directly, and so any account there."
    else:
        server = parse_url(route["url"])
        text += f" Anything else on {server} needs an allowed host, or a yes in the chat."
    needs = [Need(text)]
    own = f"{LOCAL_URL}/git/{route['repository']}"
    names = (await stage.shell.ask(_TRY_REMOTES, own)).splitlines()
    if names:
        text = (
            f"The agent cannot fetch from {_join_names(names)}. An upstream must be public, or "
            "readable with the token. Any other remote needs its host allowed."
        )
        needs.append(Need(text))
    return Result("remotes", True, needs, is_warning=bool(names))


async def check_push(stage: Stage) -> Result:
    """Try the server first and then the hooks, to tell their faults apart."""
    name = "push (a dry run)"
    shell = stage.shell
    url = await shell.ask(f'{_REMOTE}git remote get-url --push "$remote"')
    folder = url.removeprefix("file://")
    if folder.startswith("/") and not await shell.test(_IS_WRITABLE, folder):
        return Result(name, False, [_explain_folder(stage, folder)])
    refspec = f"{await shell.ask(_EMPTY_COMMIT)}:refs/heads/{stage.workplace.location.branch}"
    if refspec.startswith(":"):
        return Result(name, False, [Need("Git cannot make a commit in the clone.")])
    status, output = await shell.run(_PUSH, "--no-verify", refspec)
    if status:
        return Result(name, False, [await _explain_server(stage, url, output)])
    status, output = await stage.run_hooks(_PUSH, refspec)
    if status:
        text = "The server accepts the agent, but the pre-push hook fails."
        if "lfs" in output.lower():
            text += " Git LFS needs its own host for every push, also over SSH."
        return Result(name, False, [Need(text), *await find_causes(stage, output)])
    return Result(name, True)


def _explain_folder(stage: Stage, folder: str) -> Need:
    if os.path.realpath(folder) == os.path.realpath(stage.original):
        command = shlex.join(["git", "-C", stage.original, "remote", "add", "origin", "URL"])
        return Need(f"The project has no remote to push to. Add one: {command}")
    text = "The remote is a folder. An agent that can write it can also change its hooks."
    return Need(text, Remedy.WRITABLE, folder)


async def _explain_server(stage: Stage, url: str, output: str) -> Need:
    if url.startswith(LOCAL_URL):
        return Need("The push with the project's token fails. Git's message is above.")
    if url.startswith(("http://", "https://")) and _NO_LOGIN.search(output):
        parts = urlsplit(url)
        remote = await stage.shell.ask(f'{_REMOTE}echo "$remote"')
        ssh_url = f"git@{parts.hostname}:{parts.path.lstrip('/')}"
        command = shlex.join(["git", "-C", stage.original, "remote", "set-url", remote, ssh_url])
        return Need(
            f"The remote uses {parts.scheme.upper()}, and the agent has no credentials for a push; "
            f"yours stay outside. Give the project a token, or use SSH, such as: {command}",
            Remedy.TOKEN,
            "FORGE_TOKEN",
        )
    if _UNREACHABLE.search(output) or not _SSH_URL.match(url):
        return Need("The git server cannot be used. Git's message is above.")
    key = await stage.shell.ask(f"ssh-keygen -y -P '' -f ~/{SSH_KEY}")
    if not key:
        return Need("The agent has no SSH key.", Remedy.SSH_KEY, url)
    if "Host key verification failed" in output or "Could not resolve" in output:
        return Need("The agent lacks the server's address or host key.", Remedy.SSH_KEY, url)
    return Need(f"The server refuses the push. Register this deploy key with write access: {key}")


async def check_submodules(stage: Stage) -> Result | None:
    """A clone lacks its submodules, so the agent must be able to fetch them."""
    if not await stage.shell.test("test -f .gitmodules"):
        return None
    names = (await stage.shell.ask(_TRY_SUBMODULES)).splitlines()
    if not names:
        return Result("submodules", True)
    text = f"The agent cannot fetch {_join_names(names)}."
    if stage.setup.project in stage.setup.plan.forges:
        text += (
            " The project's token serves no submodule and opens no host, so even a public one needs"
            " an allowed host, or a yes in the chat."
        )
    text += (
        " If tasks need a private submodule, give the agent a read-only login of its own for that"
        " repository, such as a deploy key, and allow its host."
    )
    return Result("submodules", True, [Need(text)], is_warning=True)


def _join_names(names: Sequence[str]) -> str:
    return ", ".join(names[:NAMES_MAX]) + (" and others" if len(names) > NAMES_MAX else "")


async def check_lfs(stage: Stage) -> Result | None:
    """The clone has the original's large files, so only a download shows which hosts serve them."""
    name = "Git LFS"
    if not await stage.shell.test("git grep -q '^[^#].*filter=lfs' -- '*.gitattributes'"):
        return None
    if not await stage.shell.test("git lfs version"):
        return Result(name, False, explain_missing(stage, "git-lfs"))
    status, output = await stage.shell.run(_DOWNLOAD)
    if stage.setup.project in stage.setup.plan.forges and await stage.shell.test(_LFS_IS_PROXIED):
        if status:
            text = "A download through the token's proxy failed. Its message is above."
            return Result(name, False, [Need(text)])
        text = (
            "With a project's token, the agent can download large files, but cannot push new ones. "
            "If it must, use a deploy key instead of token_env."
        )
        return Result(name, True, [Need(text)], is_warning=True)
    if status:
        text = "A download failed. Git LFS needs the push's login, and its own host, also over SSH."
        return Result(name, False, [Need(text), *await find_ports(stage, output)])
    return Result(name, True, [Need("No upload was tried. Some servers use another host for it.")])
