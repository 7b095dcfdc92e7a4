"""Replay the transcripts in this folder through the commands' entry points, in this process.

Nothing is started: the servers, systemd and bubblewrap are stubs. A transcript has cases, and each
case runs in a new home, in `~/work`:

    ## The case's title
    $ write ~/file           a step; see `Shell` for those other than `corral`
    > its text               the step's input
    $ corral up -- cat
      up: a message          standard error, with the warnings last and sorted
      | text                 standard output
      exit 64                unless it is 0
      runs agent scout: …    what the servers would get, where it differs from the last start
      new FILE: …            each file that the command has made, changed or deleted

After an intended change, run `python -m tests.unit.local.recorded.transcripts` and read the diff.
"""

import difflib
import json
import os
import re
import shlex
import shutil
import socket
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import ExitStack, chdir, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

from click.testing import CliRunner

import corral
from corral.local import terminal, up
from corral.local.servers import config_files
from corral.local.stack import own_agent
from corral.local.starting import reachability, start
from corral.local.tools import visibility
from corral.main import cli
from corral.runner.sandbox.confinement import Sandbox

FOLDER = Path(__file__).parent
GIT = shutil.which("git")
PROGRAMS = ("cat", "rev", "bwrap", "claude-agent-acp", "codex-acp", "gemini", "opencode")
SYSTEMCTL = """#!/bin/sh
[ "$3" != show ] || printf 'ActiveState=inactive\\nSubState=dead\\nUnitFileState=enabled\\n'
"""
UNSHOWN_FILES = re.compile(
    r"/(lock|\.gitignore|\..*\.generated|\.git/.*|trusted/.*|.*\.(mounts|people/common)/.*)$"
)
STUB_FILES = ("bridge.json", "homeserver.json", "gateway.json", "credentials")
# The last of these names only the stubs, unless a case has installed `uv`.
UNSHOWN_MESSAGES = re.compile(r"usage: |service: (warning: Nix|starting)|.* tools on PATH: (?!uv)")
SERVICE_STATUS = re.compile(r"corral\.service: inactive.*?service restart\n", re.DOTALL)


@dataclass
class Case:
    title: str
    text: str

    def list_steps(self):
        """Return each command line with its input."""
        steps = re.findall(r"^\$ (.*)\n((?:>.*\n)*)", self.text, re.MULTILINE)
        return [(line, re.sub(r"(?m)^> ?", "", given)) for line, given in steps]


def read_cases(path):
    parts = re.split(r"^## (.*)\n", path.read_text(encoding="utf-8"), flags=re.MULTILINE)
    pairs = zip(parts[1::2], parts[2::2], strict=True)
    return [Case(title, text.rstrip("\n") + "\n") for title, text in pairs]


def replay(case, root):
    """Return the case's text as today's code produces it."""
    shell = Shell(root.resolve())
    lines = []
    with shell.isolate():
        for line, given in case.list_steps():
            lines.append(f"$ {line}")
            lines += [f"> {text}" for text in given.splitlines()]
            lines += [f"  {text}" for text in shell.run(line, given)]
    return "".join(f"{line.rstrip()}\n" for line in lines)


class Shell:
    """A user's home, and the steps that a transcript can take in it."""

    def __init__(self, home):
        self.home = home
        self.started = {}  # what the servers got, by part
        self.last_started = {}

    @contextmanager
    def isolate(self):
        (self.home / "work").mkdir()
        for name in PROGRAMS:
            self.do_program(self.home / "bin" / name)
        self.do_program(self.home / "bin/systemctl", given=SYSTEMCTL)
        self.do_program(self.home / "bin/git", given=f'#!/bin/sh\nexec "{GIT}" "$@"\n')
        variables = {
            "HOME": str(self.home),
            "PATH": str(self.home / "bin"),
            "XDG_STATE_HOME": str(self.home / "state"),
            "TZ": "UTC",
        }
        stubs = [
            (os, "sync", lambda: None),
            (os, "fsync", lambda _: None),
            (socket, "getaddrinfo", _refuse_network),
            (socket.socket, "connect", _refuse_network),
            (subprocess, "call", lambda *_, **__: 0),  # the command of `corral sandbox`
            (Sandbox, "probe", lambda *_: None),
            (visibility, "list_visible_sockets", lambda *_: []),
            (reachability, "warn_of_unreachable", _do_nothing),
            (start, "run_parts", _do_nothing),
            (start.Parts, "from_bridge", self._start_bridge),
            (up, "AgentStack", self._start_agents),
            (up, "RemoteSide", self._start_gateway),
            (up, "leave_only", lambda *_: None),
        ]
        with ExitStack() as stack:
            stack.enter_context(chdir(self.home / "work"))
            stack.enter_context(mock.patch.dict(os.environ, variables, clear=True))
            for owner, name, stub in stubs:
                stack.enter_context(mock.patch.object(owner, name, stub))
            yield

    def run(self, line, given):
        name, *words = shlex.split(line)
        words = [re.sub(r"^~(?=/|$)", str(self.home), word) for word in words]
        given = given.replace("$HOME", str(self.home))
        if name == "corral":
            return [self._normalise(text) for text in self._run_corral(words, given)]
        extra = {"given": given} if given else {}
        getattr(self, f"do_{name}")(*words, **extra)
        return []

    def do_write(self, path, given=""):
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).write_text(given.replace("<CR>", "\r"), encoding="utf-8")

    def do_append(self, path, given):
        self.do_write(path, Path(path).read_text(encoding="utf-8") + given)

    def do_replace(self, path, old, new):
        text = Path(path).read_text(encoding="utf-8")
        assert old in text
        self.do_write(path, text.replace(old, new))

    def do_program(self, path, given="#!/bin/sh\n"):
        self.do_write(path, given)
        Path(path).chmod(0o755)

    def do_repository(self, path, remote):
        commit = ["-c", "user.name=A", "-c", "user.email=a@a.test", "commit", "--allow-empty"]
        self.do_mkdir(path)
        for words in (["init"], ["remote", "add", "origin", remote], [*commit, "-m", "First"]):
            subprocess.run([GIT, "-C", path, *words], check=True, capture_output=True)

    def do_database(self, path):
        self.do_write(path)
        with closing(sqlite3.connect(path)) as database:
            database.execute("CREATE TABLE other (id)")

    def do_mkdir(self, path):
        Path(path).mkdir(parents=True)

    def do_rm(self, path):
        if Path(path).is_dir():
            shutil.rmtree(path)
        else:
            Path(path).unlink()

    def do_mv(self, path, target):
        Path(path).rename(target)

    def do_cd(self, path):
        os.chdir(path)

    def do_export(self, *pairs):
        for pair in pairs:
            name, _, value = pair.partition("=")
            os.environ[name] = value.replace("$HOME", str(self.home))

    def do_unset(self, name):
        del os.environ[name]

    def _run_corral(self, words, typed):
        """A command with input has a terminal."""
        before = self._read_files()
        self.started = {}
        with (
            mock.patch.dict(os.environ),
            mock.patch.object(terminal, "has_terminal", return_value=bool(typed)),
        ):
            result = CliRunner().invoke(cli, words, input=typed, catch_exceptions=False)
        yield from _order_messages(self._normalise(result.stderr))
        output, statuses = SERVICE_STATUS.subn("", result.stdout)
        yield from (f"| {line}" for line in output.splitlines() if line)
        if result.exit_code != statuses:  # the stub's service never runs, which is status 1
            yield f"exit {result.exit_code}"
        yield from self._describe_start()
        yield from self._describe_files(before, self._read_files())

    def _describe_start(self):
        if not self.started:
            return
        if self.started == self.last_started:
            yield "runs the same"
        for part in self.last_started | self.started:
            old = self.last_started.get(part, {})
            if part not in self.started:
                yield f"runs no {part}"
            elif self.started[part] != old:
                yield f"runs {part}: {_describe_changes(old, self.started[part])}"
        self.last_started = self.started

    def _read_files(self):
        texts = {}
        for folder, _, names in os.walk(self.home):
            for path in (Path(folder, name) for name in names):
                if path.name in STUB_FILES or UNSHOWN_FILES.search(str(path)):
                    continue
                text = path.read_bytes().decode(errors="replace").replace("\r", "<CR>")
                texts[path] = (text, config_files.is_generated(path))
        return texts

    def _describe_files(self, before, after):
        for path in sorted(before.keys() | after.keys()):
            if path not in after:
                yield f"deleted {path}"
            elif before.get(path) != after[path]:
                old, _ = before.get(path, ("", False))
                new, is_generated = after[path]
                verb = "changed" if path in before else "new"
                title = f"{verb} {path}" + (" (generated)" if is_generated else "")
                yield from _describe_file(title, path, old, new)

    def _normalise(self, text):
        text = text.replace(sys.executable, "PYTHON").replace(str(self.home), "~")
        text = text.replace(str(Path(corral.__file__).parent), "CORRAL")
        text = re.sub(r"~/state/corral/[0-9a-f]{10}", "~/state/corral/ID", text)
        text = re.sub(r'(settings=\[)("/[^"]*",?)*', r"\1", text)  # those above the home
        text = re.sub(r"until_s=[\d.]+", "until_s=TIME", text)
        # Python's versions word these differently.
        return re.sub(r"\(choose from .*", lambda found: found[0].replace("'", ""), text)

    def _record_agents(self, agents):
        for name, agent in agents.items():
            fields = json.loads(own_agent.format_agent(agent)) | {"source": dict(agent.source)}
            self.started[f"agent {name}"] = _flatten(_drop_defaults(fields))

    def _start_bridge(self, options):
        """The stubs leave the files by which a later start knows the kind of deployment."""
        self._record_agents(options.own_agents)
        self.started["bridge"] = _flatten(options.settings)
        self.started["servers"] = _flatten(
            {
                "default_agent": options.choose_default_agent(),
                "echo": options.agents is None,
                "gateway": options.gateway and (dict(options.gateway_settings) or True),
                "synapse": options.has_synapse and options.synapse_database,
                "homeserver": dict(options.synapse_settings),
            }
        )
        agents = {"echo": {}} if options.agents is None else {}
        agents |= options.settings.get("agents", {})
        self.do_write(options.directory / "bridge.json", json.dumps({"agents": agents}))
        if options.has_synapse:
            name = "psycopg2" if options.synapse_database == "postgres" else "sqlite3"
            text = json.dumps({"database": {"name": name}})
            self.do_write(options.directory / "synapse/homeserver.json", text)
        return mock.Mock()

    def _start_agents(self, options):
        self._record_agents(options.agents)
        self.started["servers"] = _flatten({"agent": options.agent, "redis": options.server})
        self.do_write(options.base / "credentials")
        return mock.Mock(agents=[options.agent])

    def _start_gateway(self, directory, agents, settings):
        self._record_agents(agents)
        self.started["servers"] = _flatten({"gateway": dict(settings) or True})
        self.do_write(directory / "gateway/gateway.json", "{}")
        return mock.Mock()


async def _do_nothing(*_):
    pass


def _refuse_network(*_, **__):
    raise AssertionError("a recorded command must not use the network")


def _order_messages(text):
    messages = re.findall(r"^.+\n?(?: .*\n?)*", text, re.MULTILINE)
    messages = [message for message in messages if not UNSHOWN_MESSAGES.match(message)]
    warnings = sorted(message for message in messages if message.startswith("up: warning: "))
    others = [message for message in messages if message not in warnings]
    return "".join([*others, *warnings]).splitlines()


def _describe_file(title, path, old, new):
    if path.name == "agent.json":
        fields = [_flatten(_drop_defaults(json.loads(text or "{}"))) for text in (old, new)]
        yield f"{title}: {_describe_changes(*fields)}"
    elif path.suffix == ".json":
        fields = [_flatten(json.loads(text or "{}")) for text in (old, new)]
        yield f"{title}: {_describe_changes(*fields)}"
    elif path.suffix == ".service":
        yield f"{title}: {re.search('corral.main (.*)', new.replace(chr(34), ''))[1]}"
    else:
        yield title
        changes = difflib.unified_diff(old.splitlines(), new.splitlines(), n=1, lineterm="")
        for line in list(changes)[2:]:
            if line[1:] and not line.startswith(("@@", "+# This deployment of")):
                yield f"  {line}"


def _drop_defaults(fields):
    """Leave out an agent's empty fields, so that a new one changes no transcript."""
    shown = {key: value for key, value in fields.items() if value and key != "ask_for_hosts"}
    if fields.get("ask_for_hosts") is False:
        shown["ask_for_hosts"] = False
    return shown


def _flatten(table, prefix=""):
    """Return each value as JSON, by its dotted key."""
    flat = {}
    for key, value in table.items():
        if isinstance(value, dict):
            flat |= _flatten(value, f"{prefix}{key}.")
        elif value not in (None, []):
            flat[prefix + key] = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    return flat


def _describe_changes(old, new):
    changed = [f"{key}={new[key]}" for key in sorted(new) if old.get(key) != new[key]]
    return " ".join([*changed, *(f"-{key}" for key in sorted(old) if key not in new)])


def record_all():
    for path in sorted(FOLDER.glob("*.txt")):
        texts = []
        for case in read_cases(path):
            with tempfile.TemporaryDirectory() as root:
                texts.append(f"## {case.title}\n{replay(case, Path(root))}")
        path.write_text("\n".join(texts), encoding="utf-8")


if __name__ == "__main__":
    record_all()
