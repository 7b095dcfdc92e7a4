"""An ordinary account's access token: where it comes from, and how it is renewed.

All processes share the token of a login through the ledger. It is renewed only after the
homeserver has rejected it: with the refresh token if possible, because logins are scarce.
"""

import asyncio
import contextlib
import math
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

import aiohttp
from mautrix.api import Method
from mautrix.errors import MatrixConnectionError

from corral.bridge import crashpoints
from corral.bridge.account.problems import ADVICE, BY_ERRCODE, NOT_OURS, explain_problem
from corral.bridge.errors import LedgerError
from corral.bridge.ledger.database import Ledger
from corral.bridge.matrix.api import (
    REQUEST_ERRORS,
    Api,
    BadResponseError,
    HomeserverError,
    error_code,
)
from corral.bridge.matrix.devices import DEVICE_NAME, generate_device_id
from corral.bridge.matrix.fields import as_text
from corral.bridge.matrix.pacing import Pacing
from corral.bridge.matrix.sync import SYNC_WAIT_S
from corral.bridge.settings import AgentSettings, BridgeSettings
from corral.core import files, logs
from corral.core.backoff import Backoff
from corral.core.crashpoints import crashpoint
from corral.core.errors import CorralError
from corral.core.http.client import open_session
from corral.core.notify import Notifier
from corral.core.sqlfiles import load_sql
from corral.core.text import printable

SQL: Final = load_sql("corral.bridge", "sql/accounts.sql")
CLIENT: Final = "_matrix/client/v3"
CONNECT_TIMEOUT_S: Final = 10.0
LOGIN_TIMEOUT_S: Final = 20.0
REFUSED_RETRY_S: Final = 900.0  # a refused password is tried again sooner only if it changes
LOGIN_RETRY_FIRST_S: Final = 10.0
REASON_MAX_CHARS: Final = 300
NOT_LOGGED_IN: Final = "not_logged_in"  # for a process that may not log in
# M_FORBIDDEN is also the code for a device limit or a policy, so only the text tells them apart.
_BLAMES_PASSWORD: Final = re.compile(
    r"(?=.*(invalid|wrong|incorrect))(?=.*(password|credential|username))", re.IGNORECASE
)
_QUOTED_PROBLEMS: Final = ("login_refused", "login_limited", "password_unsupported")
_SENDS_EVENT: Final = re.compile(r"/rooms/[^/]+/(send|redact|invite)(/|$)|/(join/|createRoom$)")


_log = logs.get("bridge.account")


class AccountError(HomeserverError):
    """The homeserver refuses the account. Callers see a rejected token, so their work waits."""

    def __init__(self, code: str) -> None:
        super().__init__(401, code, 0, "")


class _RefusedLogin(NamedTuple):
    password: str = ""
    problem: str = ""
    retry_at_s: float = -math.inf


class Guard(Protocol):
    """Raises `AccountError` if this deployment may not use the account."""

    async def confirm(self) -> None: ...

    async def check_sync(self, response: dict[str, Any]) -> None: ...


class Account:
    """`api` sends requests as the account. `logins` changes whenever its device may have."""

    def __init__(
        self,
        agent: AgentSettings,
        homeserver_url: str,
        ledger: Ledger,
        http: aiohttp.ClientSession,
        *,
        may_log_in: bool,
    ) -> None:
        self.settings = agent
        self.user_id = agent.account or ""
        self.device_id = ""
        self.logins = 0
        self.problem: str | None = None
        self.may_invite = asyncio.Event()  # clear while its cross-signing keys may be replaced
        self.may_invite.set()
        self.pacing = Pacing(agent.account_rate_per_min)
        self.guard: Guard | None = None  # commands have none: they claim no account
        self.api = Api(homeserver_url, "", http, authorize=self._authorize_guarded)
        self.unguarded_api = Api(homeserver_url, "", http, authorize=self._authorize)
        self._url = homeserver_url
        self._ledger = ledger
        self._http = http
        self._may_log_in = may_log_in
        self._token = ""
        self._renewing = asyncio.Lock()
        self._refusal = _RefusedLogin()
        self._refusal_reason = ""
        self._reported_reason: str | None = None
        self._login_backoff = Backoff(LOGIN_RETRY_FIRST_S, REFUSED_RETRY_S)

    async def request(
        self, method: Method, path: str, body: object = None, **query: str
    ) -> dict[str, Any]:
        """Call the client API. Raises what `Api.request` raises."""
        content: Any = body
        response: dict[str, Any] = await self.api.request(
            method, f"{CLIENT}/{path}", content, query_params=query
        )
        return response

    async def report(self, problem: str | None) -> None:
        """Log a change of the account's problem, store it, and notify systemd or `corral up`."""
        reason = self._refusal_reason if problem in _QUOTED_PROBLEMS else None
        if problem == self.problem and reason == self._reported_reason:
            return
        self._reported_reason = reason
        self.problem = problem
        if problem is None:
            _log.info("the account works again", user_id=self.user_id)
            status = "works again"
        else:
            advice = explain_problem(problem, reason)
            _log.error(
                f"the account {advice.text}", user_id=self.user_id, code=problem, hint=advice.hint
            )
            status = f"{advice.text} ({advice.hint})"
        if self._may_log_in:
            with contextlib.suppress(LedgerError):
                await self._ledger.execute(SQL["save_problem"], self.user_id, problem, reason)
            Notifier.from_environment().status(f"{self.user_id} {status}")

    async def check_ownership(self) -> str | None:
        """Return a code unless the account is known to belong to this deployment."""
        try:
            if self.guard:
                await self.guard.confirm()
        except REQUEST_ERRORS as error:
            return error_code(error)
        return None

    async def build_password_auth(self) -> dict[str, Any]:
        """Return the fields with which a login or a sensitive request proves the password."""
        return {
            "type": "m.login.password",
            "identifier": {"type": "m.id.user", "user": self.user_id},
            "password": await _read_credential(self.settings.account_password_file),
        }

    async def answer_challenge(self, error: HomeserverError) -> dict[str, Any] | None:
        """Return the `auth` with which to repeat a refused request, if the password can help."""
        is_challenge = error.http_status == 401 and not isinstance(error, AccountError)
        if not is_challenge or error.approval_url or self.settings.account_password_file is None:
            return None
        session = {"session": error.session} if error.session else {}
        return await self.build_password_auth() | session

    async def replace_device(self) -> None:
        """Log out. The next request logs in to a new device. This needs a password."""
        old = await self.forget_session()
        with contextlib.suppress(HomeserverError):
            await self._post(old, "logout", {})

    async def forget_session(self) -> str:
        """Drop the login's device and tokens from the ledger. Return the access token."""
        async with self._renewing:
            old = self._token
            self._token = ""
            await self._ledger.execute(
                SQL["save_session"], self.user_id, generate_device_id(), None, None, 0
            )
        return old

    # ------------------------------------------------------------ requests

    async def _authorize_guarded[T](self, send: Callable[[str], Awaitable[T]], path: str) -> T:
        if self.guard:
            await self.guard.confirm()
        return await self._authorize(send, path)

    async def _authorize[T](self, send: Callable[[str], Awaitable[T]], path: str) -> T:
        """Send with the token, and update the account's problem and pacing from the result."""
        sends_event = _SENDS_EVENT.search(path) is not None
        try:
            response = await self._send_with_token(send)
        except HomeserverError as error:
            if error.http_status == 429 and sends_event:
                self.pacing.record_limited(error.retry_after_ms / 1000)
            problem = BY_ERRCODE.get(error.errcode, error.errcode)
            if problem not in ADVICE:
                raise
            await self.report(problem)
            raise AccountError(problem) from None
        except (aiohttp.ClientError, MatrixConnectionError) as error:
            if error_code(error) == "certificate_invalid":
                await self.report("certificate_invalid")
            raise
        if sends_event:
            self.pacing.record_sent()
        # A blocked account may still read, so only a new event shows that the block is gone.
        is_blocked = self.problem in (*BY_ERRCODE.values(), *NOT_OURS, "device_in_use")
        if sends_event or not is_blocked:
            await self.report(None)
        return response

    async def _send_with_token[T](self, send: Callable[[str], Awaitable[T]]) -> T:
        token = self._token or await self._renew_token("", is_expired=False)
        for _ in range(2):  # the token in the ledger may be as outdated as ours
            try:
                return await send(token)
            except HomeserverError as error:
                if error.errcode != "M_UNKNOWN_TOKEN":
                    raise
                token = await self._renew_token(token, is_expired=error.is_soft_logout)
        return await send(token)

    async def _post(self, token: str, path: str, body: dict[str, Any]) -> dict[str, Any]:
        async with asyncio.timeout(LOGIN_TIMEOUT_S):
            api = Api(self._url, token, self._http)
            response: dict[str, Any] = await api.request(Method.POST, f"{CLIENT}/{path}", body)
            return response

    # ------------------------------------------------------------ tokens

    async def _renew_token(self, rejected: str, *, is_expired: bool) -> str:
        """Return a token in place of `rejected`, which a concurrent request may have renewed."""
        async with self._renewing:
            if self._token and self._token != rejected:
                return self._token
            try:
                if self.settings.account_token_file is not None:
                    await self._adopt_token_file(rejected, is_expired=is_expired)
                else:
                    await self._renew_session(rejected)
            except LedgerError as error:
                raise MatrixConnectionError(error.code) from error
            return self._token

    async def _adopt_token_file(self, rejected: str, *, is_expired: bool) -> None:
        """Use the file's token if it is not the rejected one and belongs to this account."""
        token = await _read_credential(self.settings.account_token_file)
        if token == rejected:
            raise AccountError("token_expired" if is_expired else "token_unknown")
        # It goes into an HTTP header.
        if not (token.isascii() and token.isprintable()):
            raise AccountError("credentials_unreadable")
        try:
            api = Api(self._url, token, self._http)
            owner = await api.request(Method.GET, f"{CLIENT}/account/whoami")
        except HomeserverError as error:
            if error.errcode != "M_UNKNOWN_TOKEN":
                raise
            raise AccountError(
                "token_expired" if error.is_soft_logout else "token_unknown"
            ) from None
        if owner.get("user_id") != self.user_id:
            raise AccountError("token_of_other_user")
        self._token = token
        self.device_id = as_text(owner.get("device_id")) or ""
        # Another token may belong to another device.
        self.logins += 1

    async def _renew_session(self, rejected: str) -> None:
        """A token is committed before its first use, which invalidates the one before it."""
        async with self._ledger.connection() as connection, connection.transaction():
            row = await connection.fetchrow(SQL["lock_session"], self.user_id)
            if row is None:
                raise AccountError(NOT_LOGGED_IN)
            if row["access_token"] in (None, rejected):
                refreshed = await self._refresh(row["refresh_token"])
                session = refreshed or await self._log_in(row["device_id"])
                token = as_text(session.get("access_token"))
                if not token:
                    raise BadResponseError("no access token")
                crashpoint(crashpoints.TOKEN_ISSUED)
                old_refresh_token = row["refresh_token"] if refreshed else None
                new_logins = 0 if refreshed else 1
                row = await connection.fetchrow(
                    SQL["save_session"],
                    self.user_id,
                    as_text(session.get("device_id")) or row["device_id"],
                    token,
                    as_text(session.get("refresh_token")) or old_refresh_token,
                    new_logins,
                )
        self._token = row["access_token"]
        self.device_id = row["device_id"]
        self.logins = row["logins"]

    async def _refresh(self, refresh_token: str | None) -> dict[str, Any] | None:
        """Return the new tokens, or None if only a login can help."""
        if refresh_token is None:
            return None
        try:
            return await self._post("", "refresh", {"refresh_token": refresh_token})
        except HomeserverError as error:
            if error.http_status == 429 or error.http_status >= 500:
                raise
            return None

    async def _log_in(self, device_id: str) -> dict[str, Any]:
        if not self._may_log_in:
            raise AccountError(NOT_LOGGED_IN)
        login = await self.build_password_auth()
        last = self._refusal
        would_fail_again = login["password"] == last.password or last.problem == "login_limited"
        if would_fail_again and time.monotonic() < last.retry_at_s:
            raise AccountError(last.problem)

        device = {"device_id": device_id, "initial_device_display_name": DEVICE_NAME}
        try:
            session = await self._post("", "login", login | device | {"refresh_token": True})
            if session.get("user_id") != self.user_id:
                raise AccountError("token_of_other_user")
        except HomeserverError as error:
            refusal = _explain_refused_login(error)
            if refusal is None:
                raise
            delay_s = self._choose_login_delay_s(refusal, error)
            said = error.said.replace(login["password"], "…")
            self._refusal_reason = printable(said[:REASON_MAX_CHARS])
            self._refusal = _RefusedLogin(login["password"], refusal, time.monotonic() + delay_s)
            raise AccountError(refusal) from None
        _log.info("logged in", user_id=self.user_id, device_id=device_id)
        self._login_backoff.reset()
        return session

    def _choose_login_delay_s(self, problem: str, error: HomeserverError) -> float:
        if problem == "login_limited" and error.has_delay:
            return error.retry_after_ms / 1000
        if problem in ("login_limited", "login_refused"):
            return self._login_backoff.next_s()
        return REFUSED_RETRY_S


@contextlib.asynccontextmanager
async def open_accounts(
    settings: BridgeSettings, ledger: Ledger, *, may_log_in: bool = False
) -> AsyncIterator[dict[str, Account]]:
    """Yield the account of each agent; none for an appservice. Each sync holds a connection."""
    timeout = aiohttp.ClientTimeout(SYNC_WAIT_S + settings.request_timeout_s, CONNECT_TIMEOUT_S)
    async with open_session(timeout, connections_max=0) as http:
        yield {
            key: Account(agent, settings.homeserver_url, ledger, http, may_log_in=may_log_in)
            for key, agent in settings.agents.items()
            if agent.account
        }


async def add_account(ledger: Ledger, user_id: str, homeserver_url: str) -> None:
    await ledger.execute(SQL["add"], user_id, homeserver_url, generate_device_id())


def _explain_refused_login(error: HomeserverError) -> str | None:
    """Return None for a failure that is not the homeserver's verdict."""
    if isinstance(error, AccountError):
        return error.errcode
    if error.http_status == 429:
        return "login_limited"
    if error.http_status >= 500 or not error.errcode:
        return None
    if error.errcode in BY_ERRCODE:
        return BY_ERRCODE[error.errcode]
    if error.http_status not in (401, 403):
        return "password_unsupported"
    is_wrong = not error.said or _BLAMES_PASSWORD.match(error.said)
    return "password_wrong" if is_wrong else "login_refused"


async def _read_credential(path: Path | None) -> str:
    if path is not None:
        with contextlib.suppress(CorralError):
            return await asyncio.to_thread(files.read_secret, path)
    raise AccountError("credentials_unreadable")
