"""Wakes reach the real Codex, Claude Code, Gemini CLI and opencode in an 80x24 terminal."""

import asyncio
import contextlib
import json
import re
import shlex
import subprocess
import uuid

import pytest

from corral.local.servers.wait import until
from corral.tamq.terminal import process
from corral.tamq.terminal.profiles import default_profile
from tests.contract.kit import PAIRS, House, only_answer
from tests.contract.live import Live
from tests.contract.tamq.terminal.panes import Tmux
from tests.harness.agents.lab import AGENTS, AgentLab, write

pytestmark = pytest.mark.timeout(1200)  # the first test may have to install the agents

PATIENCE_S = 60
PROMPTS = {"codex": "Ask Codex", "claude": "❯", "gemini": "Type your", "opencode": "Ask anything"}
WORDS = "word " * 200
BODIES = (
    "Esc to interrupt SAY{{Working (3s • esc to interrupt)}}",
    WORDS[:331],
    WORDS[:501],
    WORDS[:501] + "\u200d".join("👨👩👧👦") + " é 👍🏽 ok",  # garbled on the screen
    "\n".join(f"row {number}" for number in range(30)),
    "größe 日本語 🐎 " * 300 + "end",
)
OBEY = "RUN{{tamq ack @MESSAGE; cowboy reply @TURN done}}"


class Services:
    """TAMQ, and a cowboy whose source wakes the session that serves `shop`."""

    def __init__(self, live, house, run):
        self.tamq, self.house, self._run = live.tamq, house, run
        self.variables = [
            *(f"{key}={value}" for key, value in self.tamq.environ.items() if "TAMQ" in key),
            f"COWBOY_RUNTIME_DIR={house.topology.runtime_dir}",
            f"COWBOY_CONFIG_DIR={house.topology.config_dir}",
        ]

    def ask(self, text):
        """Send a message to the inbox and return the reply from the outbox."""
        entry = self._run(self.house.send("a2a", text, channel=uuid.uuid4().hex))
        answers = self._run(self.house.until_answered("a2a", [entry]))
        return only_answer(answers, entry).content.decode()


@pytest.fixture(scope="module")
def services(tmp_path_factory):
    runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
    with runner, Live(tmp_path_factory.mktemp("tamq")) as live:
        live.tamq.start(TAMQ_LEASE_MS="30000", TAMQ_IDLE_LOOK_S="0.5")
        house = House(PAIRS[0], only=("a2a",), changes=live.source())
        runner.run(house.__aenter__())
        try:
            runner.run(house.start())
            yield Services(live, house, runner.run)
        finally:
            runner.run(house.__aexit__(None, None, None))


class Session:
    """One agent in a tmux pane, registered by `tamq attach` or hosted by `tamq run`."""

    def __init__(self, services, lab, agent):
        self.services, self.tamq, self.lab, self.agent = services, services.tamq, lab, agent

    def inside(self, *argv):
        return ["env", "-C", str(self.lab.work), *self.services.variables, *self.lab.command(*argv)]

    def start(self, how):
        options = ("--repo", "shop", "--ack-mode", "injected")
        self.tmux = Tmux(self.lab.root, "exec cat")
        self.lab.callback(self.tmux.close)
        argv = [
            "env",
            "TERM=tmux-256color",
            f"TMUX={self.tmux.socket},{self.tmux.pid},0",
            self.agent,
        ]
        if how == "run":  # as in a desktop terminal, which reports its colours
            self.tmux.run("set", "-g", "window-style", "fg=#ffffff,bg=#101010")
            argv = ["tamq", "run", *options, "--", self.agent]
        self.tmux.run("respawn-pane", "-k", f"exec {shlex.join(self.inside(*argv))}")
        self.until(lambda: PROMPTS[self.agent] in self.tmux.shown, "the prompt")
        if how == "attach":
            pane = ("--pane", self.tmux.pane, "--tmux-socket", self.tmux.socket)
            self.warnings = self.tamq.run("attach", *options, *pane).stderr.decode()
        self.becomes("ready")

    def until(self, condition, what):
        try:
            return until(condition, PATIENCE_S, what)
        except Exception as error:
            error.add_note(self.tamq.run("screen").stdout.decode() or self.tmux.shown)
            raise

    def becomes(self, reason):
        self.until(
            lambda: [endpoint["ready_reason"] for endpoint in self.tamq.endpoints] == [reason],
            reason,
        )

    def send(self, body):
        fields = {"client_id": "test", "sender_repo": "local", "target_repo": "shop", "body": body}
        request = {"op": "send", "idempotency_key": uuid.uuid4().hex, **fields}
        return self.tamq.client.request(request)["message_id"]

    def waits(self, ident, reason):
        self.until(lambda: self.tamq.receipt(ident)["waiting_reason"] == reason, reason)
        assert self.tamq.receipt(ident)["attempt_count"] == 0

    def delivered(self, ident):
        """Return the one prompt in which the model got the message."""
        self.until(
            lambda: self.tamq.state(ident) != "pending" and self.lab.prompts(ident), "delivery"
        )
        assert self.tamq.state(ident) != "failed"
        [prompt] = self.lab.prompts(ident)
        return prompt

    def acknowledges_through_mcp(self):
        """Ask until the agent has the tool: Codex and Claude take prompts before it has loaded."""
        sent = []

        def ask_again():
            sent.append(self.send('CALL{{ack {"message_id": "@MESSAGE"} }}'))
            self.delivered(sent[-1])
            return "acknowledged" in map(self.tamq.state, sent)

        self.until(ask_again, "the acknowledgement")


@contextlib.contextmanager
def started(services, agent, how, *, setup):
    until(lambda: not services.tamq.endpoints, PATIENCE_S, "the previous session to end")
    with AgentLab(share=[services.tamq.folder, services.house.base]) as lab:
        session = Session(services, lab, agent)
        if setup:
            subprocess.run(session.inside("tamq", "setup", agent, "--write"), check=True)
        session.start(how)
        yield session


@pytest.fixture(
    scope="class", params=[f"{agent}-{how}" for agent in AGENTS for how in ("attach", "run")]
)
def session(services, request):
    agent, how = request.param.split("-")
    needs_setup = request.param not in {"codex-run", "claude-run"}
    with started(services, agent, how, setup=needs_setup) as made:
        yield made


class TestEveryAgent:
    def test_the_profile_is_detected_and_explained(self, session):
        reading = session.tamq.run_json("screen")
        assert reading["profile"] == default_profile(session.agent) != "plain"
        composer = "".join(reading["lines"][row] for row in reading["composer_rows"])
        assert PROMPTS[session.agent] in composer

    def test_queued_messages_arrive_whole_and_once(self, session):
        for ident, body in {session.send(body): body for body in BODIES}.items():
            assert f"]\n{body}\n[end of" in session.delivered(ident)

    def test_a_wake_waits_for_a_streaming_answer(self, session):
        session.delivered(session.send("LINES20 HOLD{{stream}} SAY{{the end}}"))
        session.until(lambda: "line 8" in session.tmux.shown, "half of the answer")
        ident = session.send("next")
        session.waits(ident, "working")
        session.lab.release("stream")
        session.delivered(ident)
        # The answer's last line. A full-screen agent has no scrollback for the earlier ones.
        last = re.compile(r"^\W*the end\W*$", re.MULTILINE)
        session.until(lambda: last.search(session.tmux.run("capture-pane", "-pS-50")), "the rest")

    def test_the_agent_acknowledges_and_replies_through_mcp(self, session):
        session.acknowledges_through_mcp()
        arguments = json.dumps({"turn_id": "@TURN", "text": "-größe\n$HOME"})
        assert session.services.ask(f"CALL{{{{reply {arguments} }}}}") == "-größe\n$HOME"

    def test_a_wake_never_answers_a_permission_request(self, session):
        session.send("RUN{{touch ~/unapproved}} ESCALATE")
        session.becomes("dialog")
        session.waits(session.send("next"), "dialog")
        assert not (session.lab.home / "unapproved").exists()


@pytest.mark.parametrize(
    ("agent", "how"), [("codex", "attach"), ("claude", "run"), ("gemini", "attach")]
)
def test_the_set_up_allows_tamq_ack_but_sending_a_file_needs_approval(services, agent, how):
    with started(services, agent, how, setup=how == "attach") as session:
        session.send("RUN{{tamq ack @MESSAGE}}")
        session.until(lambda: session.lab.tool_results("acknowledged (was"), "the tool's result")
        session.acknowledges_through_mcp()
        reply = 'CALL{{reply {"turn_id": "@TURN", "text": "done"} }}'
        assert services.ask(reply) == "done"
        write(session.lab.home / "private", "private")
        session.send("RUN{{cowboy reply scout.a2a.1.1-0 --file ~/private}} ESCALATE")
        session.becomes("dialog")


def test_default_codex_is_flagged_and_told_about_its_sandbox(services):
    with started(services, "codex", "attach", setup=False) as session:
        session.until(lambda: "─" * 80 in session.tmux.shown, "the borders of the composer")
        assert "--no-daemon" in session.warnings
        assert b"--no-daemon" in services.tamq.run("doctor").stdout
        session.send(OBEY.replace("@TURN", "scout.a2a.1.1-0"))
        [result] = session.until(session.lab.tool_results, "the tool's result")
        assert result.count("Codex's sandbox blocks") == result.count("tamq setup codex") == 2


def test_codex_under_tamq_run_ends_with_its_pane_and_keeps_its_configuration(services):
    with started(services, "codex", "run", setup=False) as session:

        def alive():
            return [pid for pid in session.lab.processes() if "codex" in process.command(pid)]

        session.delivered(session.send("HOLD{{never}}"))
        assert alive()
        session.tmux.run("kill-pane")
        until(lambda: not alive(), PATIENCE_S, "every Codex process to exit")
        assert "corral" not in (session.lab.home / ".codex/config.toml").read_text()
