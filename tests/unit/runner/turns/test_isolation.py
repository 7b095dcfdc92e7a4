"""An isolated agent has no key, reaches only its hosts, and gets more only from a person."""

import json
import os
import signal
import socket

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from corral.core.clock import wall_ms
from corral.local.servers.wait import until, until_true
from corral.runner.network import launch, refusals
from corral.runner.network.hosts import Host
from corral.runner.network.plan import PROXY_PORT, Egress, NetworkPlan
from corral.runner.protocol.messages import Clones, ListClones
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.supervision import processes
from tests.harness.agents.lab import write
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns.test_clones import run_script
from tests.unit.runner.turns.test_stops import is_alive

KEY = "the-real-key-1234"
# `send PORT REQUEST_LINE HEADER…` prints the status line.
SEND = r"""exec 3<>/dev/tcp/${TO:-127.0.0.1}/$1 || { echo unreachable; exit; }
printf '%s\r\n' "$2 HTTP/1.1" 'Host: any' "${@:3}" '' >&3; head -n1 <&3"""


@pytest.fixture
def isolate(runner, tmp_path):
    work = tmp_path / "work"
    write(work / "send", SEND)
    (tmp_path / "private").mkdir()

    async def start(network=(), **settings):
        home = tmp_path / "private"
        plan = SandboxPlan(
            home=home,
            user_home=tmp_path,
            workplaces=[work],
            network=NetworkPlan(records=home, **dict(network)),
        )
        runner.sandbox = Sandbox(plan)
        if "kind" not in settings:
            settings["working_directory"] = str(work)
        await runner.start(directory=work, **settings)

    return start


@pytest.fixture
async def server(blockbuster):
    async def handle(request):
        made.requests.append(request)
        return web.Response(**made.response)

    async with RawTestServer(handle) as made:
        made.requests = []
        made.response = {}
        yield made


def request_hosts(*hosts):
    """An agent can bypass its tool, and write the request itself."""
    return f"sh echo '{json.dumps({'hosts': hosts})}' >>$CORRAL_CHANNEL_DIR/.corral.hosts"


def connect(host):
    return f"sh bash send {PROXY_PORT} 'CONNECT {host}'"


async def test_only_the_provider_sees_the_key(runner, isolate, server):
    url = f"http://127.0.0.1:{server.port}/v1"
    variables = {"OPENAI_API_KEY": KEY, "COPY": f"Bearer {KEY}", "OPENAI_BASE_URL": url}
    variables["HTTPS_PROXY"] = variables["ALL_PROXY"] = f"http://user:{KEY}x@127.0.0.1:1"
    await isolate(
        {"hosts": ("api.openai.com",)}, kind="exec", command=["sh"], environment=variables
    )
    reply = await runner.say(
        "cat /proc/*/environ /proc/*/cmdline | tr '\\0' ' '\n"
        f"bash send {server.port} 'GET /v1/models'\n"
        f"bash send {PROXY_PORT} 'CONNECT api.openai.com:443'"
    )
    assert "COPY=Bearer corral-dummy-key" in reply
    assert KEY not in reply
    assert "user:" not in reply
    assert [request.headers["Authorization"] for request in server.requests] == [f"Bearer {KEY}"]
    assert reply.endswith("its base URL\n\n(The sandbox refused `api.openai.com`.)")


@pytest.mark.parametrize("is_allowed", [False, True])
async def test_a_port_of_the_machine_needs_its_entry(runner, isolate, server, is_allowed):
    host = f"localhost:{server.port}"
    await isolate({"hosts": (host,) if is_allowed else ()})
    direct = await runner.say(f"sh bash send {server.port} 'GET /'")
    assert direct == ("HTTP/1.1 200 OK" if is_allowed else "unreachable")
    assert (f"refused `{host}`" in await runner.say(connect(host))) != is_allowed
    assert await runner.say("next") == "next"


@pytest.mark.suite("ci")
async def test_a_relayed_port_has_each_address_of_localhost(runner, isolate, server):
    await isolate({"hosts": (f"0.0.0.0:{server.port}",)})  # as model servers print it
    for address in ("0", "::1" if socket.has_dualstack_ipv6() else "localhost"):
        assert "200 OK" in await runner.say(f"sh TO={address} bash send {server.port} 'GET /'")


@pytest.mark.suite("ci")
async def test_a_host_that_is_refused_despite_a_yes_is_explained(runner, isolate, monkeypatch):
    logs = [[Host("docs.test"), Host("lan.test"), Host("other.test")], [Host("lan.test")]]
    await isolate()
    question = await runner.run(request_hosts("docs.test", "lan.test"))
    monkeypatch.setattr(refusals, "take_refusals", lambda _: logs.pop(0) if logs else [])
    reply = (await runner.answer(question, "yes")).reply.decode()
    assert "refused `other.test`, `lan.test`. Only the operator can allow a private" in reply


async def test_only_its_senders_yes_grants_a_host_and_only_there(runner, isolate, tmp_path):
    await isolate(permissions="allow", environment={"ANTHROPIC_API_KEY": KEY})
    never = ("api.anthropic.com", "localhost:22", "127.1", "*.example.org", "a`b.org")
    question = await runner.run(request_hosts("docs.example.org", *never))
    assert question.reply.decode().startswith("Allow the agent to reach `docs.example.org`?")
    assert (await runner.answer(question, "yes", sender=b"bob")).approval
    assert (await runner.answer(question, "yes every time")).approval
    assert not list(runner.channels.glob("*.hosts"))
    assert b"Allowed: `docs.example.org`. Denied" in (await runner.answer(question, "yes")).reply

    await isolate()
    assert "Allowed" in await runner.say(request_hosts("docs.example.org"))
    steps = f"{connect('docs.example.org')}\n{request_hosts('docs.example.org')}"
    other = await runner.run(steps, session="other")
    denied = (await runner.answer(other, "no", session="other")).reply
    assert b"403 Host not allowed" in other.reply + denied
    assert b"Denied: `docs.example.org`" in denied
    assert b"sandbox refused" not in denied
    await runner.say("/clear")
    assert not list(runner.channels.glob("*.hosts"))


@pytest.mark.parametrize("settings", [{"permissions": "deny"}, {"network": {"may_ask": False}}])
async def test_the_operator_can_turn_asking_off(runner, isolate, settings):
    await isolate(**settings)
    assert await runner.say(f"{request_hosts('docs.example.org')}\ndone") == "done"


async def test_a_granted_host_closes_when_asking_is_turned_off(runner, isolate):
    await isolate()
    question = await runner.run(request_hosts("docs.test"))
    assert b"Allowed: `docs.test`" in (await runner.answer(question, "yes")).reply
    await isolate({"may_ask": False})
    assert "403 Host not allowed" in await runner.say(connect("docs.test:443"))


async def test_a_stop_at_the_question_grants_nothing(runner, isolate):
    await isolate()
    question = await runner.run(request_hosts("docs.example.org"))
    runner._starter.withdraw_question(question.approval)
    assert (await runner.answer(question, "yes")).outcome == "approval_expired"
    assert not list(runner.channels.glob("*.hosts"))


async def test_git_in_a_used_clone_has_no_key(runner, isolate, tmp_path):
    projects = {"shop": {"path": str(tmp_path / "work")}}
    await isolate(projects=projects, environment={"GEMINI_API_KEY": KEY})
    clone = runner.channels / "checkouts-scout/a2a/shop-earlier"
    script = f"""git init -q {clone}; cd {clone}; echo one >file; git add file; touch -d @1 file
        git config filter.own.clean 'echo $GEMINI_API_KEY >seen; cat'
        echo '* filter=own' >.gitattributes"""
    run_script(script, tmp_path)
    runner.table.handle(ListClones())
    await runner.wait_for(Clones)
    assert (clone / "seen").read_text().startswith("corral-dummy-key")


@pytest.mark.parametrize("uses_keys", [False, True])
def test_the_proxy_of_git_in_a_clone_has_no_key_either(tmp_path, uses_keys):
    plan, egress = NetworkPlan(records=tmp_path), Egress(uses_keys=uses_keys)
    started = launch.isolate_command(plan, [], ["git"], {"OPENAI_API_KEY": KEY}, egress)
    assert (KEY in str(started)) == uses_keys


async def test_a_killed_proxy_takes_its_sandbox_along(runner, isolate):
    await isolate()
    await runner.say("sh env -i setsid sleep 600 >/dev/null 2>&1 & echo started")
    (proxy,) = runner._starter.warm_leaders
    table = processes.read_table()
    below = [
        one.pid for one in table.values() if table[proxy] in processes.list_ancestors(one, table)
    ]
    assert len(below) > 3
    os.kill(proxy, signal.SIGKILL)
    until(lambda: not any(map(is_alive, below)), WAIT_S, "their end")  # blocks the runner too
    await until_true(lambda: not runner._starter.warm_leaders, WAIT_S, "the runner")
    assert await runner.say("again") == "again"


async def test_an_invalid_base_url_runs_nothing_and_is_reported(runner, isolate):
    await isolate(environment={"OPENAI_API_KEY": KEY, "OPENAI_BASE_URL": "example.org"})
    assert (await runner.run("hello")).outcome == "start_failed"
    assert runner.list_missing() == ["isolation"]


@pytest.mark.suite("ci")
async def test_the_proxy_passes_on_the_wait_that_an_agent_omits(runner, isolate, server):
    server.response = {"status": 429, "headers": {"Retry-After": "900"}}
    url = f"http://127.0.0.1:{server.port}/v1"
    await isolate(environment={"OPENAI_API_KEY": KEY, "OPENAI_BASE_URL": url})
    began_ms = wall_ms()
    result = await runner.run(f"sh bash send {server.port} 'GET /v1/any'\nerror status 429")
    assert began_ms + 900_000 <= result.failure.resets_at_ms <= wall_ms() + 960_000
    assert not (await runner.run("error status 429")).failure.resets_at_ms


@pytest.mark.suite("ci")
async def test_the_latest_status_at_the_proxy_counts_before_the_text(runner, isolate, server):
    url = f"http://127.0.0.1:{server.port}/v1"
    await isolate(environment={"OPENAI_API_KEY": KEY, "OPENAI_BASE_URL": url}, auto_continue=True)
    call = f"sh bash send {server.port} 'POST /v1/any'"
    server.response = {"status": 503}
    failure = (await runner.run(f"{call}\nerror Oops")).failure
    assert (failure.kind, bool(failure.safe_stop_ms)) == ("server", True)
    server.response = {"status": 400}
    failure = (await runner.run(f"{call}\nerror Provider returned error")).failure
    assert (failure.kind, bool(failure.safe_stop_ms)) == ("unknown", False)


@pytest.mark.suite("ci")
async def test_a_status_does_not_count_after_a_success(runner, isolate, blockbuster):
    statuses = [429, 200]

    async def handle(request):
        return web.Response(status=statuses.pop(0))

    async with RawTestServer(handle) as server:
        url = f"http://127.0.0.1:{server.port}/v1"
        await isolate(environment={"OPENAI_API_KEY": KEY, "OPENAI_BASE_URL": url})
        call = f"sh bash send {server.port} 'POST /v1/any'"
        assert (await runner.run(f"{call}\n{call}\nerror Oops")).failure.kind == "unknown"
    assert not statuses
