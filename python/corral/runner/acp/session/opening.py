"""Open a channel's ACP session in a new process: log in, then load the stored one or create one."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any

from corral.core.crashpoints import crashpoint
from corral.core.failures.kinds import Kind
from corral.core.shapes import as_list, as_object
from corral.runner import crashpoints
from corral.runner.acp.errors import LoginRequiredError, NotFoundError
from corral.runner.acp.session import forks
from corral.runner.acp.session.selectors import Selectors
from corral.runner.protocol.messages import RunOutcome
from corral.runner.replies.outcome import AgentError
from corral.runner.storage.directories import Channel
from corral.runner.vendors.registry import VENDORS

REPLAY_QUIET_S = 0.3
REPLAY_LATE_QUIET_S = 2.0
LOAD_RETRY_DELAYS_S = (0.5, 2.0)
# Some agents use a key from their environment only after `authenticate` selects it.
API_KEY_METHODS = {name: keys for vendor in VENDORS for name, keys in vendor.key_methods.items()}
CANNOT_FORK = "its adapter is too old to fork a session; update it"


@dataclass(frozen=True, kw_only=True)
class SessionOpener:
    """`params` go with every request for a session. Methods raise `AgentError` and `OSError`."""

    call: Callable[..., Awaitable[dict[str, Any]]]
    channel: Channel
    selectors: Selectors
    params: Mapping[str, object]
    count_replayed: Callable[[], int]  # the updates that belonged to no prompt
    is_stored: Callable[[str], bool] = lambda _: False  # whether a session has its file
    on_restored: Callable[[str], Awaitable[None]] | None = None

    async def open(
        self, hello: Mapping[str, Any], environment: Mapping[str, str]
    ) -> tuple[str, bool]:
        """Return the session's id, and whether a stored one was lost."""
        capabilities = as_object(hello.get("agentCapabilities"))
        return await self._run_logged_in(
            lambda: self._load_or_create(capabilities), hello, environment
        )

    async def fork(
        self, parent: str, hello: Mapping[str, Any], environment: Mapping[str, str], **extra: object
    ) -> str:
        """Return the id of a fork, without storing it."""
        capabilities = as_object(hello.get("agentCapabilities"))
        return await self._run_logged_in(
            lambda: self._fork(parent, capabilities, **extra), hello, environment
        )

    async def read_defaults(self) -> Selectors:
        """Return the settings of a new session. Agents store none that had no prompt."""
        selectors = Selectors()
        selectors.apply(await self.call("session/new", cwd=self.params["cwd"], mcpServers=[]))
        return selectors

    async def _run_logged_in[Result](
        self,
        step: Callable[[], Awaitable[Result]],
        hello: Mapping[str, Any],
        environment: Mapping[str, str],
    ) -> Result:
        """Run the step. If it needs a login, select the agent's API key and run it once more."""
        method = _find_key_method(hello.get("authMethods"), environment)
        if method and any(vendor.needs_key_selected(method, environment) for vendor in VENDORS):
            await self.call("authenticate", methodId=method)
        try:
            return await step()
        except LoginRequiredError:
            if method is None:
                raise
            for vendor in VENDORS:
                if conflict := vendor.find_login_conflict(method, environment):
                    raise LoginRequiredError(RunOutcome.START_FAILED, conflict) from None
            await self.call("authenticate", methodId=method)
            return await step()

    async def _fork(self, parent: str, capabilities: dict[str, Any], **extra: object) -> str:
        if as_object(capabilities.get("sessionCapabilities")).get("fork") is None:
            raise AgentError(RunOutcome.START_FAILED, CANNOT_FORK)
        params = {**self.params, **extra}
        if "_meta" in extra:
            params["_meta"] = as_object(self.params.get("_meta")) | as_object(extra["_meta"])
        response = await self.call("session/fork", sessionId=parent, **params)
        forked = str(response.get("sessionId"))
        if forked == parent or not self.is_stored(forked):
            raise AgentError(RunOutcome.START_FAILED, CANNOT_FORK)
        self.selectors.apply(response)
        return forked

    async def _load_or_create(self, capabilities: dict[str, Any]) -> tuple[str, bool]:
        stored = self.channel.session_id()
        if stored and forks.is_lent(self.channel, stored):
            with contextlib.suppress(AgentError):  # its terminal has ended, so it can be loaded
                forked = await self._fork(stored, capabilities)
                crashpoint(crashpoints.SESSION_CREATED)
                self.channel.commit_session_id(forked)
                return forked, False
        if stored and await self._restore(stored, capabilities):
            return stored, False
        created = await self.call("session/new", **self.params)
        session_id = created.get("sessionId")
        if not session_id or not isinstance(session_id, str):
            raise AgentError(RunOutcome.START_FAILED, "it opened no conversation; ask the operator")
        crashpoint(crashpoints.SESSION_CREATED)
        self.channel.commit_session_id(session_id)
        self.selectors.apply(created)
        crashpoint(crashpoints.SESSION_COMMITTED)
        return session_id, bool(stored)

    async def _restore(self, stored: str, capabilities: dict[str, Any]) -> bool:
        """Load or resume the stored session. Return whether that succeeded."""
        if capabilities.get("loadSession"):
            if loaded := await self._reopen("session/load", stored):
                await self._skip_replay()
            return loaded
        can_resume = as_object(capabilities.get("sessionCapabilities")).get("resume") is not None
        return can_resume and await self._reopen("session/resume", stored)

    async def _reopen(self, method: str, stored: str) -> bool:
        """Retry transient errors, such as a locked database: a new session loses the history."""
        for delay_s in (0, *LOAD_RETRY_DELAYS_S):
            await asyncio.sleep(delay_s)
            try:
                loaded = await self.call(method, sessionId=stored, **self.params)
            except LoginRequiredError:
                raise  # the session may be intact, so keep its id
            except NotFoundError:
                break
            except AgentError as error:
                if error.failure.kind == Kind.SESSION_IN_USE:
                    raise
                continue
            self.selectors.apply(loaded)
            if self.on_restored is not None:
                await self.on_restored(stored)
            return True
        return False

    async def _skip_replay(self) -> None:
        """ACP puts the replay before the response. Wait out an agent that sends it afterwards."""
        quiet_s = REPLAY_QUIET_S if self.count_replayed() else REPLAY_LATE_QUIET_S
        while True:
            seen = self.count_replayed()
            await asyncio.sleep(quiet_s)
            if seen == self.count_replayed():
                return
            quiet_s = REPLAY_LATE_QUIET_S


def _find_key_method(offered: object, environment: Mapping[str, str]) -> str | None:
    """Return an offered login method whose key is in the agent's environment."""
    for method in as_list(offered):
        name = str(as_object(method).get("id"))
        variables = API_KEY_METHODS.get(name, ())
        if any(environment.get(variable) for variable in variables):
            return name
    return None
