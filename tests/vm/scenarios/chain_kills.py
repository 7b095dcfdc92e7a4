"""All services boot together, and are killed with work in flight: each twice, and all at once."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import os
import random
import shlex
from datetime import timedelta

SEED = int(os.environ.get("CORRAL_SEED", "1"))
SERVERS = ("matrix-synapse", "postgresql", "redis-cowboy")
OURS = ("a2a-bridge", "a2a-gateway", "cowboy-scout", "cowboy-runner-scout", "tamq-alice")
ALL = [*SERVERS, *OURS]
# The checker's names for the units on a mention's path.
PROCESSES = {
    "matrix-synapse",
    "postgresql",
    "redis",
    "a2a-bridge",
    "a2a-gateway",
    "daemon",
    "runner",
}
RECORD = "/var/lib/corral-vm/record"
EFFECTS = "/var/lib/cowboy-agents/scout/effects.jsonl"
VICTIMS = [*([one] for one in ALL * 2), ALL]
MENTIONS_PER_KILL = 2
MENTIONS = MENTIONS_PER_KILL * len(VICTIMS)
ROOMS = 3
WORK_S = 2
COUNT_STARTS = f"grep -c '\"start\"' {EFFECTS}"
TMUX_SOCKET = "~alice/tmux"
TMUX = f"tmux -u -S {TMUX_SOCKET} -f /dev/null"

rng = random.Random(SEED)
print(f"CORRAL_SEED={SEED}")


def kill_during_a_run(units: list[str]) -> None:
    """Send mentions, and kill the units once the agent starts a run.

    A mention that the agent works on is in flight at every service between it and the room.
    """
    for unit in units:
        machine.wait_for_unit(f"{unit}.service")
    starts = int(machine.succeed(COUNT_STARTS))
    flow = f"--seed {rng.randrange(2**31)} --count {MENTIONS_PER_KILL} --rooms {ROOMS}"
    send = f"corral-vm mention {flow} --seconds 0 --work {WORK_S} --no-wait --allow-notice"
    # The guest polls, because the driver's polls can be further apart than a run is long.
    started = f"until test $({COUNT_STARTS}) -gt {starts}; do sleep 0.1; done"
    kill = f"corral-vm kill {rng.choice(['', '--all '])}{' '.join(units)}"
    machine.succeed(f"{send} && {started} && {kill}", timeout=timedelta(minutes=15))


def as_alice(command: str) -> str:
    become = "setpriv --reuid alice --regid users --init-groups -- env HOME=~alice"
    return f"{become} bash -c {shlex.quote(command)}"


def send_wake(text: str) -> str:
    """Send until TAMQ accepts the message, and return its id. The text is its idempotency key."""
    request = {
        "protocol": "0.1",
        "op": "send",
        "client_id": "scenario",
        "idempotency_key": text,
        "sender_repo": "local",
        "target_repo": "shop",
        "body": text,
    }
    send = as_alice(f"echo '{json.dumps(request)}' | nc -U /run/tamq/alice/tamq.sock")
    response = machine.wait_until_succeeds(
        f"{send} | grep message_id", timeout=timedelta(minutes=5)
    )
    return str(json.loads(response)["message_id"])


with subtest("everything is up"):
    for unit in ALL:
        machine.wait_for_unit(f"{unit}.service")

with subtest("a terminal session is attached to TAMQ"):
    machine.succeed(
        as_alice("mkdir -p ~/.config/gita; echo /src/shop,shop,, >~/.config/gita/repos.csv"),
        f"systemd-run -p Type=forking --uid=alice --setenv=PATH {TMUX} new-session -d cat",
    )
    pane = f"--pane %0 --tmux-socket {TMUX_SOCKET}"
    machine.succeed(as_alice(f"tamq attach --repo shop --ack-mode injected {pane}"))
    wakes: dict[str, str] = {}

with subtest("the runner is killed while an agent works: told, and not begun again"):
    machine.succeed(f"mkdir -p {RECORD}; touch {RECORD}/mentioned.jsonl")
    machine.succeed("corral-vm mention --work 120 --no-wait --allow-notice")
    machine.wait_until_succeeds(f"grep -q '\"start\"' {EFFECTS}")
    machine.succeed("corral-vm kill cowboy-runner-scout")
    machine.succeed("corral-vm mention --count 0", timeout=timedelta(minutes=15))

with subtest("kills with work in flight"):
    screen = as_alice(f"{TMUX} capture-pane -p -J -S -")
    for number, units in enumerate(rng.sample(VICTIMS, len(VICTIMS)), start=1):
        if "tamq-alice" not in units:
            kill_during_a_run(units)
            continue
        # TAMQ holds a wake back while the pane is in copy mode.
        machine.succeed(as_alice(f"{TMUX} copy-mode -t %0"))
        text = f"wake-{number:02}"
        wakes[text] = send_wake(text)
        kill_during_a_run(units)
        assert text not in machine.succeed(screen)
        machine.succeed(as_alice(f"{TMUX} send-keys -t %0 -X cancel"))

with subtest("every mention has its end: an answer, or a notice"):
    machine.succeed("corral-vm mention --count 0", timeout=timedelta(minutes=15))

with subtest("TAMQ kept every message that it accepted, and the session got it"):
    for text, message_id in wakes.items():
        machine.wait_until_succeeds(f"{screen} | grep {text}", timeout=timedelta(minutes=5))
        assert send_wake(text) == message_id

with subtest("what was said, answered and done agrees: each once, and nothing is left on the way"):
    machine.succeed("systemctl stop cowboy-scout cowboy-runner-scout")
    said = machine.execute("corral-vm chain")[1]
    print(said)
    report = json.loads(said)
    summary = report["summary"]
    # What a killed Synapse never delivered is found later than what was said after it.
    broken = [one for one in report["violations"] if one["rule"] != "mention_order"]
    assert broken == [], said
    assert summary["asked"] == 1 + MENTIONS, said
    assert summary["answered"] + summary["notices"] == 1 + MENTIONS, said
    assert summary["answered"] > 0, said
    assert summary["notices"] >= 1, said
    assert report["hits"].keys() >= PROCESSES, said

with subtest("all is green again"):
    machine.succeed("systemctl start cowboy-runner-scout cowboy-scout")
    machine.wait_until_succeeds(
        "test $(systemctl is-system-running) = running", timeout=timedelta(minutes=5)
    )
    machine.wait_until_succeeds("corral doctor --timeout 200", timeout=timedelta(minutes=5))
    machine.succeed("corral-vm mention --work 0.1")

machine.shutdown()
