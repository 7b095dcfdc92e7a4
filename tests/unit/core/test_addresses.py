"""Sentinel URLs and multi-host PostgreSQL URLs."""

import pytest

from corral.bridge.ledger.primary import hosts_of
from corral.core.errors import ConfigError
from corral.core.redis import urls
from corral.core.redis.settings import RedisSettings


def test_a_sentinel_url():
    found = urls.parse("rediss+sentinel://a, [::1]:5000/main/2")
    assert found.sentinels == (("a", 26379), ("::1", 5000))
    assert (found.service, found.database, found.tls) == ("main", 2, True)


@pytest.mark.parametrize(
    "rest", ["a", "a,/m", "a:hush/m", "u:hush@a/m", "a/m?password=hush", "a/m/hush", "u:1/hush@a"]
)
def test_an_invalid_sentinel_url_is_not_quoted(rest):
    with pytest.raises(ValueError, match=r"must|is not") as caught:
        urls.parse(f"redis+sentinel://{rest}")
    assert "hush" not in str(caught.value)


def test_certificates_are_not_silently_ignored():
    with pytest.raises(ConfigError, match="does not use TLS"):
        RedisSettings(redis_ca_file="ca.pem").endpoint_for("redis://a", "user")


@pytest.mark.parametrize(
    ("rest", "hosts"),
    [
        ("u:p,q@a/db", []),
        ("u:p@a:1,[::1],[::2]:3/db", [("a", 1), ("::1", 5432), ("::2", 3)]),
        ("u@/db?host=/run/a,b&port=1,2", [("/run/a", 1), ("b", 2)]),
        ("a,%2Frun/db?port=7", [("a", 7), ("/run", 7)]),
    ],
)
def test_postgres_hosts(rest, hosts):
    assert hosts_of(f"postgresql://{rest}") == hosts


@pytest.mark.parametrize("rest", ["a:x,b/db", "a,/db", "/db?host=a,b&port=1,2,3"])
def test_invalid_postgres_hosts(rest):
    with pytest.raises(ConfigError, match="list of hosts"):
        hosts_of(f"postgresql://{rest}")
