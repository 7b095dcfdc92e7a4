"""A Redis password stays out of URLs and logs, and `rediss` sends it only to a verified server."""

import ssl

import pytest

from corral.core.redis import urls
from corral.core.redis.connection import tls_context


@pytest.mark.parametrize("url", ["rediss://localhost", "rediss+sentinel://localhost/main"])
def test_rediss_verifies_the_certificate_and_the_name(url):
    endpoint = urls.parse(url)
    context = tls_context(endpoint)
    assert endpoint.tls
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)


def test_a_password_is_never_shown():
    with pytest.raises(ValueError, match="must not hold") as raised:
        urls.parse("redis://:horse@localhost")
    endpoint = urls.RedisEndpoint("me", "horse", 3, sentinel_password="horse")
    assert "horse" not in f"{raised.value} {endpoint!r}"
