"""On the README's host with `isolate`, real Codex opens a pull request on a real Gitea."""

import json
import shlex
from datetime import timedelta

import pytest

from corral.local.servers import wait
from tests.contract.bridge.ledger.test_automatic_retries import DUE, WAITING
from tests.harness import conda
from tests.harness.forge import gitea
from tests.vm.image import HERE
from tests.vm.test_readme_host import AGENTS, DOMAIN, start_host
from tests.vm.test_upgrade import WAIT_S

pytestmark = pytest.mark.timeout(1800)
HOME = "/var/lib/cowboy-agents/smith"
SERVER = f"http://{gitea.OWNER}:{gitea.PASSWORD}@127.0.0.1:3000"
SHOP = f"{gitea.OWNER}/shop"
CHANGE = '{ services.cowboy.agents.smith.runner.environment.SYSTEM = "switched"; }'
PUBLISH = "git add steps && git commit -qm night && git push && cowboy pr open --title Night"
STEPS = (
    "HOLD{{limit}} RUN{{echo write >>steps}}",
    "RUN{{echo fix >>steps}}",
    "HOLD{{switch}} RUN{{echo $SYSTEM >>steps}}",
    "RUN{{" + PUBLISH + "}} ESCALATE THEN{{It is open.}} REVIEW{{allow}} RESUME",
)


def call_gitea(guest, path, body=None):
    data = f"--json {shlex.quote(json.dumps(body))}" if body else ""
    return guest.run(f"curl -fsS {data} {SERVER}/api/v1{path}")


def start_gitea(guest):
    folder = f"{AGENTS}/gitea"
    guest.machine.copy_folder(conda.program("gitea", gitea.VERSION).parent, folder)
    settings = shlex.quote(gitea.SETTINGS.format(port=3000))
    program = f"{folder}/gitea -w /var/gitea -c /var/gitea/app.ini"
    user = f"--username {gitea.OWNER} --password {gitea.PASSWORD} --email owner@example.org"
    guest.run(f"mkdir -m 700 /var/gitea; echo {settings} >/var/gitea/app.ini")
    guest.run(f"{program} migrate && {program} admin user create --admin {user}")
    guest.run(f"systemd-run --unit=gitea --uid=root --setenv=PATH=$PATH {program} web")
    guest.machine.wait_for_open_port(3000, timeout=timedelta(seconds=WAIT_S))


def create_project(guest):
    call_gitea(guest, "/user/repos", {"name": "shop", "private": True, "auto_init": True})
    guest.run(f"umask 022; git clone -q {SERVER}/{SHOP}.git /srv/shop")
    guest.run(f"git -C /srv/shop remote set-url origin http://127.0.0.1:3000/{SHOP}.git")
    token = call_gitea(guest, f"/users/{gitea.OWNER}/tokens", {"name": "a", "scopes": gitea.SCOPES})
    guest.run(f"echo {json.loads(token)['sha1']} >/var/lib/secrets/gitea")
    guest.run("systemctl restart cowboy-runner-smith")


@pytest.fixture(scope="module")
def guest(tmp_path_factory, session_seed):
    folder = tmp_path_factory.mktemp("night")
    with start_host(folder, session_seed, HERE / "readme-isolated.nix", change=CHANGE) as guest:
        start_gitea(guest)
        create_project(guest)
        yield guest


def test_the_key_proxy_removes_an_agents_own_key(guest):
    proxy = "--unix-socket /run/corral-api-smith_openai/socket http://localhost/v1/responses"
    body = json.dumps({"model": "m", "input": [{"role": "user", "content": "hello"}]})
    guest.run(f"curl -fsS -H 'x-api-key: own' -H 'Authorization: own' --json '{body}' {proxy}")
    assert json.loads(guest.run("tail -1 /run/requests.jsonl"))["keys"] == ["Bearer the-real-key"]


def test_one_message_becomes_a_pull_request_through_a_rate_limit_and_a_switch(guest):
    guest.use_phone(f"--no-wait smith {' NEXT '.join(STEPS)}")
    guest.machine.wait_for_file("/run/limit.held", timeout=timedelta(seconds=WAIT_S))
    guest.run("echo 429 >/run/outage; touch /run/limit")
    wait.until(lambda: int(guest.query(WAITING)), WAIT_S, "the waiting retry")
    guest.run("rm /run/outage")
    guest.query(DUE)

    between_calls = f"ls /run/switch.held && find {HOME} -name '*.settled.txt' | grep ."
    guest.machine.wait_until_succeeds(between_calls, timeout=timedelta(seconds=WAIT_S))
    guest.switch("specialisation/changed")
    guest.run(f"echo 127.0.0.1 {DOMAIN} >>/etc/hosts")
    guest.run("touch /run/switch")

    def has_resumed():
        guest.query(f"{DUE} AND retry_at > now()")
        return "switched" in guest.run(f"find {HOME} -name steps -exec cat {{}} + || true")

    wait.until(has_resumed, WAIT_S, "the retry after the switch")

    posts = "\n".join(guest.use_phone("--read smith It is open."))
    for text in ("I will keep trying", "It is open.", f"/{SHOP}/pulls/1"):
        assert posts.count(text) == 1, posts
    (pull,) = json.loads(call_gitea(guest, f"/repos/{SHOP}/pulls"))
    steps = call_gitea(guest, f"/repos/{SHOP}/raw/steps?ref={pull['head']['sha']}")
    assert steps.split() == ["write", "fix", "switched"]
    guest.run(f"! grep -qrFf /var/lib/secrets/gitea {HOME} /run/requests.jsonl")


def test_a_restore_brings_back_an_isolated_conversation(guest):
    say = "corral say --agent smith"
    guest.run(f"{say} WORD-saved")
    list_files = f"find {HOME} -name 'rollout-*' -o -name HEAD | sort | xargs stat -c '%U %a %n'"
    files = guest.run(list_files)
    guest.run("systemctl start corral-backup")
    guest.run("systemctl stop cowboy-rotate.path a2a-bridge a2a-gateway redis-cowboy")
    guest.run("systemctl stop cowboy-scout cowboy-smith 'cowboy-runner-*'")
    guest.run("rm -r /var/lib/cowboy-agents")

    restore = "corral restore --replace --keep-synapse --json /var/backup/corral/* 2>/dev/null"
    *commands, _ = json.loads(guest.run(restore))["next"]
    assert guest.run(list_files) == files
    guest.run(" && ".join(commands))
    assert "saved" in guest.run(f"{say} WORD-later")
