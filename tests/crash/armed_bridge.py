"""The bridge with armed crash points: `python -m tests.crash.armed_bridge POINT:N … -- CONFIG`.

CONFIG is JSON: the ledger's `dsn`, the sockets of the `peers` (agent and rooms, in the test
process) and of the `intake`, the `policy`, and optionally an HTTP agent and a mutation. The ledger,
coordinator and state machine are real. The HTTP intake and Matrix have separate crash tests.
"""

import asyncio
import json
import pickle
import sys
from pathlib import Path
from typing import Any, cast

from corral.bridge.a2a import target as a2a
from corral.bridge.domain import Limits
from corral.bridge.errors import LedgerError
from corral.bridge.ledger.database import Ledger, Target
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.bridge.ports import Agents
from corral.bridge.worker.job.context import AgentPolicy, Policy
from corral.core import logs
from tests.contract.bridge.ledger.bridge import make_coordinator
from tests.harness import armed
from tests.harness.bridge.mutations import PLANTS
from tests.harness.bridge.peers import Remote


def agents_of(config: dict[str, Any]) -> Agents:
    """The scripted agent, or one that is called over HTTP."""
    http = config.get("http")
    if http is None:
        return cast(Agents, Remote(Path(config["peers"]), "agent"))
    from corral.bridge.a2a.agents import HttpAgents  # slow to import

    token = http.pop("token_file", None)
    return HttpAgents({"scout": a2a.Target("scout", token_file=token and Path(token), **http)})


async def run(config: dict[str, Any]) -> None:
    target, peers = Target(config["dsn"]), Path(config["peers"])
    fields = dict(config["policy"])
    if "limits" in fields:
        fields["limits"] = Limits(**fields["limits"])
    policy = Policy({"scout": AgentPolicy(**config.get("agent", {}))}, **fields)
    admission = LedgerAdmission(target, policy.limits)

    async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        incoming = pickle.loads(await reader.read())  # noqa: S301  from the test
        try:
            answer = pickle.dumps(await admission.admit(incoming))
        except LedgerError:
            answer = b""
        writer.write(answer)
        await writer.drain()
        writer.close()

    await asyncio.start_unix_server(take, config["intake"])
    async with Ledger(target, 8) as connections:
        clients = agents_of(config), Remote(peers, "rooms")
        coordinator = make_coordinator(connections, target, *clients, policy, config["concurrency"])
        await coordinator.run()


def cli() -> None:
    logs.configure("bridge", level="warning")
    config = json.loads(sys.argv[1])
    if config["plant"]:
        PLANTS[config["plant"]]()
    asyncio.run(run(config))


if __name__ == "__main__":
    armed.main(sys.argv[1:], cli)
