"""Real git and hand-made requests, through the proxy to a mock of GitHub."""

import asyncio
import base64
import contextlib
import hashlib
import zlib
from functools import partial
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp.test_utils import RawTestServer

from corral.core.http import client
from corral.runner.forge.proxy_main import serve_forge
from corral.runner.forge.pushing import ancestry, pushes
from corral.runner.forge.records.journal import read_entries
from corral.runner.forge.setup.tokens import build_routes
from corral.runner.network.plan import ForgePlan
from tests.harness.forge.mocks import GIT_ENV, GitHubMock, GitLabMock, Response
from tests.harness.https_proxy import HOST, https_proxy

OWN = "refs/heads/corral/1"
LIST = "info/refs?service=git-upload-pack"
PUSH = "git-receive-pack"


def plan_mock(mock, *remotes):
    return ForgePlan(
        variable="SHOP_TOKEN",
        kind=mock.kind,
        url=mock.url,
        repository=mock.repository,
        remotes=remotes,
    )


@pytest.fixture
async def proxy(request, tmp_path, blockbuster):
    blockbuster.deactivate()
    with getattr(request, "param", GitHubMock)(tmp_path / "forge") as mock:
        async with open_proxy(mock, tmp_path) as opened:
            yield opened


@contextlib.asynccontextmanager
async def open_proxy(mock, tmp_path):
    async def run(script):
        script = f"exec 2>&1; git clone -q {url} clone; cd clone; {script}"
        process = await asyncio.create_subprocess_shell(
            script, cwd=tmp_path, env=GIT_ENV, stdout=asyncio.subprocess.PIPE
        )
        return (await process.communicate())[0].decode()

    async def send(path, body=None):
        method = "GET" if body is None else "POST"
        async with http.request(method, f"{url}/{path}", data=body, allow_redirects=False) as got:
            return f"{got.status} {got.headers} {await got.read()}"

    def list_steps():
        return [entry.step for entry in read_entries(route["journal"])[0]]

    connector = aiohttp.TCPConnector(force_close=True)
    route = build_routes({"shop": plan_mock(mock)}, {"SHOP_TOKEN": mock.token})["shop"]
    route |= {"branch": "corral/1", "journal": str(tmp_path / "journal")}
    route |= {"home": str(tmp_path / "home"), "chat_mark": str(tmp_path / "serves-chat")}
    route["search_path"] = GIT_ENV["PATH"]
    async with (
        aiohttp.ClientSession(connector=connector, request_class=client.VerifiedRequest) as http,
        RawTestServer(partial(serve_forge, route, http)) as server,
    ):
        url = f"http://127.0.0.1:{server.port}/git/{mock.repository}.git"
        yield SimpleNamespace(mock=mock, route=route, run=run, send=send, list_steps=list_steps)


def format_push(*refs, end=b"0000PACK"):
    return b"".join(pushes._frame(f"{'0' * 40} {'1' * 40} {ref}".encode()) for ref in refs) + end


async def test_git_shows_why_a_push_is_refused_whole(proxy):
    output = await proxy.run(f"""git commit -q --allow-empty -m Work
        git push origin HEAD:{OWN} HEAD:main; git push -o merge_request.create origin HEAD:{OWN}""")
    assert output.count("may push only the branches corral/1 and corral/1-*. To build on") == 2
    assert output.count("`cowboy pr open --base BRANCH`; nothing was pushed") == 2
    assert "push options are not allowed" in output
    assert not [one for one in proxy.mock.requests if one.path.endswith(PUSH)]
    assert proxy.list_steps() == ["push_refused"] * 2


async def test_only_a_chat_of_the_same_home_continues_another_conversations_branch(proxy, tmp_path):
    push = f"git commit -q --allow-empty -m Work; git push origin HEAD:{OWN}-a && echo arrived"
    assert "arrived" in await proxy.run(push)
    proxy.route |= {"branch": "corral/2", "journal": str(tmp_path / "second")}
    assert "may push only" in await proxy.run(push)
    (tmp_path / "serves-chat").touch()
    assert "arrived" in await proxy.run(push)
    proxy.route["home"] = str(tmp_path / "other")
    assert "may push only" in await proxy.run(push)


async def test_a_follow_up_only_adds_commits_to_its_unapproved_pull_request(proxy):
    mock = proxy.mock
    mock.add_commit("corral/1")
    proxy.route["follow_up"] = {"number": mock.add_pull("corral/1"), "branch": "corral/1"}
    mock.add_commit("main")
    message = "Similar messages make deltas. " * 20
    output = await proxy.run(f"""git switch -q corral/1; git push origin HEAD:{OWN}-b :{OWN}
        git push origin :{OWN}; git push -f origin main:{OWN}
        for n in 1 2 3 4; do git commit -q --allow-empty -m "{message}$n"; done
        git merge -q --no-edit main; git push -q; git rev-parse HEAD""")
    assert "may push only the branch corral/1" in output
    assert output.count("may only add commits") == 2
    pushed = mock.read_branch("corral/1")
    assert pushed == output.split()[-1]
    forged = f"tree 0\nauthor a\nparent {pushed}\n\nparent {pushed}".encode()
    forged_id = hashlib.sha1(b"commit %d\0%b" % (len(forged), forged)).hexdigest()  # noqa: S324
    pack = b"PACK\0\0\0\2\0\0\0\1\x10" + zlib.compress(forged)
    assert not ancestry.is_fast_forward(pushed, forged_id, pack)

    push = "git commit -q --allow-empty -m More; git push"
    mock.set_role("lead", "write")
    mock.add_review(1, "lead", "approved")
    assert "is now approved" in await proxy.run(push)
    mock.set_auto_merge(1)
    assert "merge by itself" in await proxy.run(push)
    assert mock.read_branch("corral/1") == pushed


@pytest.mark.suite("ci")
@pytest.mark.parametrize("proxy", [GitHubMock, GitLabMock], indirect=True)
async def test_large_shallow_forced_and_rejected_pushes(proxy):
    proxy.mock.add_commit("main")
    proxy.mock.git("config", "receive.denyDeletes", "true")
    output = await proxy.run(f"""git fetch -q --depth=1; head -c 3000000 /dev/urandom >large
        git add .; git commit -qm Add; git push origin HEAD:main; git push origin HEAD:{OWN}-ü/b
        git commit -q --amend -m Again; git push -f origin HEAD:{OWN}-ü/b
        git push origin :{OWN}-ü/b; git rev-parse HEAD""")
    assert "may push only" in output
    assert proxy.mock.read_branch("corral/1-ü/b") == output.split()[-1]
    results = [step for step in proxy.list_steps() if step not in ("pushing", "replacing")]
    assert results == ["push_refused", "pushed", "pushed", "push_failed"]


@pytest.mark.suite("ci")
async def test_the_token_goes_only_to_a_verified_server(proxy, tmp_path, monkeypatch):
    monkeypatch.setattr(client, "_load_tls_context", client._load_tls_context.__wrapped__)
    async with https_proxy(tmp_path / "tls", int(proxy.mock.url.rpartition(":")[2])) as company:
        monkeypatch.setenv("https_proxy", company.url)
        proxy.route["url"] = f"https://{HOST}"
        assert "not trusted" in await proxy.send(f"info/refs?service={PUSH}")
        assert not proxy.mock.requests
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "tls/ca.crt"))
        await proxy.run(f"git push origin HEAD:{OWN}")
    assert proxy.list_steps() == ["push_failed", "pushing", "pushed"]


async def test_nothing_else_reaches_the_server(proxy):
    others = ["refs/tags/corral/1", "corral/1", f"{OWN}2", f"{OWN}/a", f"{OWN}-/../../main"]
    others += ["refs/for/main", f"{OWN}-a\0push-options", f"{OWN}-a\nrefs/heads/main", OWN]
    bodies = [format_push(OWN, other) for other in others]
    bodies += [format_push(OWN, end=end) for end in (b"", b"0001", b"00000009merge0000PACK")]
    bodies += [
        format_push(f"{OWN}\0agent=a\tpush-options"),
        b"0000" + format_push(OWN),
        b"\x1f\x8b",
    ]
    for body in bodies:
        assert "nothing was pushed" in await proxy.send(PUSH, body), body
    upload = b'{"operation":"upload"}'
    assert "Git LFS cannot upload" in await proxy.send("info/lfs/objects/batch", upload)
    assert proxy.list_steps() == ["push_refused"] * (len(bodies) + 1)
    assert "only git's" in await proxy.send("../../../api/v3/repos/acme/shop")
    assert f"{proxy.mock.url}/acme/shop-docs/" in await proxy.send(f"../shop-docs/{LIST}")
    proxy.route["journal"] += "/unwritable"
    assert "cannot be recorded" in await proxy.send(PUSH, format_push(OWN))
    proxy.route["branch"] = ""
    assert "only a conversation" in await proxy.send(PUSH, format_push("refs/heads/-a"))
    assert "no branch of its own" in await proxy.send("../../../pr/open", b"{}")
    assert not proxy.mock.requests


async def test_the_intent_comes_first_and_only_a_certain_result_follows(proxy):
    statuses = [0, 502, 200, 413]
    seen = []

    def intercept(_):
        seen.append(len(proxy.list_steps()))
        return Response(statuses.pop(0))

    proxy.mock.intercept = intercept
    for _ in range(4):
        await proxy.send(PUSH, format_push(OWN))
    assert seen == [1, 2, 3, 4]
    assert proxy.list_steps() == [*["pushing"] * 4, "push_failed"]


async def test_no_response_holds_the_token(proxy):
    token = proxy.mock.token
    forms = [token, *(base64.b64encode(f"{'u' * n}:{token}".encode()).decode() for n in range(3))]
    echo = " ".join(forms)
    calls = {"git-upload-pack-advertisement": [LIST], f"{PUSH}-result": [PUSH, format_push(OWN)]}
    for status, told in ((200, "***"), (301, "has moved"), (401, "expired"), (403, "scope")):
        for kind, call in calls.items():
            headers = {"Content-Type": f"application/x-{kind}", "Location": f"/{token}"}
            response = Response(status, echo.encode() * 10_000, headers)  # in several chunks
            proxy.mock.intercept = lambda _, response=response: response
            received = await proxy.send(*call)
            assert told in received[:1000]
            assert not [form for form in forms if form[8:24] in received]
