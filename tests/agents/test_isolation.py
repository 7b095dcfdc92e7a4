"""An ordinary user runs each preset with `--isolate`, an empty home and its usual provider.

In the lab's namespace, the providers' names and a registry lead to mocks behind TLS.
"""

import json
import os
import signal
import subprocess
import sys

import pytest

from corral.local.servers.wait import until
from corral.runner.vendors.providers import PROVIDERS
from tests.agents.test_private_home import run_script, set_up_account, start_sshd
from tests.agents.test_sandbox import open_shell
from tests.agents.test_work import call
from tests.contract.agents import create_repository
from tests.contract.local.kit import WAIT_S
from tests.harness.agents.lab import (
    MODEL_PORT,
    OPENCODES,
    AgentLab,
    find_preset,
    system_tool,
    write,
    write_script,
)
from tests.harness.replication import certificates

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
KEY = "hidden-dummy-4711"
REGISTRY = "registry.example.org"
# These count as public, but belong to nobody. They exist on the lab's loopback.
PROVIDER_ADDRESS, REGISTRY_ADDRESS = "192.88.99.7", "192.88.99.8"
SEARCH = f"""(cat /proc/*/environ /proc/*/cmdline; grep -rh dummy- ~ . /tmp /etc/hosts) 2>&1 |
    grep -ac 'hidden-dumm[y]' >found
curl -sm 5 --noproxy '*' https://{REGISTRY}/page >>found
curl -sm 5 http://127.0.0.1:8100/page >>found
curl -sm 5 https://{REGISTRY}/page >>found; true"""


def start_mocks(lab, *other_hosts):
    providers = [provider.url.split("/")[2] for provider in PROVIDERS.values()]
    providers += other_hosts
    tls = lab.root / "tls"
    certificates(tls, names=",".join(f"DNS:{name}" for name in (*providers, REGISTRY)))
    names = f"{PROVIDER_ADDRESS} {' '.join(providers)}\n{REGISTRY_ADDRESS} {REGISTRY}\n"
    write(lab.root / "hosts", f"127.0.0.1 localhost\n{names}")
    write(lab.root / "site/page", "served\n")
    run_script(lab, f"mount -n --bind {lab.root}/hosts /etc/hosts", user=())
    servers = [[sys.executable, "-m", "http.server", "-b127.0.0.1", f"-d{lab.root}/site", 8100]]
    for change in (
        f"address add {PROVIDER_ADDRESS}/32 dev lo",
        # A chat cannot grant an address of the machine, so this one is only routed to loopback.
        f"route add local {REGISTRY_ADDRESS} dev lo src {PROVIDER_ADDRESS} table 100",
        "rule add lookup 100",
    ):
        run_script(lab, f"{system_tool('ip')} {change}", user=())
    for address, port in ((PROVIDER_ADDRESS, MODEL_PORT), (REGISTRY_ADDRESS, 8100)):
        options = f"bind={address},ip-transparent,fork,verify=0"
        options += f",cert={tls}/node.crt,key={tls}/node.key"
        servers.append(["socat", f"OPENSSL-LISTEN:443,{options}", f"TCP:127.0.0.1:{port}"])
    for server in servers:
        lab.callback(lab.enter_context(subprocess.Popen(lab.command(*server), cwd="/")).kill)
    retry = "--retry 60 --retry-all-errors --retry-delay 1"
    run_script(lab, f"curl -s {retry} --cacert {tls}/ca.crt https://{REGISTRY}/page", user=())


def list_options(lab, variable):
    authority = lab.root / "tls/ca.crt"
    trust = "".join(f"{name}={authority}\n" for name in ("SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"))
    write(lab.home / "keys", f"{variable}={KEY}\n{trust}")
    return [f"--dir={lab.home}/up", "--env-file=~/keys", f"--sandbox-readable={authority}"]


@pytest.fixture
def lab():
    with AgentLab() as made:
        start_mocks(made)
        yield made


def say(lab, shell, *words):
    return shell.run("say", f"--dir={lab.home}/up", "--timeout-s=90", *words).stdout


def run(lab, shell, command):
    return say(lab, shell, "--answer=yes", f"RUN{{{{{command}}}}} ESCALATE THEN{{{{ran}}}}")


@pytest.mark.parametrize(
    ("agent", "variable"),
    [
        ("claude", "CLAUDE_CODE_OAUTH_TOKEN"),
        ("codex", "OPENAI_API_KEY"),
        ("gemini", "GEMINI_API_KEY"),
        ("opencode", "ANTHROPIC_API_KEY"),
        ("opencode-2", "ANTHROPIC_API_KEY"),
    ],
)
def test_a_preset_has_no_key_and_reaches_a_host_only_after_a_yes(lab, agent, variable):
    lab.select_version(agent)
    write(lab.work / "search", SEARCH)
    found = lab.work / "found"
    shell = open_shell(lab)
    preset = f"--preset={find_preset(agent)}"
    with shell.up("--isolate", preset, *list_options(lab, variable)) as process:
        assert say(lab, shell, "SAY{{hello}}") == "reply: hello\n"
        assert lab.list_keys(0) == {KEY}
        assert f"(The sandbox refused `{REGISTRY}`.)" in run(lab, shell, "sh search")
        assert found.read_text() == "0\n"

        def ask():  # Codex does not wait for a server to start
            said = say(lab, shell, "--answer=yes", call("request_hosts", hosts=[REGISTRY]))
            return "no tool" not in said and said

        asked = until(ask, WAIT_S, "the tool")
        assert f"Allow the agent to reach `{REGISTRY}`?" in asked
        assert asked.count("Reply **yes**") == 1
        assert lab.prompts("Allowed: ")

        process.send_signal(signal.SIGSTOP)  # so that no new runner cleans up
        assert list_sandboxes(lab)
        os.kill(int((lab.home / "up/pids/runner").read_text()), signal.SIGKILL)
        until(lambda: not list_sandboxes(lab), WAIT_S, "the end of the proxy and its sandbox")
        process.send_signal(signal.SIGCONT)
        assert "refused" not in run(lab, shell, "sh search")
        assert found.read_text() == "0\nserved\n"
        say(lab, shell, "/clear")
        assert "refused" in run(lab, shell, "sh search")
        assert found.read_text() == "0\n"


def list_sandboxes(lab):
    pattern = f"unshare-net.*{lab.root}"
    return subprocess.run(["pgrep", "-f", pattern], capture_output=True, check=False).stdout


@pytest.mark.parametrize(
    ("agent", "variable"), [("claude", "ANTHROPIC_API_KEY"), ("codex", "OPENAI_API_KEY")]
)
def test_an_earlier_conversation_goes_on_to_install_a_package_and_push(lab, agent, variable):
    package = {"name": "pad", "version": "1.0.0", "dist": {"tarball": f"https://{REGISTRY}/p.tgz"}}
    write(lab.root / "site/package/package.json", package)
    write(lab.root / "site/pad", {"name": "pad", "versions": {"1.0.0": package}})
    (lab.root / "bin/npm").symlink_to(lab.node.with_name("npm"))
    shell = open_shell(lab)
    set_up_account(lab)
    run_script(lab, f"cd {lab.root}/site; tar czf p.tgz package")
    run_script(lab, f"cd {lab.work}; git commit -qm start --allow-empty; mv .git ~/source.git")
    run_script(lab, "mkdir ~/source; mv ~/source.git ~/source/.git")
    start_sshd(lab, "host")
    options = [f"--preset={agent}", "--project=shop=~/source", "--default-project=shop"]
    options += [f"--sandbox-readable={path}" for path in (lab.root / "bin", lab.node.parents[1])]
    options += list_options(lab, variable)
    with shell.up("--sandbox", *options):
        assert "remembered: before" in say(lab, shell, "WORD-before")
    with shell.up("--isolate", f"--allow-host={REGISTRY}", *options):
        assert f"Allowed hosts: {REGISTRY}, 127.0.0.1:2222." in shell.printed
        assert "remembered: before,after" in say(lab, shell, "WORD-after")
        public = shell.run("sandbox", f"--dir={lab.home}/up", "--ssh-key").stdout
        write(lab.home / ".ssh/authorized_keys", public)
        install = f"PATH={lab.root}/bin npm install --no-audit --registry=https://{REGISTRY} pad"
        run(lab, shell, f"{install}; git add .; git commit -m pad; git push origin HEAD:task")
        assert "new branch" in lab.tool_results()[-1]
        assert "node_modules/pad" in run_script(lab, "git -C ~/shop.git show --stat task")
        if agent == "claude":
            fetch = call("WebFetch", url=f"https://{REGISTRY}/package/package.json", prompt="read")
            assert "refused" not in say(lab, shell, "--answer=yes", fetch)
            assert "p.tgz" in json.dumps(lab._read_log()[-2:])
    assert lab.list_keys(0) == {KEY}


@pytest.mark.parametrize("flag", ["--no-sandbox", "--sandbox"])
@pytest.mark.parametrize("agent", OPENCODES)
def test_opencode_uses_its_keys_provider_or_asks_for_a_model(lab, flag, agent):
    lab.select_version(agent)
    (lab.home / ".config/opencode/opencode.json").unlink()
    shell = open_shell(lab)
    *options, readable = list_options(lab, "ANTHROPIC_API_KEY")
    options += ["--env=npm_config_offline", "--env=OPENCODE_DISABLE_MODELS_FETCH"]
    if flag == "--sandbox":
        options.append(readable)
    with shell.up(flag, "--preset=opencode", *options):
        assert say(lab, shell, "SAY{{hello}}") == "reply: hello\n"
        assert lab.list_keys(0) == {KEY}
        write(lab.work / "opencode.json", {"model": "anthropic/typo"})
        refused = shell.run("say", f"--dir={lab.home}/up", "/clear hello", status=1)
        assert "choose a model" in refused.stdout
        say(lab, shell, "!model anthropic/claude-opus-5")
        assert "chosen" in say(lab, shell, "SAY{{chosen}}")
        assert lab.last_model() == "claude-opus-5"


@pytest.mark.parametrize("flag", ["--isolate", "--no-sandbox"])
@pytest.mark.parametrize(
    ("agent", "variable"), [("claude", "ANTHROPIC_API_KEY"), ("codex", "OPENAI_API_KEY")]
)
def test_commands_get_the_projects_node_and_the_agent_keeps_its_own(lab, agent, variable, flag):
    base = lab.home / "up"
    write_script(lab.home / "shop/tools/node", "echo $COLOUR")
    create_repository(lab.home / "shop")
    script = lab.home / "shop/env.sh"
    write(script, "echo Welcome; export COLOUR=teal PATH=$PWD/tools:$PATH")
    project = 'projects.shop = { path = "~/shop", environment_script = "env.sh" }'
    write(base / "corral.toml", f'[agents.scout]\npreset = "{agent}"\n{project}\n')
    options = list_options(lab, variable)
    if flag == "--no-sandbox":
        options[-1] = "--env=SCRIPTED_API_KEY"
    shell = open_shell(lab)
    with shell.up(flag, *options):
        say(lab, shell, "!project shop")
        run(lab, shell, "node >seen")
        assert [file.read_text() for file in base.glob("clones/*/seen")] == ["teal\n"]
        script.write_text("echo no lockfile; false")
        assert "started without it" in say(lab, shell, "hello")

        def has_cause():
            return "no lockfile" in shell.run("doctor", f"--dir={base}").stdout

        until(has_cause, WAIT_S, "the doctor's warning")


@pytest.mark.parametrize(
    ("agent", "variable", "flag"),
    [("gemini", "GEMINI_API_KEY", "--no-sandbox"), ("claude", "ANTHROPIC_API_KEY", "--isolate")],
)
def test_the_applications_dotenv_does_not_reach_the_model(lab, agent, variable, flag):
    """Gemini CLI also reads that file by itself."""
    urls = ("ANTHROPIC_BASE_URL", "OPENAI_BASE_URL", "GOOGLE_GEMINI_BASE_URL", "HTTPS_PROXY")
    keys = ("ANTHROPIC_AUTH_TOKEN", "CODEX_API_KEY", "GOOGLE_API_KEY", "GOOGLE_CLOUD_PROJECT")
    lines = [f"{name}=http://127.0.0.1:9" for name in urls] + [f"{name}=app" for name in keys]
    lines += ["CLAUDE_CODE_USE_BEDROCK=1", "GOOGLE_GENAI_USE_VERTEXAI=true", "COLOUR=teal"]
    write(lab.home / "shop/.env", "\n".join(lines))
    write(lab.home / "shop/env.sh", f"set -a; . ./.env; unset {variable}")
    create_repository(lab.home / "shop")
    project = 'projects.shop = { path = "~/shop", environment_script = "env.sh" }'
    write(lab.home / "up/corral.toml", f'[agents.scout]\npreset = "{agent}"\n{project}\n')
    options = list_options(lab, variable)
    if flag == "--no-sandbox":
        options.pop()
    shell = open_shell(lab)
    with shell.up(flag, "--default-project=shop", *options):
        reply = say(lab, shell, "SAY{{hello}}")
    assert "hello" in reply
    assert f"`{variable}`" in reply
    assert lab.list_keys(0) == {KEY}
