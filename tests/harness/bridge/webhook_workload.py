"""Webhooks in a seeded trial: senders that retry and redeliver, and the check of each delivery."""

import asyncio
import contextlib
import json
import random
import time
from collections import Counter

import aiohttp

from corral.bridge.webhooks import crashpoints
from corral.local.servers import wait
from corral.local.servers.ports import LOOPBACK, free_port
from tests.harness.bridge.encrypted_stack import TIMEOUT_S, secret_text
from tests.harness.bridge.webhook_sender import sign, write_secret

SCHEMES = ("standard", "gitea", "bearer")
SKIPS = "SELECT delivery_id FROM bridge_webhook_deliveries WHERE job_id IS NULL"


class Webhooks:
    """A hook of each kind. In half of the trials, a budget makes their admission read first."""

    def __init__(self, trial):
        self.trial, self.port, self.stopping = trial, free_port(), False
        self.rng = random.Random(trial.rng.random())
        self.budgeted = self.rng.random() < 0.5
        self.points = (crashpoints.VERIFIED, crashpoints.COMMITTED)
        self.points += (crashpoints.WRITTEN,) * self.budgeted
        self.sent = {}  # by delivery id: its text, or None if the filter must skip it

    async def start(self):
        stack, hooks = self.trial.stack, {}
        hook = {"agent": "echo", "room": self.trial.room, "events": ["push"], "rate_per_min": 0}
        hook |= {"secret_file": write_secret(stack.base)}
        for auth in SCHEMES:
            self.trial.texts[auth] = secret_text()
            hooks[auth] = hook | {"auth": auth, "prompt": self.trial.texts[auth]}
        async with stack.down():
            stack.bridge.environment = {
                **stack.bridge.environment,
                "BRIDGE_WEBHOOKS": json.dumps(hooks),
                "BRIDGE_WEBHOOK_PORT": str(self.port),
                "BRIDGE_AGENT_BUDGET": json.dumps({"runs": 10**6} if self.budgeted else {}),
            }
        self.sender = asyncio.create_task(self._send_all())

    async def _send_all(self):
        async with aiohttp.ClientSession(f"http://{LOOPBACK}:{self.port}") as http:
            while not self.stopping:
                auth, text = self.rng.choice(SCHEMES), secret_text()
                event = "push" if self.rng.random() < 0.8 else "star"
                body = json.dumps({"type": event, "text": text}).encode()
                key = f"{self.trial.room[1:9]}-{len(self.sent)}"
                self.sent[key] = text if event == "push" else None
                # A forge's replay has a new id, and Alertmanager sends none.
                ids = {"gitea": [key, f"{key}-replay"], "bearer": ["", ""]}.get(auth, [key, key])
                for delivery_id in ids[: self.rng.randint(1, 2)] if event == "push" else [key]:
                    await self._send(http, auth, body, sign(auth, body, delivery_id, event=event))
                await wait.at(time.monotonic() + self.rng.uniform(0.2, 1.5))

    @staticmethod
    async def _send(http, auth, body, headers):
        async def is_acknowledged():
            with contextlib.suppress(aiohttp.ClientError):
                async with http.post(f"/hooks/{auth}", data=body, headers=headers) as response:
                    assert response.status in (200, 202, 503), await response.text()
                    return response.ok

        await wait.until_async(is_acknowledged, TIMEOUT_S, "a 2xx")

    async def stop(self):
        self.stopping = True
        await self.sender

    async def check(self, jobs):
        """`check_posts` accounts for each job, so each wanted delivery must have exactly one."""
        skips = {row["delivery_id"] for row in await self.trial.fetch(SKIPS)}
        reasons = Counter(job["reason"] for job in jobs if job["origin"] == "webhook")
        starts = {
            key: self.trial.stack.agent.starts(text) for key, text in self.sent.items() if text
        }
        errors = [f"{key} started {count} times" for key, count in starts.items() if count > 1]
        errors += [
            f"{key} has no recorded skip" for key in self.sent.keys() - starts.keys() - skips
        ]
        if reasons.total() != len(starts):
            errors.append(f"{len(starts)} deliveries became {dict(reasons)}")
        if list(starts.values()).count(0) > reasons["call_uncertain"]:
            errors.append("a delivery was lost")
        return errors
