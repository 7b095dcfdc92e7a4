"""A fasta2a agent with the commands of `sdk_agent.py`: `PYTHON -P fasta2a_agent.py SOCKET`."""

import asyncio
import base64
import contextlib
import sys
import uuid

import uvicorn
from fasta2a import FastA2A, Worker
from fasta2a.broker import InMemoryBroker
from fasta2a.storage import InMemoryStorage


class Scripted(Worker):
    async def run_task(self, params):
        first, *files = params["message"]["parts"]
        word, _, rest = first["text"].partition(" ")

        async def say(state, part):
            message = {"role": "agent", "message_id": str(uuid.uuid4()), "parts": [part]}
            await self.storage.update_task(params["id"], state, new_messages=[message])

        async def produce(*parts):
            await self.storage.update_task(params["id"], "completed", self.build_artifacts(parts))

        await asyncio.sleep(0.3)
        match word:
            case "slowly" if rest == "again":
                await say("input-required", {"text": "Which city?"})
            case "slowly":
                await produce({"text": f"got {first['text']}"})
            case "ask" | "form":
                part = {"text": rest} if word == "ask" else {"data": {"ask": rest}}
                await say("input-required", part)
            case "history" | "reject":
                await say("completed" if word == "history" else "rejected", {"text": rest})
            case "thought":
                await produce({"text": "Hmm. ", "metadata": {"type": "thinking"}}, {"text": rest})
            case "files":
                data = base64.b64decode(files[0]["raw"]).decode()
                await produce({"text": f"{files[0]['filename']}={data}"})
            case _:
                await produce(*({"text": rest[at : at + 4]} for at in range(0, len(rest), 4)))

    async def cancel_task(self, params):
        await self.storage.update_task(params["id"], "canceled")

    def build_message_history(self, history):
        return history

    def build_artifacts(self, result):
        return [{"artifact_id": str(uuid.uuid4()), "parts": list(result)}]


def main():
    storage, broker = InMemoryStorage(), InMemoryBroker()

    @contextlib.asynccontextmanager
    async def lifespan(app):
        async with app.task_manager, Scripted(broker, storage).run():
            yield

    app = FastA2A(storage=storage, broker=broker, lifespan=lifespan)
    uvicorn.run(app, uds=sys.argv[1], log_level="warning")


if __name__ == "__main__":
    main()
