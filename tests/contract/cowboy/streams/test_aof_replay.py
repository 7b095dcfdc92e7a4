"""A killed server replays script writes from its AOF, so the disabled `default` user may write."""

import shutil
import socket

import pytest

from corral.local.servers.redis import RedisServer, find_server
from corral.local.stack.topology import Topology, load_rendered, private_base

SCRIPT = """
redis.call('XADD', KEYS[1], '*', 'content', 'x')
redis.call('HSET', KEYS[2], 'field', 'x')
return 1
"""
MULTI = b"*1\r\n$5\r\nMULTI\r\n"
SELECT = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"


def replay(
    kind: str, default_line: str | None, *, as_redis_80: bool = False
) -> tuple[int, list[str], str]:
    """Run a script, SIGKILL the server, start it again: entries kept, users logged, anonymous."""
    base = private_base()
    topology = Topology.materialise(load_rendered(), base)
    acl = [line for line in topology.acl() if not line.startswith("user default ")]
    rendered = next(line for line in topology.acl() if line.startswith("user default "))
    server = RedisServer(
        base / "server",
        find_server(kind)[1],
        acl=[default_line or rendered, *acl],
        settings=topology.redis_settings,
        socket=topology.redis_socket,
    )
    try:
        with server:
            with server.client(protocol=2) as admin:
                admin.eval(SCRIPT, 2, "scout:a2a:outbox", "scout:a2a:replies")
            server.kill()
            if as_redis_80:
                (file,) = server.directory.glob("appendonlydir/*.incr.aof")
                content = file.read_bytes().replace(SELECT, b"")
                assert content.count(MULTI) == 1
                file.write_bytes(content.replace(MULTI, MULTI + SELECT))
            server.start()
            with server.client(protocol=2) as admin:
                length = int(admin.xlen("scout:a2a:outbox"))
                logged = [str(entry["username"]) for entry in admin.acl_log()]
            return length, logged, anonymous(server)
    finally:
        topology.remove()
        shutil.rmtree(base, ignore_errors=True)


def anonymous(server: RedisServer) -> str:
    """What a connection without an identity is answered."""
    with socket.socket(socket.AF_UNIX) as raw:
        raw.connect(str(server.socket))
        raw.sendall(b"SET x y\r\n")
        return raw.recv(200).decode()


@pytest.fixture(params=["redis", "valkey"])
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def test_script_writes_survive_a_server_kill(kind: str) -> None:
    length, logged, refused = replay(kind, None)
    assert length == 1
    assert logged == []
    assert refused.startswith("-NOAUTH")


def test_select_inside_a_transaction_is_replayed_without_a_denial(kind: str) -> None:
    """Redis 8.0 writes it there."""
    assert replay(kind, None, as_redis_80=True)[:2] == (1, [])


def test_redis_70_drops_it_when_default_may_not_write() -> None:
    """The fact behind the decision; when this fails, the line may be narrowed again."""
    length, logged, refused = replay("redis", "user default off")
    assert (length, sorted(set(logged))) == (0, ["default"])
    assert refused.startswith("-NOAUTH")
