"""A PostgreSQL proxy that cuts the connection after a statement has executed.

It parses enough of the client's messages to identify the statement: Parse carries a prepared
statement's SQL, and each Bind carries its name. Rules match executions, so the server commits but
the client gets no response.
"""

import asyncio
from contextlib import suppress
from pathlib import Path

from tests.harness.listener import CHUNK_BYTES, Ends, Pumps, Relay

READY = b"Z\x00\x00\x00\x05"


class PgProxy(Relay):
    """Listens in `folder` under PostgreSQL's own socket name; one rule at a time."""

    def __init__(self, server: Path, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.cuts = 0
        self._server = server
        self._needle = ""
        self._at_commit = False

    async def _listen(self) -> asyncio.Server:
        self.folder.mkdir(mode=0o700, exist_ok=True)
        path = self.folder / self._server.name
        return await asyncio.start_unix_server(self._accept, str(path))

    def arm(self, needle: str, *, at_commit: bool = False) -> None:
        """Cut the connection after the next statement that contains `needle` has executed.

        With `at_commit`, cut after the next COMMIT on that connection instead.
        """
        self._needle, self._at_commit = needle, at_commit

    def judge(self, link: _Link, sql: str) -> bool:
        if link.cut_commit and "COMMIT" in sql:
            self.cuts += 1
            return True
        if not self._needle or self._needle not in sql:
            return False
        self._needle = ""
        link.cut_commit = self._at_commit
        self.cuts += not self._at_commit
        return not self._at_commit

    async def _connect(self) -> Ends:
        return await asyncio.open_unix_connection(str(self._server))

    def _pump(self, client: Ends, server: Ends) -> Pumps:
        link = _Link(self, client[0], server[1])
        return link.requests(), _replies(link, server[0], client[1])


class _Link:
    """Parses one client's stream into messages."""

    def __init__(
        self, proxy: PgProxy, client: asyncio.StreamReader, server: asyncio.StreamWriter
    ) -> None:
        self.cut = False
        self.cut_commit = False
        self._proxy = proxy
        self._client = client
        self._server = server
        self._named: dict[str, str] = {}

    async def requests(self) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            head = await self._client.readexactly(4)  # the first message has no type
            first = head + await self._client.readexactly(int.from_bytes(head, "big") - 4)
            self._server.write(first)
            while True:
                head = await self._client.readexactly(5)
                body = await self._client.readexactly(int.from_bytes(head[1:], "big") - 4)
                if self._executes(head[:1], body):
                    self.cut = True
                self._server.write(head + body)
                await self._server.drain()

    def _executes(self, kind: bytes, body: bytes) -> bool:
        match kind:
            case b"P":
                name, sql = body.split(b"\0")[:2]
                self._named[name.decode()] = sql.decode()
            case b"B":
                name = body.split(b"\0")[1]
                return self._proxy.judge(self, self._named.get(name.decode(), ""))
            case b"Q":
                return self._proxy.judge(self, body.rstrip(b"\0").decode())
        return False


async def _replies(link: _Link, server: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await server.read(CHUNK_BYTES):
            if link.cut:
                # ReadyForQuery means that the server has executed everything sent so far.
                while READY not in data and (more := await server.read(CHUNK_BYTES)):
                    data = data[-len(READY) :] + more
                return
            client.write(data)
            await client.drain()
