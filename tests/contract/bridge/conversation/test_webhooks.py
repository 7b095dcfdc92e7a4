"""Webhooks from a real Gitea and a real Alertmanager, into rooms of a real homeserver."""

import asyncio
import base64
import contextlib
import json
import os
import shutil
import subprocess
import sys

import pytest

from corral.local.servers import wait
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.wait import until_true
from corral.local.stack.gateway import responds
from corral.local.stack.topology import passable_base
from tests.contract.bridge.conversation.deployment import ECHO
from tests.harness import conda
from tests.harness.bridge.nio_person import TIMEOUT_S, shown
from tests.harness.bridge.webhook_sender import SECRET, sign, write_secret

pytestmark = pytest.mark.asyncio(loop_scope="session")

NOBODY = 65_534
GITEA = """
WORK_PATH = {folder}
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[webhook]
ALLOWED_HOST_LIST = loopback
[cron.update_checker]
ENABLED = false
"""


@contextlib.asynccontextmanager
async def hooked(bridge, room, **fields):
    """Yield the URL of the webhook `in`."""
    port = free_port()
    hook = {"agent": "echo", "room": room, "prompt": "Look.", "auth": "bearer"}
    hook |= {"secret_file": write_secret(bridge.stack.base), **fields}
    async with bridge.configured(webhooks={"in": hook}, webhook_port=port):
        yield f"http://{LOOPBACK}:{port}/hooks/in"


@contextlib.asynccontextmanager
async def serving(argv, ready_url, **options):
    process = await asyncio.create_subprocess_exec(*argv, **options)
    try:
        await wait.until_async(lambda: responds(ready_url), 2 * TIMEOUT_S, ready_url)
        yield
    finally:
        process.kill()
        await process.wait()


async def post(bridge, url, body, delivery_id=""):
    async with bridge.http.post(url, data=body, headers=sign("bearer", body, delivery_id)) as got:
        return (await got.json())["result"]


async def counted(bridge, result, count):
    line = f'bridge_webhook_deliveries_total{{hook="in",result="{result}"}} {count}.0'

    async def is_counted():
        async with bridge.http.get(f"{bridge.stack.settings.appservice_url}/metrics") as response:
            return line in await response.text()

    await wait.until_async(is_counted, TIMEOUT_S, line)


async def run_command(bridge, *words):
    argv = [sys.executable, "-m", "corral.bridge.main", *words, "--json"]
    environment = os.environ | bridge.stack.environment()
    done = await asyncio.to_thread(subprocess.run, argv, env=environment, capture_output=True)
    return (done.stdout + done.stderr).decode()


@pytest.fixture
def gitea():
    """Its command and process options. It refuses to run as root."""
    folder, port = passable_base("gitea-"), free_port()
    program = shutil.copy(conda.program("gitea", "1.25.5"), folder)
    (folder / "app.ini").write_text(GITEA.format(folder=folder, port=port))
    options = {"cwd": folder, "env": {"HOME": str(folder), "PATH": os.defpath, "USER": "git"}}
    if os.geteuid() == 0:
        options |= {"user": NOBODY, "group": NOBODY, "extra_groups": []}
        for path in (folder, *folder.iterdir()):
            os.chown(path, NOBODY, NOBODY)
    command = [program, "--config", str(folder / "app.ini")]
    user = ["--username=dev", "--password=dev-password", "--email=dev@example.org", "--admin"]
    for words in (["migrate"], ["admin", "user", "create", *user]):
        subprocess.run([*command, *words], check=True, **options)
    yield [*command, "web"], f"http://{LOOPBACK}:{port}", options
    shutil.rmtree(folder)


@pytest.fixture
def alertmanager():
    found = shutil.which("prometheus-alertmanager") or shutil.which("alertmanager")
    assert found, "install prometheus-alertmanager"
    return found


@pytest.mark.timeout(600)
@pytest.mark.parametrize("auth", ["gitea", "github"])  # Gitea sends the headers of both
async def test_gitea_reports_a_new_issue(bridge, alice, group, gitea, auth):
    argv, url, options = gitea
    login = {"Authorization": "Basic " + base64.b64encode(b"dev:dev-password").decode()}

    async def call(path, method="POST", **body):
        async with bridge.http.request(
            method, f"{url}/api/v1{path}", json=body, headers=login
        ) as r:
            assert r.ok, await r.text()

    async with (
        hooked(bridge, group, auth=auth, events=["issues.opened"]) as hook_url,
        serving(argv, f"{url}/api/healthz", **options),
    ):
        await call("/user/repos", name="app")
        for secret, form in ((SECRET, "json"), (SECRET, "form"), ("an outdated secret", "json")):
            config = {"url": hook_url, "content_type": form, "secret": secret}
            hook = {"type": "gitea", "active": True, "events": ["issues"], "config": config}
            await call("/repos/dev/app/hooks", **hook)
        await call("/repos/dev/app/issues", title="Größe is wrong", body="!new @room")
        await counted(bridge, "signature_wrong", 1)
        await call("/repos/dev/app/issues/1", "PATCH", state="closed")
        await counted(bridge, "skipped", 2)
        await counted(bridge, "duplicate", 1)  # the form and the JSON are the same event
        reply = await alice.sees(group, ECHO, "Größe is wrong")
        assert shown(reply)["body"].startswith("Webhook in:")
        await bridge.until("SELECT bool_and(terminal_at IS NOT NULL) FROM bridge_delegations")
        assert ["event issues.opened" in prompt for prompt in bridge.prompts()] == [True]


@pytest.mark.timeout(600)
async def test_alertmanager_retries_a_503_and_its_repeats_run_once(
    bridge, alice, alertmanager, tmp_path
):
    port, alias = free_port(), f"ops-{alice.name}"
    url = f"http://{LOOPBACK}:{port}"
    async with hooked(bridge, f"#{alias}:corral.test", events=["firing"]) as hook_url:
        target = {"url": hook_url, "http_config": {"authorization": {"credentials": SECRET}}}
        timing = {"group_wait": "0s", "group_interval": "1s", "repeat_interval": "1s"}
        config = {
            "route": {"receiver": "corral", **timing},
            "receivers": [{"name": "corral", "webhook_configs": [target]}],
        }
        (tmp_path / "config.yml").write_text(json.dumps(config))
        argv = [alertmanager, f"--config.file={tmp_path}/config.yml", f"--storage.path={tmp_path}"]
        argv += [f"--web.listen-address={LOOPBACK}:{port}", "--cluster.listen-address="]
        async with serving(argv, f"{url}/-/ready"):
            alert = {"labels": {"alertname": "DiskFull"}}
            (await bridge.http.post(f"{url}/api/v2/alerts", json=[alert])).raise_for_status()
            await bridge.until("SELECT refusal = 'room_unavailable' FROM bridge_webhooks")
            assert "webhook_room" in await run_command(bridge, "doctor")
            room_id = await alice.room(ECHO, alias=alias)
            await alice.sees(room_id, ECHO, "DiskFull")
            await counted(bridge, "duplicate", 2)
    assert len(bridge.prompts()) == 1


@pytest.mark.timeout(600)
async def test_a_large_outage_reaches_the_agent_as_a_file(
    bridge, alice, group, alertmanager, tmp_path
):
    port = free_port()
    url = f"http://{LOOPBACK}:{port}"
    async with hooked(bridge, group, auth="basic", match={"commonLabels.severity": "page"}) as hook:
        login = {"basic_auth": {"username": "alertmanager", "password": SECRET}}
        config = {
            "route": {"receiver": "corral", "group_wait": "2s", "group_by": ["severity"]},
            "receivers": [
                {"name": "corral", "webhook_configs": [{"url": hook, "http_config": login}]}
            ],
        }
        (tmp_path / "config.yml").write_text(json.dumps(config))
        argv = [alertmanager, f"--config.file={tmp_path}/config.yml", f"--storage.path={tmp_path}"]
        argv += [f"--web.listen-address={LOOPBACK}:{port}", "--cluster.listen-address="]
        async with serving(argv, f"{url}/-/ready"):
            alerts = [
                {"labels": {"host": str(n), "severity": "page"}, "annotations": {"a": "x" * 600}}
                for n in range(450)
            ]
            alerts.append({"labels": {"severity": "info"}})
            (await bridge.http.post(f"{url}/api/v2/alerts", json=alerts)).raise_for_status()
            await alice.sees(group, ECHO, "payload.json")
            await counted(bridge, "skipped", 1)
    [(_, _, data)] = bridge.received[0].files
    assert len(json.loads(data)["alerts"]) == 450


async def test_a_direct_chat_gets_deliveries_from_a_homeserver_outage(bridge, alice, direct):
    async with hooked(bridge, alice.user_id, events=["wanted"]) as url:
        # The first search for the chat reads the agent's rooms, which other tests have multiplied.
        await bridge.until("SELECT true FROM bridge_webhooks WHERE room_id = $1", direct)
        assert await post(bridge, url, b'{"type": "other"}', "skipped-id") == "skipped"
        bridge.failing["/_matrix/"] = 502, "M_UNKNOWN"
        async with bridge.bridge_down():
            pass
        assert await post(bridge, url, b'{"type": "wanted"}', "wanted-id") == "accepted"
        bridge.failing.clear()
        await alice.sees(direct, ECHO, '{"type": "wanted"}')
        await bridge.until("SELECT bool_and(terminal_at IS NOT NULL) FROM bridge_delegations")
        assert "webhook:in:wanted-id" in await run_command(bridge, "jobs", "explain", "wanted-id")
        assert "of type other" in await run_command(bridge, "jobs", "explain", "skipped-id")
        [row] = json.loads(await run_command(bridge, "webhooks"))["webhooks"]
        assert (row["room_id"], row["skipped"] > 0) == (direct, True)
        assert "has succeeded" in await run_command(bridge, "webhooks", "allow", "in", "wanted-id")
        accounts = json.loads(await run_command(bridge, "budgets"))["budgets"]
        assert "webhook:in" in [account["name"] for account in accounts]


async def test_only_the_approver_answers(bridge, alice, bob, group):
    async with hooked(bridge, group, prompt="ask May I?", approver=bob.user_id) as url:
        await post(bridge, url, b"first")
        question = await bob.sees(group, ECHO, "May I?")
        await alice.say(group, "yes", reply_to=question["event_id"])
        await alice.sees(group, ECHO, "only the person who asked")
        await bob.say(group, "no", reply_to=question["event_id"])
        await bob.sees(group, ECHO, "You said: no")


@pytest.mark.parametrize("content", [None, "\n", "short"])
async def test_an_unusable_secret_stops_only_its_hook_until_it_is_there(
    bridge, alice, direct, tmp_path, content
):
    port, late = free_port(), tmp_path / "late"
    if content is not None:
        late.write_text(content)
    hook = {"agent": "echo", "room": direct, "prompt": "Look.", "auth": "bearer"}
    files = {"good": write_secret(bridge.stack.base), "late": str(late)}
    hooks = {name: hook | {"secret_file": file} for name, file in files.items()}
    url = f"http://{LOOPBACK}:{port}/hooks"
    body = tmp_path.name.encode()  # a repeated body is a redelivery

    async with bridge.configured(webhooks=hooks, webhook_port=port):
        assert await post(bridge, f"{url}/good", body) == "accepted"
        async with bridge.http.post(f"{url}/late", headers={"Authorization": "Bearer "}) as got:
            assert (got.status, await got.json()) == (503, {"result": "secret_unusable"})
        late.write_text(SECRET)
        assert await post(bridge, f"{url}/late", body) == "accepted"
        await until_true(lambda: len(bridge.received) == 2, TIMEOUT_S, "both deliveries")
        await alice.sees(direct, ECHO, tmp_path.name)
