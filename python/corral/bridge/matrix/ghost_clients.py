"""The ghosts' connections to the homeserver: accounts, devices, display names and requests.

Each ghost sends from one fixed device, because a homeserver remembers transaction ids across its
own restart only for a device that exists.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, Self

import aiohttp
from mautrix.api import Method, Path, PathBuilder
from mautrix.client import ClientAPI
from mautrix.errors import MatrixResponseError
from mautrix.types import UserID

from corral.bridge.matrix.api import Api, HomeserverError
from corral.bridge.matrix.fields import as_dict, as_int
from corral.bridge.matrix.pacing import Pacing
from corral.bridge.matrix.problems import CLIENT_ERRORS, is_unknown_device, map_error
from corral.bridge.ports import Forbidden, Problem, Unreachable
from corral.core import logs
from corral.core.http.client import open_session

DEVICE_ID: Final = "CORRALBRIDGE"
CONNECT_TIMEOUT_S: Final = 10.0
_LOGIN_TYPE: Final = "m.login.application_service"
# Once its ping has reached us, Synapse cancels the timer of its next retry. While it delivers a
# backlog that timer is spent, and it reports the exception as M_CONNECTION_FAILED.
_FLUSHING: Final = ("AlreadyCalled:", "AlreadyCancelled:")

_log = logs.get("corral.bridge.matrix.client")  # one logger for the whole client


class Account(Protocol):
    """An ordinary account, whose `api` has its access token."""

    api: Api
    pacing: Pacing


@dataclass(frozen=True)
class Options:
    """`ghosts`: agent's key to local part. `homeserver` is the base URL of its client API."""

    homeserver: str
    server_name: str
    appservice_id: str
    as_token: str = field(repr=False)
    ghosts: Mapping[str, str] = field(default_factory=dict)
    names: Mapping[str, str] = field(default_factory=dict)  # agent's key to display name
    timeout_s: float = 60.0
    find_page_events: int = 100
    avatars: Mapping[str, str] = field(default_factory=dict)  # agent's key to file or mxc: URI
    join_on_demand: bool = True  # false: a ghost enters a room only through `accept`
    sender_localpart: str = ""  # registered by `whoami` if the homeserver has not done so
    catch_up_age_max_s: float = 900.0
    accounts: Mapping[str, Account] = field(default_factory=dict)  # in place of an appservice


@dataclass(frozen=True)
class Pinged:
    """A successful appservice ping. The duration is 0 if the homeserver reports none."""

    duration_ms: int


class GhostClients:
    """A mautrix client for each ghost, on one connection pool. The base of `MatrixRooms`."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self._session: aiohttp.ClientSession | None = None
        self._clients: dict[tuple[str, bool], ClientAPI] = {}
        self._prepared: set[str] = set()
        self._prepare_locks = {ghost: asyncio.Lock() for ghost in options.ghosts}

    async def __aenter__(self) -> Self:
        timeout = aiohttp.ClientTimeout(total=self.options.timeout_s, connect=CONNECT_TIMEOUT_S)
        self._session = open_session(timeout)
        self._clients.clear()
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._session is not None:
            await self._session.close()

    def user_id(self, ghost: str) -> str:
        return f"@{self.options.ghosts[ghost]}:{self.options.server_name}"

    def has_spare_rate(self, ghost: str) -> bool:
        """Whether progress and the like may be sent without delaying an answer."""
        return ghost not in self.options.accounts or self.options.accounts[ghost].pacing.has_spare

    # ------------------------------------------------------------ the appservice and its ghosts

    async def ping(self, txn_id: str) -> Pinged | Problem:
        """Ask the homeserver to call the bridge, which also flushes its backed-off queue."""
        path = Path.v1.appservice[self.options.appservice_id].ping
        try:
            response = await self._make_api().request(Method.POST, path, {"transaction_id": txn_id})
        except CLIENT_ERRORS as error:
            flushing = isinstance(error, HomeserverError) and error.said.startswith(_FLUSHING)
            return Pinged(0) if flushing else map_error(error)
        return Pinged(as_int(as_dict(response).get("duration_ms")) or 0)

    async def whoami(self) -> str | Problem:
        """Return the user id of the appservice token. Conduit does not create that user."""
        user = await self._request_whoami()
        if not isinstance(user, Forbidden) or not self.options.sender_localpart:
            return user
        with contextlib.suppress(*CLIENT_ERRORS):
            await self._register(self.options.sender_localpart)
        return await self._request_whoami()

    async def _request_whoami(self) -> str | Problem:
        try:
            api = self._make_api()
            if accounts := list(self.options.accounts.values()):
                api = accounts[0].api
            response = await ClientAPI(api=api).whoami()
            return require_str(response.user_id)
        except CLIENT_ERRORS as error:
            return map_error(error)

    async def is_available(self) -> bool:
        """Whether the homeserver responds to a simple authenticated request."""
        return isinstance(await self._request_whoami(), str | Forbidden)

    async def prepare(self, ghost: str) -> Problem | None:
        """Create the ghost's account and device if they are missing."""
        if ghost in self._prepared or ghost in self.options.accounts:
            return None
        if ghost not in self._prepare_locks:  # a job of an agent that was removed from the settings
            return Forbidden("ghost_unknown")
        async with self._prepare_locks[ghost]:
            try:
                if ghost not in self._prepared:
                    await self._register(self.options.ghosts[ghost])
                    await self._create_device(ghost)
                    # The name comes before the first join, but no message depends on it.
                    # `update_name` reports a failure.
                    with contextlib.suppress(*CLIENT_ERRORS):
                        await self._set_name(ghost, self._client(ghost))
            except CLIENT_ERRORS as error:
                return map_error(error)
            self._prepared.add(ghost)
        return None

    async def update_name(self, ghost: str) -> Problem | None:
        """Apply the configured display name."""
        return await self._call(ghost, lambda client: self._set_name(ghost, client))

    async def _register(self, localpart: str) -> None:
        account = {"type": _LOGIN_TYPE, "username": localpart, "inhibit_login": True}
        try:
            await self._make_api().request(Method.POST, Path.v3.register, account)
            _log.info("ghost registered", ghost=localpart)
        except HomeserverError as error:
            if error.errcode != "M_USER_IN_USE":
                raise

    async def _create_device(self, ghost: str) -> None:
        """OAuth homeservers allow only `PUT /devices` (MSC4190); older ones only `/login`."""
        api = self._client(ghost, device=False).api
        path = Path.v3.devices[DEVICE_ID]
        for method in (Method.GET, Method.PUT):
            try:
                await api.request(method, path, {"display_name": "bridge"})
                return
            except HomeserverError as error:
                if error.http_status not in {400, 403, 404, 405}:
                    raise
        with contextlib.suppress(MatrixResponseError):
            await self._log_in(ghost)

    async def _log_in(self, ghost: str) -> str:
        """Return a new access token for the ghost's device, creating the device if needed."""
        login = {
            "type": _LOGIN_TYPE,
            "identifier": {"type": "m.id.user", "user": self.options.ghosts[ghost]},
            "device_id": DEVICE_ID,
            "initial_device_display_name": "bridge",
        }
        response = await self._make_api().request(Method.POST, Path.v3.login, login)
        return require_str(as_dict(response).get("access_token"))

    async def _set_name(self, ghost: str, client: ClientAPI) -> None:
        """An unchanged name is not written: the homeserver would update every room of the ghost."""
        name = self.options.names.get(ghost, "").strip()
        if not name:
            return
        try:
            profile = as_dict(await client.api.request(Method.GET, Path.v3.profile[client.mxid]))
        except HomeserverError as error:
            if error.http_status not in {403, 404}:
                raise
            profile = {}
        if profile.get("displayname") != name:
            await client.set_displayname(name, check_current=False)

    # ------------------------------------------------------------ requests

    async def _call[AnswerT](
        self, ghost: str, request: Callable[[ClientAPI], Awaitable[AnswerT]]
    ) -> AnswerT | Problem:
        if problem := await self.prepare(ghost):
            return problem
        try:
            return await request(self._client(ghost))
        except CLIENT_ERRORS as error:
            if is_unknown_device(error):
                self._prepared.discard(ghost)  # the next call creates it again
                return Unreachable("m_unknown_device")
            return map_error(error)

    async def post(self, ghost: str, path: PathBuilder, body: Any) -> dict[str, Any] | Problem:
        async def request(client: ClientAPI) -> dict[str, Any]:
            return as_dict(await client.api.request(Method.POST, path, body))

        return await self._call(ghost, request)

    async def get(
        self, ghost: str, path: PathBuilder, query: Mapping[str, str] | None = None
    ) -> dict[str, Any] | Problem:
        """Read raw JSON: one malformed event would make mautrix reject the whole response."""

        async def request(client: ClientAPI) -> dict[str, Any]:
            return as_dict(await client.api.request(Method.GET, path, query_params=query))

        return await self._call(ghost, request)

    def _client(self, ghost: str, *, device: bool = True) -> ClientAPI:
        if (ghost, device) not in self._clients:
            user = self.user_id(ghost)
            identity = {"user_id": user, "device_id": DEVICE_ID} if device else {"user_id": user}
            account = self.options.accounts.get(ghost)
            api = account.api if account else self._make_api(**identity)
            self._clients[ghost, device] = ClientAPI(UserID(user), api=api)
        return self._clients[ghost, device]

    def _make_api(self, **identity: str) -> Api:
        if self._session is None:
            raise RuntimeError("MatrixRooms is not entered as a context manager")
        return Api(self.options.homeserver, self.options.as_token, self._session, identity)


def require_str(value: object) -> str:
    if not isinstance(value, str):
        raise MatrixResponseError("an id in the response is not a string")
    return value
