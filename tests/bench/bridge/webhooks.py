"""Compare the intake of signed webhooks with that of one-event transactions, in one bridge."""

import hmac
import json
import tempfile
from pathlib import Path

from corral.local.servers.ports import free_port
from tests.bench.bridge import intake
from tests.bench.bridge.stand import AGENT, SERVER_NAME, SQL, BridgeStand, Line
from tests.bench.figures import take_median

KEY = b"the key of the benchmark"
HOOKS = 20  # each has a room, and a room's queue is limited
PAYLOAD_BYTES = 1_000
STEP_DELIVERIES = intake.STEP_EVENTS // 2  # webhooks may fill only half of the queue
BUDGET = {"runs": 1_000, "run_time_s": 7_200, "cost": 10}  # as in `corral up`, with more runs


def post(line: Line, hook: int, delivery_id: str) -> float:
    content = json.dumps({"action": "opened", "id": delivery_id, "text": "x" * PAYLOAD_BYTES})
    signature = hmac.digest(KEY, content.encode(), "sha256").hex()
    head = (
        f"POST /hooks/hook{hook} HTTP/1.1\r\nX-GitHub-Event: issues\r\n"
        f"X-GitHub-Delivery: {delivery_id}\r\nX-Hub-Signature-256: sha256={signature}\r\n"
    )
    return line.request(head, content.encode(), 202)


async def post_all(stand: BridgeStand, port: int, name: str, count: int) -> float:
    """Return deliveries per second over one connection. The queue is emptied between steps."""
    line, took = Line(port), []
    for number in range(count):
        took.append(post(line, number % HOOKS, f"{name}-{number}"))
        if (number + 1) % STEP_DELIVERIES == 0 or number + 1 == count:
            await stand.sql.execute(SQL["clear"])
    line.close()
    return intake.summed(took, 1)["transactions_per_s"]


async def measure(count: int, rounds: int) -> dict[str, float]:
    """Return the medians of the rounds."""
    with tempfile.TemporaryDirectory() as folder:
        secret, port = Path(folder) / "secret", free_port()
        secret.write_bytes(KEY)
        hook = {"agent": AGENT, "prompt": "Look.", "auth": "github", "secret_file": str(secret)}
        hook |= {"rate_per_min": 1e9, "burst": 10_000}
        hooks = {f"hook{n}": hook | {"room": f"!hook{n}:{SERVER_NAME}"} for n in range(HOOKS)}
        async with BridgeStand(
            webhooks=hooks, webhook_port=port, unprompted_budget=BUDGET
        ) as stand:
            stand.start()
            await intake.busy(stand)
            rates = []
            for name in (f"round{number}" for number in range(rounds)):
                events = await intake.put_all(stand, stand.bridge, stand.port, name, 1, count)
                deliveries = await post_all(stand, port, name, count)
                rates.append((deliveries, deliveries / events["transactions_per_s"]))
    per_s, ratio = map(take_median, zip(*rates, strict=True))
    return {"deliveries_per_s": per_s, "of_transactions": ratio}
