"""A cap of $1 stops each real agent within five responses of $0.30, also through a kill."""

import json
import os
import re
import subprocess

import pytest

from corral.local.servers.wait import until
from tests.agents.test_isolation import lab, list_options
from tests.agents.test_overnight import kill_everything
from tests.agents.test_sandbox import open_shell
from tests.agents.test_work import in_subagent
from tests.contract.agents import lines
from tests.contract.local.kit import WAIT_S
from tests.harness.agents.lab import write

__all__ = ["lab"]
pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
PRICE = 0.30
RESPONSES_MAX = 5
CUT_OFF_MAX = 0.25  # the estimated input of a call that a kill or stop has cut off
STOPPED = r"used up its cap of \$1\.00.*It has cost \$(\d+\.\d\d)"
# The key's variable, and a model with the output tokens that cost `PRICE` at its list price.
AGENTS = {
    "claude": ("ANTHROPIC_API_KEY", ["claude-sonnet-4-5", 20_000]),
    "codex": ("OPENAI_API_KEY", ["gpt-5", 30_000]),
    "gemini": ("GEMINI_API_KEY", ["gemini-3.1-pro-preview", 25_000]),
    "opencode": ("ANTHROPIC_API_KEY", ["claude-sonnet-4-5", 20_000]),
}


class Deployment:
    def __init__(self, lab, agent, *options):
        variable, usage = AGENTS[agent]
        write(lab.root / "model/usage", json.dumps(usage))
        self.lab = lab
        self.base = lab.home / "up"
        self.options = ["--isolate", f"--preset={agent}", *list_options(lab, variable)]
        self.options += ["--permissions=allow", "--auto-continue", *options]
        self.shell = open_shell(lab)

    def up(self):
        return self.shell.up(*self.options)

    def start_saying(self, text):
        words = ["say", f"--dir={self.base}", "--timeout-s=150", text]
        return self.shell.start(*words, stderr=subprocess.STDOUT)

    def say(self, text):
        with self.start_saying(text) as process:
            return process.communicate(timeout=WAIT_S)[0]

    def count_paid(self):
        return len(lines(self.lab.root / "model/paid"))

    def wait_for_end(self, cost_min):
        """Wait until no message is open and one has cost that much, and return its cost."""
        seen = []

        def read_cost():
            page = self.shell.run("messages", f"--dir={self.base}", "--json").stdout
            seen[:] = json.loads(page)["messages"]
            cost = max((one["cost"] or 0 for one in seen), default=0)
            return not any(one["open"] for one in seen) and cost >= cost_min and cost

        try:
            return until(read_cost, WAIT_S, f"a cost of {cost_min}")
        finally:
            print([(one["state"], one["reason"], one["cost"]) for one in seen])  # noqa: T201


def compose_task(hold=""):
    steps = [f"RUN{{{{echo {number} >>steps}}}}" for number in range(20)]
    steps[1] = f"{hold} {steps[1]}"
    return " NEXT ".join(steps) + " THEN{{finished}} RESUME"


def read_amount(said):
    found = re.search(STOPPED, said)
    assert found, said
    return float(found[1])


@pytest.mark.parametrize("agent", AGENTS)
def test_a_kill_resets_no_total_and_a_retry_grants_the_cap_once_more(lab, agent):
    deployment = Deployment(lab, agent, "--bridge", "--task-cost-max=1")
    continues = agent in ("claude", "codex")  # the others wait for a person after a kill
    with deployment.up() as up, deployment.start_saying(compose_task("HOLD{{killed}}")) as saying:
        until((lab.root / "model/killed.held").exists, WAIT_S, "the model's second request")
        if continues:
            until(lambda: any(deployment.base.rglob("*.settled.txt")), WAIT_S, "a pause")
        kill_everything(up.pid)
        saying.kill()
    paid = deployment.count_paid()
    lab.release("killed")
    until(lambda: deployment.count_paid() > paid, WAIT_S, "the response that nobody reads")
    (lab.root / "model/paid").write_text("read\n" * paid)

    with deployment.up():
        first = deployment.wait_for_end(1 if continues else paid * PRICE)
        paid = deployment.count_paid()
        assert paid <= RESPONSES_MAX
        assert first == pytest.approx(paid * PRICE, abs=CUT_OFF_MAX)

        with deployment.start_saying("!retry") as saying:
            second = deployment.wait_for_end(first + 1)
            saying.kill()
        assert deployment.count_paid() <= paid + RESPONSES_MAX
        assert second == pytest.approx(deployment.count_paid() * PRICE, abs=CUT_OFF_MAX)

        paid = deployment.count_paid()
        said = deployment.say("Go on.")
        assert read_amount(said) <= RESPONSES_MAX * PRICE + CUT_OFF_MAX
        assert "!retry" in said
        assert deployment.count_paid() <= paid + RESPONSES_MAX


@pytest.mark.parametrize("agent", AGENTS)
def test_no_request_follows_the_notice_without_a_bridge(lab, agent):
    deployment = Deployment(lab, agent, "--task-cost-max=1")
    with deployment.up():
        said = deployment.say(compose_task())
        requests = lab.count_requests()
        assert 4 <= deployment.count_paid() <= RESPONSES_MAX, said
        assert read_amount(said) == pytest.approx(deployment.count_paid() * PRICE, abs=0.01)
        assert lines(lab.work / "steps")
        assert f"${read_amount(said):.2f}" in deployment.say("!usage")
    assert lab.count_requests() == requests


def test_claudes_counted_total_is_its_own_report(lab):
    deployment = Deployment(lab, "claude")
    write(lab.root / "model/usage", "[null, 20000]")  # Claude prices the model that it asks for
    with deployment.up():
        assert "finished" in deployment.say("RUN{{true}} NEXT RUN{{true}} THEN{{finished}}")
        assert "second" in deployment.say("SAY{{second}}")
        deployment.say("!usage")
    (record,) = deployment.base.rglob("*.usage")
    usage = json.loads(record.read_text())
    assert usage["is_estimate"]
    assert usage["cost"] > 1
    print(usage["cost"], usage["amount"])  # noqa: T201
    assert usage["cost"] == pytest.approx(usage["amount"], rel=0.01)


@pytest.mark.parametrize("agent", ["claude", "codex"])
def test_a_subagent_stops_with_its_task(lab, agent):
    steps = "}} NEXT RUN{{".join(["sleep 1; echo step >>steps"] * 20)
    deployment = Deployment(lab, agent, "--bridge", "--task-cost-max=2")
    with deployment.up():
        said = deployment.say(in_subagent(agent, steps) + " THEN{{delegated}}")
        print(said)  # noqa: T201  shown if the test fails
        cost = deployment.wait_for_end(2)  # the task's own two or three responses cost less
        requests = lab.count_requests()
        assert lines(lab.work / "steps")
        assert cost == pytest.approx(deployment.count_paid() * PRICE, abs=CUT_OFF_MAX)
        assert deployment.count_paid() * PRICE <= 2 + 2 * 2 * PRICE
        until(lambda: "subagent" not in deployment.say("!status"), WAIT_S, "the subagent's end")
        assert lab.count_requests() == requests
        assert "fresh" in deployment.say("SAY{{fresh}}")
