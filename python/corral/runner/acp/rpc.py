"""JSON-RPC 2.0 with an agent, one message a line, with ACP's `$/cancel_request`.

The ACP SDK has such a connection too, but importing it builds 17 MiB of models that we do not use.
"""

import asyncio
import itertools
import json
from collections.abc import Callable, Coroutine
from typing import Any, Final

from corral.core import logs
from corral.core.shapes import as_object

METHOD_NOT_FOUND: Final = -32601
INTERNAL_ERROR: Final = -32603
REQUEST_CANCELLED: Final = -32800
CANCEL_REQUEST: Final = "$/cancel_request"

RequestHandler = Callable[[str, object], Coroutine[Any, Any, object]]

_log = logs.get("cowboy.runner")


class RequestError(Exception):
    """An error response, from either side."""

    def __init__(self, code: object, message: object, data: object = None) -> None:
        super().__init__(message)
        self.code = code
        self.data = data


class RpcPeer:
    """Calls `on_notification` in wire order, and runs `on_request` as a task for each request.

    Sending raises `ConnectionError` once either stream has ended.
    """

    def __init__(
        self,
        writer: asyncio.StreamWriter,
        reader: asyncio.StreamReader,
        on_request: RequestHandler,
        on_notification: Callable[[str, object], None],
    ) -> None:
        self._writer = writer
        self._on_request = on_request
        self._on_notification = on_notification
        self._ids = itertools.count()
        self._responses: dict[int, asyncio.Future[dict[str, Any] | None]] = {}
        self._handlers: dict[asyncio.Task[object], object] = {}  # with their request's id
        self._is_open = True
        self._reading = asyncio.create_task(self._read_messages(reader))

    async def send_request(self, method: str, params: object) -> object:
        """Return the result, or raise `RequestError`. A cancelled call cancels its request."""
        request_id = next(self._ids)
        self._responses[request_id] = asyncio.Future()
        try:
            await self._send(id=request_id, method=method, params=params)
            response = await self._responses[request_id]
        except asyncio.CancelledError:
            self._write(method=CANCEL_REQUEST, params={"requestId": request_id})
            raise
        finally:
            del self._responses[request_id]
        if response is None:
            raise ConnectionError("connection closed")
        if "error" in response and "result" not in response:
            error = as_object(response["error"])
            code = error.get("code", INTERNAL_ERROR)
            raise RequestError(code, error.get("message", "Error"), error.get("data"))
        return response.get("result")

    async def send_notification(self, method: str, params: object) -> None:
        await self._send(method=method, params=params)

    async def close(self) -> None:
        """Fail our open requests, and cancel the handlers of the agent's."""
        self._disconnect()
        tasks = [self._reading, *self._handlers]
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    async def _send(self, **fields: object) -> None:
        if not self._is_open:
            raise ConnectionError("connection closed")
        self._write(**fields)
        await self._writer.drain()

    def _write(self, **fields: object) -> None:
        if self._is_open and not self._writer.is_closing():
            line = json.dumps({"jsonrpc": "2.0", **fields}, separators=(",", ":"))
            self._writer.write(f"{line}\n".encode())

    def _disconnect(self) -> None:
        self._is_open = False
        for response in self._responses.values():
            if not response.done():
                response.set_result(None)

    async def _read_messages(self, reader: asyncio.StreamReader) -> None:
        try:
            while line := await reader.readline():
                self._dispatch(_parse_message(line))
        except (OSError, ValueError, RecursionError) as error:  # also too long, or too deep
            _log.warning("acp_output_unreadable", **logs.fault(error))
        finally:
            self._disconnect()

    def _dispatch(self, message: dict[str, Any]) -> None:
        params = message.get("params")
        match message:
            case {"method": str(method), "id": request_id}:
                handler = asyncio.create_task(self._on_request(method, params))
                self._handlers[handler] = request_id
                handler.add_done_callback(self._respond)
            case {"method": method, "params": {"requestId": wanted}} if method == CANCEL_REQUEST:
                for handler, request_id in self._handlers.items():
                    if request_id == wanted:
                        handler.cancel()
            case {"method": str(method)}:
                try:
                    self._on_notification(method, params)
                except Exception as error:  # one odd update must not end the turn
                    _log.warning("acp_notification_failed", **logs.fault(error))
            case {"id": request_id} if type(request_id) is int:  # `true` would equal 1
                response = self._responses.get(request_id)
                if response is not None and not response.done():
                    response.set_result(message)

    def _respond(self, handler: asyncio.Task[object]) -> None:
        request_id = self._handlers.pop(handler)
        try:
            self._write(id=request_id, result=handler.result())
        except asyncio.CancelledError:
            self._write_error(request_id, REQUEST_CANCELLED, "Request cancelled")
        except RequestError as error:
            self._write_error(request_id, error.code, str(error))
        except Exception as error:
            _log.warning("acp_request_failed", **logs.fault(error))
            self._write_error(request_id, INTERNAL_ERROR, "Internal error")

    def _write_error(self, request_id: object, code: object, message: str) -> None:
        self._write(id=request_id, error={"code": code, "message": message})


def _parse_message(line: bytes) -> dict[str, Any]:
    """Return the line's object, or an empty one for other output, such as a banner."""
    try:
        return as_object(json.loads(line))
    except ValueError:
        return {}
