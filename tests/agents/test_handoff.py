"""An ordinary user carries words between the real terminals and a direct chat, and back.

All of Corral, with its homeserver, is inside the agents' lab.
"""

import json
import os
import shlex
import signal
import subprocess
import sys
import uuid

import pytest

from corral.local.servers import synapse
from corral.local.servers.matrix_client import shown
from corral.local.servers.wait import until
from corral.local.stack.bridge import PERSON, SERVER_NAME, ghost_of
from tests.agents.test_sandbox import open_shell
from tests.contract.local.kit import WAIT_S
from tests.harness.agents.lab import ENVIRONMENT, AgentLab, home_files, write, write_script
from tests.harness.agents.window import Window
from tests.harness.bridge.homeserver import ready_to_start
from tests.unit.runner.turns.test_clones import COMMIT

SCOUT = ghost_of("scout")
NEVER_ASK = {"claude": "--permission-mode=acceptEdits", "codex": "--yolo"}
REQUEST = """
import json, sys, urllib.request as http
method, url, token, body = json.load(sys.stdin)
data = json.dumps(body).encode() if body else None
headers = {"Authorization": f"Bearer {token}"} if token else {}
print(http.urlopen(http.Request(url, data, headers, method=method)).read().decode())
"""


class Phone:
    def __init__(self, lab, base):
        facts = json.loads((base / "facts.json").read_text())
        self.lab, self.token, self.seen = lab, "", 0
        self.url = f"http://127.0.0.1:{facts['synapse_port']}/_matrix/client/v3"
        password = {"type": "m.login.password", "password": facts["password"]}
        login = self.call("POST", "login", user=PERSON, **password)
        self.user, self.token = login["user_id"], login["access_token"]
        self.room = self.call("POST", "createRoom", invite=[SCOUT])["room_id"]
        self.bodies, self.since = [], ""
        self.sees("Hi, I am")

    def call(self, method, path, **body):
        given = json.dumps([method, f"{self.url}/{path}", self.token, body]).encode()
        command = self.lab.command(sys.executable, "-ISc", REQUEST)
        return json.loads(subprocess.check_output(command, input=given, cwd="/"))

    def sees(self, text):
        def find():
            if found := next((body for body in self.bodies if text in body), None):
                return found
            synced = self.call("GET", f"sync?timeout=5000{self.since}")
            self.since = f"&since={synced['next_batch']}"
            room = synced.get("rooms", {}).get("join", {}).get(self.room, {})
            for event in room.get("timeline", {}).get("events", ()):
                if (event["sender"], event["type"]) == (SCOUT, "m.room.message"):
                    self.bodies.append(shown(event))
                    print(self.bodies[-1])  # noqa: T201  shown if the test fails
            return None

        return until(find, WAIT_S, repr(text))

    def say(self, text, expected):
        self.bodies.clear()
        path = f"rooms/{self.room}/send/m.room.message/{uuid.uuid4()}"
        self.call("PUT", path, msgtype="m.text", body=text)
        return self.sees(expected)

    def tell(self, word):
        """Return the words that the model knows."""
        return self.say(f"WORD-{word}", word).rpartition("remembered: ")[2]


def assert_asks_first(phone, lab):
    phone.say("RUN{{touch unasked}} ESCALATE THEN{{denied}}", "Run this?")
    phone.say("no", "denied")
    assert not (lab.work / "unasked").exists()


def open_conversation(shell, base, last_word):
    key = shell.run("resume", f"--dir={base}", "--list").stdout.split()[0]
    window = Window([*shell.program, "resume", f"--dir={base}", key], shell.folder, shell.env)
    window.shows(last_word)
    return window


def tell_terminal(window, base, known):
    """Say the last word, and wait until the reply is in the session's file."""
    window.enter(f"WORD-{known.rpartition(',')[2]}")
    window.shows(reply := f"remembered: {known}")
    patterns = ("projects/*/*.jsonl", "rollout-*.jsonl")
    files = [file for pattern in patterns for file in base.parent.rglob(pattern)]
    until(lambda: any(reply in file.read_text() for file in files), WAIT_S, "the stored reply")


@pytest.mark.variant("sandbox")
@pytest.mark.parametrize("sandbox", ["--isolate", "--sandbox", "--no-sandbox"])
@pytest.mark.parametrize("agent", ["claude", "codex"])
def test_words_travel_to_the_phone_and_back(agent, sandbox):
    ready_to_start()
    with AgentLab(share=[synapse.find_python().parents[1]]) as lab:
        base = lab.home / "up"
        for name, content in home_files(str(lab.work)).items():
            is_setup = name == ".claude.json"  # Corral answers all but the question of trust
            own = {"projects": content["projects"]} if is_setup else content
            write(base / "homes/scout" / name, own)
        shell = open_shell(lab)
        as_user = shell.program[: shell.program.index("env")]
        command = [*as_user, agent, NEVER_ASK[agent], "WORD-desk"]
        options = [sandbox, f"--preset={agent}", *(f"--env={name}" for name in ENVIRONMENT)]
        with (
            shell.up(f"--dir={base}", "--bridge", *options),
            Window(command, lab.work, shell.env) as desk,
        ):
            phone = Phone(lab, base)
            desk.shows("remembered: desk")
            assert phone.tell("earlier") == "earlier"
            (row,) = shell.run("handoff", f"--dir={base}", "--list").stdout.splitlines()
            offer = ("handoff", f"--dir={base}", row.split()[0], f"--to={phone.user}")
            shell.run(*offer)
            assert str(lab.work) in phone.sees("terminal offers")
            phone.say("!handoff accept", "now continues")
            assert phone.tell("phone") == "desk,phone"
            assert_asks_first(phone, lab)
            tell_terminal(desk, base, "desk,stayed")

            with open_conversation(shell, base, "desk,phone") as window:
                tell_terminal(window, base, "desk,phone,home")
                phone.say("WORD-waited", "open in a terminal")
                os.kill(window.find_pid(), signal.SIGKILL)
                phone.sees("remembered: desk,phone,home,waited")
            assert_asks_first(phone, lab)

            with open_conversation(shell, base, "home,waited") as window:
                phone.say("!takeback", "Taken back")
                tell_terminal(window, base, "desk,phone,home,waited,late")
                window.enter("/exit")
                window.shows("exited with 0")
            assert phone.tell("last") == "desk,phone,home,waited,last"

            shell.run(*offer)
            phone.say("!handoff accept", "now continues")
            assert phone.tell("again") == "desk,stayed,again"
            phone.say("!handoff back 2", "is back in")
            assert phone.tell("returned") == "earlier,returned"


def continue_by_habit(lab, shell, phone, program):
    """Open the chat's session with Claude itself, and write on both sides."""
    base = lab.home / "up"
    folder = lab.work / "src"

    def reopen(word):
        files = lab.home.glob(".claude/projects/*/*.jsonl")
        (file,) = (one for one in files if f"WORD-{word}" in one.read_text())
        window = Window([*program, "--resume", file.stem], folder, shell.env)
        window.shows(f",{word}")
        return window

    with Window([*program, "--continue"], folder, shell.env) as desk:
        desk.shows("desk,phone")
        assert phone.tell("train") == "desk,phone,train"
        for _ in range(2):  # this stops the adapter, so the terminal writes last
            phone.say("!handoff back", "is back in")
        tell_terminal(desk, base, "desk,phone,stale")
        reply = phone.say("WORD-kept", "remembered: desk,phone,train,kept")
        assert "lacks the terminal's" in reply
    with reopen("kept") as desk:
        tell_terminal(desk, base, "desk,phone,train,kept,habit")
        assert "those turns too" in phone.say("WORD-both", "kept,habit,both")
    with reopen("both") as desk:
        phone.tell("bus")
        tell_terminal(desk, base, "desk,phone,train,kept,habit,both,aside")
    with open_conversation(shell, base, "both,bus"):
        pass
    assert phone.tell("last").endswith("both,bus,last")


def assert_keeps_work_apart(first, second):
    for phone, name in ((first, "first"), (second, "second")):
        phone.say(
            f"RUN{{{{echo {name} words > {name}.txt}}}} ESCALATE THEN{{{{saved}}}}", "Run this?"
        )
        phone.say("yes", "saved")
    diff = second.say("!diff", "first.txt")
    assert "+second words" in diff
    assert "first words" not in diff
    assert "somebody's words" not in diff


@pytest.mark.variant("sandbox")
@pytest.mark.parametrize("sandbox", ["--sandbox", "--no-sandbox"])
@pytest.mark.parametrize("agent", ["claude", "codex"])
def test_a_day_that_starts_in_a_subfolder_loses_no_turn(agent, sandbox):
    ready_to_start()
    with AgentLab(share=[synapse.find_python().parents[1]]) as lab:
        base = lab.home / "up"
        (folder := lab.work / "src").mkdir()
        (folder / "new.txt").write_text("somebody's words")
        for name, content in home_files(str(lab.work)).items():
            write(base / "homes/scout" / name, content)
        shell = open_shell(lab)
        inside = len(lab.command())
        program = [*shell.program[: shell.program.index("env")], agent]
        handoff = shell.program[shell.program.index("env", inside) :]
        write_script(lab.root / "bin/offer-it", shlex.join([*handoff, "handoff", f"--dir={base}"]))
        options = [sandbox, f"--preset={agent}", *(f"--env={name}" for name in ENVIRONMENT)]
        is_sole_user = agent == "codex"
        if is_sole_user:
            config = lab.home / "corral.toml"
            write(config, f'[bridge]\nallowed_senders = ["@{PERSON}:{SERVER_NAME}"]\n')
            options += [f"--config={config}", "--save"]
        with shell.up(f"--dir={base}", "--bridge", *options):
            phone = Phone(lab, base)
            assert phone.tell("earlier") == "earlier"
            default_model = lab.last_model()
            unknown = ["--model=claude-opus-99"] if agent == "claude" else []
            with Window([*program, *unknown, "WORD-desk"], folder, shell.env) as desk:
                desk.shows("remembered: desk")
                desk.press("!")
                desk.enter("offer-it")
                desk.shows("Offered in")
                assert str(folder) in phone.sees("terminal offers")
                phone.say("accept", "now continues")
            reply = phone.say("WORD-phone", "remembered: desk,phone")
            assert ("default model" in reply) == bool(unknown)
            assert lab.last_model() == default_model
            assert str(folder) in lab.read_notes("WORD-phone")
            assert "last asked “WORD-earlier”" in phone.say("!handoff", "earlier conversation")
            (folder / "later.txt").write_text("later words")
            diff = phone.say("!diff", "later.txt")
            assert ("somebody's words" in diff) == is_sole_user
            assert "later words" not in diff
            assert_keeps_work_apart(phone, Phone(lab, base))
            if agent == "codex":
                refusal = "ERROR{{The encrypted content gAAA could not be verified.}}"
                refusal += " CODE{{invalid_encrypted_content}}"
                assert "!handoff back" in phone.say(f"HTTP400 {refusal}", "another account")
                phone.say("!handoff back", "is back in")
                assert phone.tell("returned") == "earlier,returned"
            if (agent, sandbox) == ("claude", "--no-sandbox"):  # only there can it be opened
                continue_by_habit(lab, shell, phone, program)


def test_the_terminal_refuses_a_worktree_and_names_the_room_and_who_answered():
    ready_to_start()
    with AgentLab(share=[synapse.find_python().parents[1]]) as lab:
        base = lab.home / "up"
        shell = open_shell(lab)
        as_user = shell.program[: shell.program.index("env")]

        def run(*command, folder=lab.work):
            options = {"cwd": folder, "env": shell.env, "input": "", "text": True}
            return subprocess.run(command, capture_output=True, check=False, **options)

        run(*as_user, "sh", "-c", f"{COMMIT}; claude -w fix -p WORD-fix; claude -p WORD-desk")
        options = ["--preset=claude", *(f"--env={name}" for name in ENVIRONMENT)]
        with shell.up(f"--dir={base}", "--bridge", "--no-sandbox", *options):
            handoff = ("handoff", f"--dir={base}")
            refused = run(*shell.program, *handoff, folder=lab.work / ".claude/worktrees/fix")
            assert "works in the git worktree" in refused.stderr
            assert "commit the work" in refused.stderr
            phone = Phone(lab, base)
            Phone(lab, base)  # a second direct chat
            phone.call("PUT", f"rooms/{phone.room}/state/m.room.name", name="Cart")
            assert_asks_first(phone, lab)
            events = phone.call("GET", f"rooms/{phone.room}/messages?dir=b&limit=30")["chunk"]
            (question,) = (one["event_id"] for one in events if "Run this?" in str(one["content"]))
            trace = shell.run("trace", question, f"--dir={base}").stdout
            assert f"{phone.user} answered question 1 ({question})" in trace
            assert "unasked" not in trace
            session_id = shell.run(*handoff, "--list").stdout.split()[0]
            assert f"“Cart” ({phone.room})" in shell.run(*handoff, session_id).stdout
            phone.say("accept", "now continues")
            assert phone.tell("phone") == "desk,phone"
