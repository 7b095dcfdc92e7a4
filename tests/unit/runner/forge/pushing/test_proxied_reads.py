"""What the token's proxy reads besides the project's own commits: an upstream, and Git LFS."""

import json

import pytest

from tests.harness.forge.hosting import SIGNATURE, LargeFiles, host_repository
from tests.harness.forge.mocks import GitHubMock
from tests.unit.runner.forge.pushing.test_git_proxy import LIST, OWN, PUSH, format_push
from tests.unit.runner.forge.pushing.test_git_proxy import proxy as proxy  # noqa: PLC0414

BATCH = "info/lfs/objects/batch"
UPSTREAM = "../../big/shop.git"


@pytest.fixture
def storage(tmp_path):
    with GitHubMock(tmp_path / "storage") as made:
        yield made


def format_batch(*oids, **fields):
    objects = [{"oid": oid, "size": 5} for oid in oids]
    return json.dumps({"operation": "download", "objects": objects, **fields}).encode()


@pytest.mark.parametrize("token", [GitHubMock.token, None], ids=["private", "public"])
async def test_an_upstream_is_only_read(proxy, token):
    with host_repository(proxy.mock, "big/shop", token) as upstream:
        newest = upstream.add_commit("main")
        assert (await proxy.send(f"{UPSTREAM}/{LIST}")).startswith("302")
        assert not proxy.mock.requests
        proxy.route["upstream_urls"] = {"big/shop": []}
        url = "$(git remote get-url origin | sed s,acme,big,)"
        assert newest in await proxy.run(f"git fetch -q {url} main; git rev-parse FETCH_HEAD")
        assert "big/shop is only read" in await proxy.send(f"{UPSTREAM}/{PUSH}", format_push(OWN))
        assert not [one for one in proxy.mock.requests if PUSH in one.path + one.raw_query]


async def test_an_upstream_that_the_token_may_not_read_is_named(proxy):
    proxy.route["upstream_urls"] = {"big/shop": []}
    with host_repository(proxy.mock, "big/shop", "another-token"):
        assert "the token in SHOP_TOKEN" in await proxy.send(f"{UPSTREAM}/{LIST}")


@pytest.mark.parametrize("is_redirected", [True, False])
async def test_a_large_file_arrives_without_its_link_or_the_token(proxy, storage, is_redirected):
    files = LargeFiles(proxy.mock, storage)
    if not is_redirected:
        files.link_root = files.storage_root
    oid = files.add(f"large, and {is_redirected}")
    assert "no recent batch" in await proxy.send(f"info/lfs/objects/{oid}")
    answer = await proxy.send(BATCH, format_batch(oid, "0" * 64, ref={"name": "smuggled"}))
    assert f"/git/acme/shop.git/info/lfs/objects/{oid}" in answer
    assert "does not offer this object" in answer
    assert SIGNATURE not in answer
    assert "Basic" not in answer
    assert b"smuggled" not in proxy.mock.requests[0].body
    assert f"large, and {is_redirected}" in await proxy.send(f"info/lfs/objects/{oid}")
    (download,) = storage.requests
    assert "Authorization" not in download.headers
    assert ("X-Signed" in download.headers) != is_redirected


async def test_a_link_needs_https_and_an_end(proxy, storage):
    files = LargeFiles(proxy.mock, storage)
    oid = files.add("large")
    await proxy.send(BATCH, format_batch(oid))
    cases = {"file:///": "is invalid", files.link_root: "over 5 redirects"}
    for files.storage_root, reason in cases.items():
        assert reason in await proxy.send(f"info/lfs/objects/{oid}")
    proxy.mock.requests.clear()
    proxy.route["url"] = "https://forge.invalid"  # which makes the kept link one to another machine
    assert "without HTTPS" in await proxy.send(f"info/lfs/objects/{oid}")
    assert not proxy.mock.requests


async def test_only_a_batch_of_downloads_reaches_the_server(proxy):
    oid = "1" * 64
    for body in (b"[" * 100_000, format_batch("../a"), format_batch(oid, operation="upload")):
        assert (await proxy.send(BATCH, body)).startswith("403")
    assert (await proxy.send(f"info/lfs/objects/{oid}", b"content")).startswith("501")
    assert (await proxy.send("info/lfs/locks/verify", b"{}")).startswith("501")
    assert (await proxy.send(f"{UPSTREAM}/{BATCH}", format_batch(oid))).startswith("302")
    assert not proxy.mock.requests
