"""`corral up --sandbox`, with real bubblewrap. Each secret is a file that the test made."""

import json
import shutil
import signal
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from corral.local.servers.wait import until
from corral.local.stack.own_agent import Chat
from tests.contract.agents import create_repository, git, scripted
from tests.contract.local.kit import WAIT_S, Shell
from tests.contract.local.test_chat_agent import completion, model_api
from tests.harness.agents.lab import write, write_script
from tests.harness.bridge.homeserver import ready_to_start


@pytest.fixture
def shell(reachable):
    shell = Shell(reachable / "home/work")
    shell.folder.mkdir(parents=True)
    shell.env |= {"HOME": str(reachable / "home"), "XDG_STATE_HOME": str(shell.folder / "s")}
    return shell


def name_acp_agent(shell):
    state = shell.folder.with_name("state")
    state.mkdir()
    return ["--sandbox", f"--sandbox-writable={state}", "--acp", "--", *scripted(state)["command"]]


def list_processes(word):
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            found += [process] if word.encode() in (process / "cmdline").read_bytes() else []
        except OSError:
            continue
    return found


@pytest.mark.parametrize("flag", ["--sandbox", "--no-sandbox"])
def test_only_the_sandbox_denies_these(shell, flag):
    home, base = shell.folder.parent, shell.deployment()
    write(home / ".ssh/key", "private")
    write(shell.folder / "keys.env", "KEY=1\n")
    write(
        shell.folder / "corral.toml", '[agents.scout]\ncommand=["sh"]\n[agents.b]\ncommand=["rev"]'
    )
    with shell.up(flag, "--config=corral.toml", "--env-file=keys.env") as process:
        attempts = [
            f"cat {home}/.ssh/key",
            "grep KEY keys.env",
            "echo >>corral.toml",
            f"cat {base}/credentials/*",
            f"test -e {base}/state/scout/ledger.db",
            f"test -e {base}/state/b",
            f"test -S {base}/run/scout/control.sock",
            f"test -S {base}/run/scout/runner.sock",
            f"kill -0 {process.pid}",
        ]
        script = "".join(f"({one}) >/dev/null 2>&1 && printf y || printf n\n" for one in attempts)
        assert shell.say(script) == ("n" if flag == "--sandbox" else "y") * len(attempts)
        assert shell.say("touch made ~/made $CORRAL_CHANNEL_DIR/made && echo $KEY") == "1"
        shell.say("touch $CORRAL_CHANNEL_DIR.session; echo tried")
    assert (shell.folder / "made").exists()
    assert (home / "made").exists() == bool(shell.glob("*.session")) == (flag != "--sandbox")
    assert ("stay behind" in shell.printed) == (flag == "--sandbox")


def test_no_process_survives_the_runner(shell):
    mark = f"{shell.folder}/sleeper"
    with shell.up(*name_acp_agent(shell)) as process:
        shutil.copy("/bin/sleep", mark)
        shell.say(f"sh env -i setsid {mark} 600 >/dev/null 2>&1 & echo started")
        until(lambda: list_processes(mark), WAIT_S, "the command")
        process.send_signal(signal.SIGSTOP)  # so that no new runner cleans up
        try:
            shell.kill("runner")
            for word in (mark, f"--chdir\0{shell.folder}"):
                until(lambda word=word: not list_processes(word), WAIT_S, "its end")
        finally:
            process.send_signal(signal.SIGCONT)


def test_without_bubblewrap_the_agent_does_not_run_until_it_is_repaired(shell):
    stub = shell.folder.with_name("bin") / "bwrap"
    write_script(stub, "echo 'bwrap: setting up uid map: Permission denied' >&2; exit 1")
    shell.env["PATH"] = f"{stub.parent}:{shell.env['PATH']}"
    assert "AppArmor" in shell.run("up", "--sandbox", "--", "sh", status=78).stderr
    with shell.start("up", "--service", "--sandbox", "--", "sh") as service:
        try:
            until(lambda: shell.glob("usage.txt"), WAIT_S, "the service")
            assert "sandbox cannot start" in shell.run("say", "touch ran", status=1).stdout
            assert "AppArmor" in shell.run("doctor", status=1).stdout
            stub.unlink()
            assert shell.say("echo back") == "back"
        finally:
            service.terminate()
    assert not (shell.folder / "ran").exists()


def test_git_runs_nothing_of_the_agents_outside(shell):
    home, source = shell.folder.parent, shell.folder / "shop"
    write(home / "login.json", {"token": "private"})
    (source / ".claude").mkdir(parents=True)
    (source / ".claude/settings.local.json").symlink_to(home / "login.json")
    create_repository(source, notes="text")
    write(source / ".claude/settings.json", {"permissions": {"deny": ["Read(x)"]}})
    write(home / ".gitconfig", "[user]\nname = Ann\nemail = ann@example.org\n")
    options = [f"--project={name}={source}" for name in ("shop", "again")]
    options += ["--save", "redis"]
    with shell.up(*options, *name_acp_agent(shell)):
        (config,) = shell.glob("corral.toml")
    config.write_text(config.read_text().replace("sandbox =", "checkouts_max = 1\nsandbox ="))
    hook = f"touch {home}/state/ran {home}/escaped; cat"
    with shell.up():
        shell.say(
            "!project shop "
            f"sh git config filter.x.clean '{hook}'; echo '* filter=x' >.git/info/attributes; "
            "echo work >new; touch -d tomorrow notes.md; echo set"
        )
        assert shell.say("sh git config user.email") == "ann@example.org"
        rules = shell.run("say", "sh cat .claude/settings.local.json").stdout
        assert ("Read(x)" in rules, "private" in rules) == (True, False)
        shell.run("say", "!project again hello", status=1)
        assert "Read-only" in shell.run("say", "!project default sh touch shop/new 2>&1").stdout
    assert (home / "state/ran").exists()
    assert not (home / "escaped").exists()
    (clone,) = shell.glob("clones/*/.git")
    git(clone.parent, "status")
    assert (home / "escaped").exists()


def test_the_rehearsal_warns_only_while_the_running_agent_lacks_a_setting(shell):
    create_repository(shell.folder / "shop", notes="text")

    def rehearse():
        with shell.start("sandbox", "--project=shop", "--", "true") as process:
            return process.communicate(timeout=WAIT_S)[0]

    with shell.up("--project=shop=shop", "--save", "--isolate", *name_acp_agent(shell)):
        report = rehearse()
        assert "passed  true" in report
        assert "the running agent" not in report
        (config,) = shell.glob("corral.toml")
        host = 'allowed_hosts = ["docs.test"]\nisolate ='
        config.write_text(config.read_text().replace("isolate =", host))
        assert "It differs in the allowed host docs.test.\n        To restart it" in rehearse()
    assert "the running agent" not in rehearse()


def test_the_chat_agent_reaches_its_model_and_keeps_its_history(shell):
    with (
        model_api(lambda _: completion("Hello.")) as (url, requests),
        shell.up("--sandbox", f"--model-url={url}", "--model=m"),
    ):
        assert [shell.say("one"), shell.say("two")] == ["Hello."] * 2
    assert requests[-1] == ["one", "Hello.", "two"]


def test_the_chat_agent_finds_its_library_for_encodings(shell):
    text = "Добрый день, встреча переносится на четверг."
    (folder := shell.folder / "files").mkdir()
    (folder / "a.txt").write_text(text, "cp1251")
    with model_api(lambda _: completion("Hello.")) as (url, requests):
        agent = ["env", f"CORRAL_ATTACHMENTS_DIR={folder}", *Chat(url, "m").build_command()]
        with shell.up("--sandbox", "--", *agent):
            assert "Windows-1251" in shell.run("say", "Hi").stdout
    assert text in requests[-1][-1]


def test_approvals_files_schedules_and_posts_work_in_a_chat(shell):
    ready_to_start()
    write(shell.folder / "keys.env", "NAME=1\n")
    with shell.up("--bridge", "--env-file=keys.env", *name_acp_agent(shell)):
        assert shell.say("--answer=yes", "run deploy") == "ran deploy"
        assert "Requested" in shell.run("say", "remind every day at 08:00").stdout
        shell.say("write report.txt done")
        said = shell.run("say", "[a](report.txt) [b](keys.env)").stdout
        assert "attachment: report.txt" in said
        assert "outside the agent's workspace" in said
        shell.kill("daemon")
        assert "posted" in shell.run("say", "sh cowboy post news 2>&1").stdout
        port = json.loads(shell.glob("facts.json")[0].read_text())["synapse_port"]
        with closing(HTTPConnection("127.0.0.1", port)) as synapse:
            synapse.request("POST", "/_matrix/client/v3/register", "{}")
            assert b"Registration has been disabled" in synapse.getresponse().read()
