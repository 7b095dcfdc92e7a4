"""An ordinary user's sandboxed agent pushes to a real sshd, and Claude obeys that user's rules."""

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from corral.local.servers.wait import until
from tests.agents.test_sandbox import NOBODY, open_shell
from tests.agents.test_turns import call
from tests.contract.local.kit import WAIT_S
from tests.harness import conda
from tests.harness.agents.lab import ENVIRONMENT, AgentLab, write
from tests.lint.repository import ROOT

AS_USER = ("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups")
SET_UP = """cd; mkdir -m 700 .ssh
for key in .ssh/id_ed25519 host other; do ssh-keygen -q -t ed25519 -N '' -f $key; done
cp .ssh/id_ed25519.pub .ssh/authorized_keys
printf 'Host forge\nHostName 127.0.0.1\nPort 2222\n' >.ssh/config
echo "[127.0.0.1]:2222 $(cat host.pub)" >.ssh/known_hosts; ssh-keygen -H
git config --global user.name Me; git config --global user.email me@example.org
git init -q --bare shop.git; git -C ../shop remote add origin forge:shop.git"""


def run_script(lab, script, user=AS_USER):
    return subprocess.check_output(lab.command(*user, "sh", "-ec", script), cwd="/", text=True)


def set_up_account(lab):
    account = f"me:x:{NOBODY}:{NOBODY}::{lab.home}:/bin/sh\n"
    write(lab.root / "passwd", account + Path("/etc/passwd").read_text())
    as_on_debian_13 = f"""mount -n --bind {lab.root}/passwd /etc/passwd
        mount -n -t tmpfs -o mode=755 tmpfs /etc/ssh; cd /etc/ssh; mkdir ssh_config.d
        echo 'Include /etc/ssh/ssh_config.d/*.conf' >ssh_config
        echo 'HashKnownHosts yes' >linked; ln -s ../linked ssh_config.d/20.conf"""
    run_script(lab, as_on_debian_13, user=())
    run_script(lab, SET_UP)


def start_sshd(lab, key):
    sshd = conda.install("openssh", "10.5p1", "sshd")
    ready = lab.home / f"{key}.pid"
    options = ["-oListenAddress=127.0.0.1:2222", "-oStrictModes=no", f"-oPidFile={ready}"]
    command = lab.command(*AS_USER, sshd, "-De", "-f/dev/null", "-h", lab.home / key, *options)
    process = lab.enter_context(subprocess.Popen(command, cwd="/"))
    lab.callback(process.kill)
    until(ready.exists, WAIT_S, "sshd")
    return process


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_an_agent_pushes_once_its_key_is_registered_and_checks_the_host_key():
    with AgentLab() as lab:
        shell = open_shell(lab)
        set_up_account(lab)
        sshd = start_sshd(lab, "host")
        push = "git commit -qm one --allow-empty; git push origin HEAD:refs/heads/task 2>&1; true"
        with shell.up("--sandbox", "--", "sh"):
            unknown = shell.run("say", "ssh -p 2222 127.0.0.1 2>&1; true").stdout
            assert "Host key verification failed" in unknown
            public = shell.run("sandbox", "--ssh-key").stdout
            assert "Permission denied" in shell.run("say", push).stdout
            write(lab.home / ".ssh/authorized_keys", public)
            assert "new branch" in shell.run("say", push).stdout
            assert run_script(lab, "git -C ~/shop.git log -1 --format=%an task") == "Me\n"
            assert "No such file" in shell.run("say", f"ls {lab.home}/.ssh 2>&1; true").stdout
            sshd.terminate()
            sshd.wait()
            start_sshd(lab, "other")
            assert "Host key verification failed" in shell.run("say", push).stdout


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_the_manual_gives_each_repository_its_own_deploy_key():
    """As on GitHub, the server accepts each key, and then lets it use one repository."""
    page = (ROOT / "docs/how-to/sandbox.md").read_text()
    command = re.search(r"corral (sandbox -- sh -ec '.*?')\n```", page, re.DOTALL)[1]
    command = command.replace("github.com", "forge").replace("git@", "me@")

    def restrict(key, name):
        serve = 'exec git shell -c \\"$SSH_ORIGINAL_COMMAND\\"'
        return f'command="echo $SSH_ORIGINAL_COMMAND | grep -q {name}.git && {serve}" {key}'

    def push(folder):
        script = "git commit -qm one --allow-empty; git push origin HEAD:refs/heads/task"
        return shell.run("say", f"cd {folder}; {script} 2>&1; true").stdout

    with AgentLab() as lab:
        shell = open_shell(lab)
        set_up_account(lab)
        second = "git init -q blog; git -C blog remote add origin me@forge:me/blog.git"
        run_script(lab, f"git init -q --bare ~/me/blog.git; cd {lab.work}; {second}")
        start_sshd(lab, "host")
        with shell.up("--sandbox", "--", "sh"):
            keys = restrict(shell.run("sandbox", "--ssh-key").stdout, "shop")
            write(lab.home / ".ssh/authorized_keys", keys)
            assert "Could not read from remote" in push("blog")
            keys += restrict(shell.run(*shlex.split(command)).stdout, "blog")
            write(lab.home / ".ssh/authorized_keys", keys)
            shell.run("sandbox", "--ssh-key")
            assert "new branch" in push("blog")
            assert "new branch" in push(".")


def test_claude_obeys_the_users_rules_and_has_the_users_skills():
    with AgentLab() as lab:
        work = lab.work = lab.home / "shop"
        write(work / "private", "marker-private")
        write(
            lab.home / ".claude/skills/greet/SKILL.md",
            "---\ndescription: Greet\n---\nSAY{{from-the-skill}}",
        )
        shell = open_shell(lab)
        options = [
            "--preset=claude",
            "--sandbox-instructions",
            *(f"--env={n}" for n in ENVIRONMENT),
        ]
        read = call("Read", file_path=str(work / "private"))
        with shell.up("--sandbox", "--permissions=deny", *options):
            shell.run("say", read)
            assert "marker-private" in lab.tool_results()[-1]
            assert "from-the-skill" in shell.run("say", "/greet").stdout
            for rules in ({"deny": ["Read(~/shop/private)"]}, {"ask": ["Read(./private)"]}):
                write(lab.home / ".claude/settings.json", {"permissions": rules})
                shell.run("say", read)
            assert len(lab.tool_results("marker-private")) == 1
            assert "denied by your permission settings" in lab.tool_results()[1]
            assert "refused permission" in lab.tool_results()[2]


def test_codex_loads_the_users_instructions_and_read_only_skills():
    with AgentLab() as lab:
        base = lab.home / "up"
        own = base / "homes/scout/.codex"
        write(own / "config.toml", (lab.home / ".codex/config.toml").read_text())
        write(lab.home / ".codex/AGENTS.md", "marker-instructions")
        skill = "---\nname: greet\ndescription: marker-skill\n---\nGreet."
        write(lab.home / ".codex/skills/greet/SKILL.md", skill)
        shell = open_shell(lab)
        options = ["--preset=codex", "--sandbox-instructions", *(f"--env={n}" for n in ENVIRONMENT)]
        with shell.up(f"--dir={base}", "--sandbox", *options):
            assert "hello" in shell.run("say", f"--dir={base}", "SAY{{hello}}").stdout
        session = "".join(one.read_text() for one in own.glob("sessions/**/*.jsonl"))
        assert "marker-instructions" in session
        assert "greet/SKILL.md" in session  # its list of skills may have no descriptions
