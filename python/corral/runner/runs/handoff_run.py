"""The turn of a `!handoff` or `!takeback`. Its conversation admits no other turn meanwhile."""

import asyncio
from collections.abc import Callable

from corral.core.errors import UsageError
from corral.runner.handoff.commands import ChatCommand
from corral.runner.handoff.desk import Desk
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.replies.choices import escape
from corral.runner.replies.outcome import AgentError
from corral.runner.runs.base_run import TaskRun

TIMEOUT_S = 180.0


class HandoffRun(TaskRun):
    """A problem is an ordinary reply, so that `!retry` still means the last failed request."""

    def __init__(self, desk: Desk, request: PrepareRequest, on_over: Callable[[], None]) -> None:
        super().__init__(on_over)
        self._desk = desk
        self._request = request
        desk.switching.add(request.session)

    async def _run(self) -> None:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                self._reply_text = await ChatCommand(self._desk, self._request).run()
        except UsageError as error:
            self._reply_text = f"Nothing was changed: {escape(error.message)}."
        except AgentError as error:
            self._reply_text = f"Nothing was changed, because the agent failed: {error.detail}"
        except ConnectionError, TimeoutError:
            self._reply_text = "Nothing was changed, because the agent exited or did not respond."
        except OSError as error:
            self._reply_text = f"This did not finish ({error.strerror}). Send the command again."

    def _conclude(self) -> None:
        self._desk.switching.discard(self._request.session)
        super()._conclude()
