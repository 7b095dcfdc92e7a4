"""TLS to PostgreSQL with the system's CAs, and the errors for an unsuitable Redis certificate."""

import asyncio
import shutil
import ssl

import pytest
import redis

from corral.bridge.ledger.primary import connect_primary
from corral.core.redis import connection as connector
from corral.core.redis.urls import RedisEndpoint
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.postgres import SUPERUSER, PostgresServer, find_postgres
from corral.local.servers.redis import RedisServer, find_server
from tests.harness.replication import certificates

USES_TLS = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"


def uses_tls(url):
    async def query():
        connection = await connect_primary(url)
        try:
            return await connection.fetchval(USES_TLS)
        finally:
            await connection.close()

    return asyncio.run(query())


def test_sslrootcert_system_requires_tls_a_trusted_ca_and_the_name(reachable, monkeypatch):
    certificates(reachable / "tls")
    port, (*_, debian) = free_port(), find_postgres().values()  # the wheel's has no TLS
    settings = {"listen_addresses": LOOPBACK, "port": str(port)}
    url = f"postgresql://{SUPERUSER}@{LOOPBACK}:{port}/postgres?sslrootcert=system"
    monkeypatch.setattr("corral.local.servers.postgres.PORT", port)
    with PostgresServer(reachable / "pg", debian, settings=settings) as server:
        assert not uses_tls(url.replace("sslrootcert=system", "sslmode=disable"))
        with pytest.raises(ConnectionError, match="rejected SSL"):
            uses_tls(url)
    for suffix in ("crt", "key"):
        copy = shutil.copy(reachable / f"tls/node.{suffix}", server.data / f"server.{suffix}")
        shutil.chown(copy, server.data.owner())
    with PostgresServer(reachable / "pg", debian, settings=settings | {"ssl": "on"}):
        with pytest.raises(ssl.SSLCertVerificationError, match="issuer"):
            uses_tls(url)
        monkeypatch.setenv("SSL_CERT_FILE", str(reachable / "tls/ca.crt"))
        assert uses_tls(url)
        with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
            uses_tls(url.replace(LOOPBACK, "localhost"))


async def test_a_redis_ca_without_key_usage_is_named(reachable):
    port, tls = free_port(), certificates(reachable / "tls", ca_options="")
    settings = {"bind": LOOPBACK, "tls-port": port, **tls}
    ca_file = tls["tls-ca-cert-file"]
    endpoint = RedisEndpoint("", None, 3, host=LOOPBACK, port=port, tls=True, ca_file=ca_file)
    with RedisServer(reachable / "redis", find_server("redis")[1], settings=settings):
        client = connector.client_for(endpoint, 5)
        with pytest.raises(redis.ConnectionError, match="lacks the extension keyUsage"):
            await client.ping()
        await client.aclose()
