"""`corral up --account`: check ordinary Matrix accounts before and after the bridge starts."""

import asyncio
import contextlib
import getpass
import json
import math
import os
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from corral.bridge.account.doctor import check_accounts
from corral.bridge.account.problems import ADVICE
from corral.bridge.diagnosis.spellings import check_spellings, find_doubtful
from corral.bridge.ledger.database import Target, connection, faults_named
from corral.bridge.settings import BridgeSettings
from corral.core import files
from corral.core.diagnosis.findings import Finding
from corral.core.errors import ConfigError, CorralError, UnavailableError, UsageError
from corral.core.settings import load
from corral.local.accounts import cross_signing, first_chats
from corral.local.config import accounts
from corral.local.config.configuration import Configuration
from corral.local.config.description import Description
from corral.local.notes import print_warning
from corral.local.servers import wait
from corral.local.servers.redis import write_private
from corral.local.stack.bridge import BRIDGE, BridgeStack

RECORD_FILE: Final = "accounts.json"  # the accounts with which the deployment has been ready
REQUEST_TIMEOUT_S: Final = 20.0
FAILING_MAX_S: Final = 10.0  # how long a first sync may keep failing
PASSWORD_PROBLEMS: Final = ("password_wrong", "password_unsupported", "credentials_unreadable")
NOT_RECEIVING: Final = (*ADVICE, "sync_stalled")
SHOWN_WARNINGS: Final = ("account_shared", "chat_not_opened", "person_unknown", "sync_gap")


def ask_passwords(described: Description, directory: Path) -> dict[Path, str]:
    """Ask for each password that has no file yet. Return them by the file that will keep them."""
    passwords = {}
    for name, account in described.accounts.items():
        path = accounts.locate_typed_password(directory, account)
        named = (described.bridge or {})["agents"][name].get(accounts.PASSWORD)
        if named == str(path) and not os.access(path, os.F_OK):
            passwords[path] = _ask_password(account)
    return passwords


def _ask_password(account: str) -> str:
    hint = "use --password-file or --token-file"
    if sys.stdin is None or not sys.stdin.isatty():
        raise UsageError(f"there is no terminal to ask for the password of {account}", hint=hint)
    try:
        password = getpass.getpass(f"Password of {account}: ")
    except EOFError, KeyboardInterrupt, UnicodeError:
        password = ""
        print(file=sys.stderr)
    if not password.strip() or not password.isprintable():
        raise UsageError("no usable password was typed", hint=f"try again, or {hint}")
    return password


def store_passwords(passwords: Mapping[Path, str]) -> None:
    for path, password in passwords.items():
        write_private(path, password + "\n")


def plan_signing(configuration: Configuration, consents: Sequence[str], *, may_ask: bool) -> None:
    """Only an account that is new to the deployment is worth a question."""
    user_ids = set(configuration.description.accounts.values())
    if user_ids:
        new = user_ids.difference(_read_record(configuration.directory))
        can_ask = may_ask and cross_signing.has_terminal()
        cross_signing.store_plan(
            configuration.directory, replace=consents, ask=new if can_ask else ()
        )


def has_been_ready(directory: Path) -> bool:
    return os.access(directory / RECORD_FILE, os.F_OK)


async def check_first_start(stack: BridgeStack, *, is_service: bool = False) -> None:
    """Fail before anything starts if a new account lacks its secret or its homeserver."""
    from corral.bridge.account import discovery  # it loads aiohttp, which only accounts need

    settings = stack.settings
    known = _read_record(stack.base)
    url = urlsplit(settings.homeserver_url)
    if url.scheme == "http" and url.hostname not in discovery.LOOPBACK_HOSTS:
        print_warning(
            f"{settings.homeserver_url} has no HTTPS, so passwords and tokens travel unencrypted"
        )
    new = [agent for agent in settings.agents.values() if agent.account not in known]
    if is_service and len(new) < len(settings.agents):
        return  # the other accounts must run, and the bridge reports this one
    for agent in new:
        _check_secret_file(agent.account_password_file or agent.account_token_file)
    if not new:
        return
    if not settings.homeserver_url:
        await discovery.discover_homeserver(settings.server_name)
    else:
        await discovery.check_homeserver(settings.homeserver_url)


def _check_secret_file(path: Path | None) -> None:
    if path is None:
        return
    if os.access(path, os.F_OK) and (not path.is_file() or path.is_relative_to("/dev/fd")):
        raise ConfigError(f"{path} is not a regular file", hint="the bridge reads it again later")
    files.read_secret(path)


async def check_logins(stack: BridgeStack, status: Mapping[str, Any], *, is_service: bool) -> bool:
    """Return whether every account receives its messages. `status` is from `watch_logins`.

    Raise an error if the homeserver refused an account. A service that has run before stays up
    instead. Its bridge then spaces out the logins, which restarts would not, and continues by
    itself when the problem is gone.
    """
    known = _read_record(stack.base)
    names = [agent.account for agent in stack.settings.agents.values()]
    if (code := status.get("reason")) in ADVICE:
        has_run_before = any(name in known for name in names)
        is_fatal = not (is_service and has_run_before)
        error = await _explain_refusal(stack, code, forget_password=is_fatal)
        if is_fatal:
            raise error
        print_warning(f"{error}; messages wait until then")
        return False
    if not is_service and await cross_signing.settle_keys(stack.base):
        await wait_for_invitations(stack.base)
    ready = sorted({*known, *map(str, names)})
    write_private(stack.base / RECORD_FILE, json.dumps({"ready": ready}))
    if "sync_failing" in status.get("warnings", ()):
        print_warning(
            "the homeserver is unavailable; messages wait there, and the bridge keeps trying"
        )
        return False
    problems = await list_problems(stack.base)
    for finding in problems:
        print_warning(f"{finding.text} ({finding.hint})")
    return can_receive(problems)


async def list_problems(directory: Path) -> list[Finding]:
    """Return what is wrong with a running deployment's accounts, apart from their keys."""
    settings = await asyncio.to_thread(_load_settings, directory)
    if settings is None:
        return []
    findings = await check_accounts(settings, Target(settings.database.get_secret_value()))
    shown_codes = (*NOT_RECEIVING, *SHOWN_WARNINGS)
    shown = [finding for finding in findings if finding.code in shown_codes]
    return shown + await _list_misspelled(settings)


async def warn_of_spellings(stack: BridgeStack) -> None:
    """Print what `check_logins` prints about user ids, for a deployment without accounts."""
    for finding in await _list_misspelled(stack.settings):
        print_warning(f"{finding.text} ({finding.hint})")


async def _list_misspelled(settings: BridgeSettings) -> list[Finding]:
    doubtful = list(find_doubtful(settings).values())
    if doubtful:
        # If the ledger cannot be read, every doubtful user id is reported.
        with contextlib.suppress(CorralError):
            async with connection(Target(settings.database.get_secret_value())) as database:
                with faults_named():
                    return await check_spellings(database, settings)
    return doubtful


def can_receive(problems: Iterable[Finding]) -> bool:
    return all(finding.code not in NOT_RECEIVING for finding in problems)


def _load_settings(directory: Path) -> BridgeSettings | None:
    """Return those with which the bridge has started, if it has accounts."""
    path = directory / "bridge.json"
    if not (path.exists() and accounts.list_accounts(files.read_config(path))):
        return None
    return load_bridge_settings(directory)


def load_bridge_settings(directory: Path) -> BridgeSettings:
    """Return those of the last start. Raises `ConfigError`."""
    given = dict(files.read_config(directory / "bridge.json"))
    for name in ("database", "encryption_key", "as_token", "hs_token"):
        if (directory / name).exists():
            given[name] = files.read_secret(directory / name)
    return load(BridgeSettings, **given)


async def wait_for_invitations(directory: Path) -> None:
    async def are_sent() -> bool:
        findings = await list_problems(directory)
        return all(finding.code != "chat_not_opened" for finding in findings)

    with contextlib.suppress(wait.WaitTimeoutError):
        await wait.until_async(are_sent, FAILING_MAX_S, "the invitations")


def watch_logins(stack: BridgeStack) -> dict[str, Any]:
    """Let the bridge's start also end when an account is refused. The result follows `/readyz`."""
    status: dict[str, Any] = {}
    last_working_s = math.inf

    async def is_decided() -> bool:
        nonlocal last_working_s
        last_working_s = min(last_working_s, time.monotonic())  # the first check starts the clock
        status.clear()
        status.update(await _fetch_json(f"{stack.url(BRIDGE)}/readyz"))
        is_first_sync = status.get("reason") == "first_sync"
        is_failing = is_first_sync and "sync_failing" in status.get("warnings", ())
        if not is_failing:
            last_working_s = time.monotonic()
        elif time.monotonic() - last_working_s > FAILING_MAX_S:
            raise UnavailableError(
                f"the homeserver of {stack.settings.server_name} fails to log in or sync",
                hint=f"try again later; {stack.supervisor.log_file(BRIDGE)} has the cause",
            )
        return bool(status.get("ready")) or status.get("reason") in ADVICE

    stack.supervisor.services[BRIDGE].ready = is_decided
    return status


async def _explain_refusal(stack: BridgeStack, code: str, *, forget_password: bool) -> ConfigError:
    """`/readyz` has only the code. The ledger says which account has the problem, and why."""
    settings = stack.settings

    async def find_problems() -> list[Finding]:
        findings = await check_accounts(settings, _locate_ledger(stack))
        return [finding for finding in findings if finding.code == code]

    # Name every account, in case the ledger does not show the problem in time.
    agents = list(settings.agents.values())
    text, hint = ADVICE[code]
    text = f"{' or '.join(str(agent.account) for agent in agents)} {text}"
    with contextlib.suppress(wait.WaitTimeoutError):
        problems = await wait.until_async(find_problems, FAILING_MAX_S, "the account's problem")
        agents = [settings.agents[problem.check.removeprefix("account ")] for problem in problems]
        text = "; ".join(problem.text for problem in problems)
    for agent in agents:
        path = agent.account_password_file or agent.account_token_file
        is_typed = path == accounts.locate_typed_password(stack.base, agent.account or "")
        if path and is_typed and forget_password and code in PASSWORD_PROBLEMS:
            path.unlink(missing_ok=True)
            if code != "password_unsupported":
                hint = "try it in a Matrix app; the next start asks for the password again"
        elif code.startswith(("password_wrong", "token_", "credentials_")):
            hint += f"; the file is {path}"
        elif code == "login_refused":
            hint += f"; its password is in {path}"
    if code == "login_limited" and forget_password:
        hint = "wait a few minutes, and start again"
    return ConfigError(text, hint=hint)


def explain_usage(settings: BridgeSettings) -> list[str]:
    """Return the steps for a deployment whose invitations nobody has answered."""
    return first_chats.format_steps(settings, {})


async def list_first_steps(directory: Path, *, may_record: bool = False) -> list[str]:
    """Return the steps that are still open in a running deployment."""
    settings = await asyncio.to_thread(_load_settings, directory)
    if settings is None:
        return []
    answered = await first_chats.find_answered(settings, directory)
    if may_record:
        first_chats.record_answered(directory, answered)
    return first_chats.format_steps(settings, answered)


def _read_record(directory: Path) -> list[str]:
    """Return the accounts with which the deployment has been ready."""
    path = directory / RECORD_FILE
    if not os.access(path, os.F_OK) or files.describe_loss(path):
        return []
    return list(files.read_config(path).get("ready", ()))


def _locate_ledger(stack: BridgeStack) -> Target:
    return Target(stack.postgres.dsn("bridge"))


async def _fetch_json(url: str) -> dict[str, Any]:
    """Return the object in a response of any status, or an empty one."""
    import aiohttp

    timeout = aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S)
    try:
        async with aiohttp.ClientSession(timeout=timeout) as http, http.get(url) as response:
            document = await response.json(content_type=None)
    except aiohttp.ClientError, OSError, ValueError:
        return {}
    return document if isinstance(document, dict) else {}
