"""The official A2A SDK's client against a server: `PYTHON -P sdk_client.py SOCKET URL TOKEN`.

Runs in the environment of SDK 1.x or 0.3, uses the client as documented, and prints the results as
one JSON object. The server's agent must reply X to `say X`, ask a question for `ask X`, fail for
`fail X`, and never finish `work`.
"""

import asyncio
import base64
import importlib.metadata
import json
import sys
import uuid
from collections.abc import AsyncIterator
from typing import Any

import httpx
from a2a.client import A2ACardResolver, ClientConfig, ClientFactory

IS_1 = importlib.metadata.version("a2a-sdk").startswith("1.")


def message(text: str, **ids: Any) -> Any:
    """Build a user message. `ids` may hold message_id, context_id and task_id."""
    from a2a.types import Message, Part, Role

    ids.setdefault("message_id", uuid.uuid4().hex)
    if IS_1:
        return Message(role=Role.ROLE_USER, parts=[Part(text=text)], **ids)
    from a2a.types import TextPart

    return Message(role=Role.user, parts=[Part(root=TextPart(text=text))], **ids)


class Talk:
    """A client whose results (state, text and ids) have the same form for both SDK releases."""

    def __init__(self, client: Any) -> None:
        self.client = client

    async def events(self, sent: Any) -> list[dict[str, str]]:
        """Return the events that `send_message` yields."""
        if IS_1:
            from a2a.types import SendMessageRequest

            return [
                seen_1(one)
                async for one in self.client.send_message(SendMessageRequest(message=sent))
            ]
        return [seen_task(task) async for task, _ in self.client.send_message(sent)]

    async def send(self, text: str, **ids: Any) -> dict[str, str]:
        """Send a message and return the last event."""
        return (await self.events(message(text, **ids)))[-1]

    async def get(self, task_id: str) -> dict[str, str]:
        if IS_1:
            from a2a.types import GetTaskRequest

            return seen_task(await self.client.get_task(GetTaskRequest(id=task_id)))
        from a2a.types import TaskQueryParams

        return seen_task(await self.client.get_task(TaskQueryParams(id=task_id)))

    async def cancel(self, task_id: str) -> dict[str, str]:
        if IS_1:
            from a2a.types import CancelTaskRequest

            return seen_task(await self.client.cancel_task(CancelTaskRequest(id=task_id)))
        from a2a.types import TaskIdParams

        return seen_task(await self.client.cancel_task(TaskIdParams(id=task_id)))

    async def follow(self, task_id: str) -> list[dict[str, str]]:
        return [one async for one in self.following(task_id)]

    def following(self, task_id: str) -> AsyncIterator[dict[str, str]]:
        if IS_1:
            from a2a.types import SubscribeToTaskRequest

            stream = self.client.subscribe(SubscribeToTaskRequest(id=task_id))
            return (seen_1(one) async for one in stream)
        from a2a.types import TaskIdParams

        stream = self.client.resubscribe(TaskIdParams(id=task_id))
        return (seen_task(task) async for task, _ in stream)

    async def history(self, task_id: str, length: int) -> list[str]:
        """The texts of the newest messages of a task."""
        if IS_1:
            from a2a.types import GetTaskRequest

            asked = GetTaskRequest(id=task_id, history_length=length)
            found = (await self.client.get_task(asked)).history
            return [part.text for one in found for part in one.parts]
        from a2a.types import TaskQueryParams

        params = TaskQueryParams(id=task_id, history_length=length)
        history = (await self.client.get_task(params)).history or []
        return [part.root.text for one in history for part in one.parts]

    async def call_me(self, task_id: str) -> None:
        """Request push notifications for the task."""
        if IS_1:
            from a2a.types import TaskPushNotificationConfig

            wanted = TaskPushNotificationConfig(task_id=task_id, url="http://localhost/me")
            await self.client.create_task_push_notification_config(wanted)
            return
        from a2a.types import PushNotificationConfig, TaskPushNotificationConfig

        config = PushNotificationConfig(url="http://localhost/me")
        wanted = TaskPushNotificationConfig(task_id=task_id, push_notification_config=config)
        await self.client.set_task_callback(wanted)

    async def listed(self, context_id: str, *, page_size: int = 50, **more: Any) -> list[list[str]]:
        """List the context's task ids, page by page."""
        if not IS_1:
            return []
        from a2a.types import ListTasksRequest

        pages: list[list[str]] = []
        token = ""
        while token or not pages:
            asked = ListTasksRequest(
                context_id=context_id, page_size=page_size, page_token=token, **more
            )
            found = await self.client.list_tasks(asked)
            pages.append([task.id for task in found.tasks])
            token = found.next_page_token
        return pages


def seen_1(event: Any) -> dict[str, str]:
    kind = event.WhichOneof("payload")
    if kind == "task":
        return seen_task(event.task)
    if kind == "artifact_update":
        chunk = event.artifact_update
        text = "".join(part.text for part in chunk.artifact.parts)
        return {"task": chunk.task_id, "state": "working", "text": "", "output": text}
    update = event.status_update
    return seen_task(update) | {"task": update.task_id}


def seen_task(task: Any) -> dict[str, str]:
    from a2a.types import TaskState

    state, parts = task.status.state, []
    if task.status.message is not None:
        parts = list(task.status.message.parts)
    name = TaskState.Name(state) if IS_1 else state.value
    output = [
        part for artifact in getattr(task, "artifacts", None) or () for part in artifact.parts
    ]
    return {
        "output": "".join(part.text if IS_1 else part.root.text for part in output),
        "task": getattr(task, "id", ""),
        "context": task.context_id,
        "state": name.lower().removeprefix("task_state_").replace("_", "-"),
        "text": "".join(part.text if IS_1 else part.root.text for part in parts),
    }


async def refusal(call: Any) -> str:
    """Return the type and message of the error that `call` raises."""
    try:
        await call
    except Exception as error:  # the type depends on the SDK
        return f"{type(error).__name__}: {error}"
    return ""


async def tell(http: httpx.AsyncClient, url: str) -> dict[str, Any]:
    """Run all client scenarios and return their results."""
    card = await A2ACardResolver(http, url).get_agent_card()
    factories = {
        name: ClientFactory(ClientConfig(httpx_client=http, **config))
        for name, config in {
            "blocking": {"streaming": False, "polling": False},
            "polling": {"streaming": False, "polling": True},
            "streaming": {"streaming": True},
        }.items()
    }
    talks = {name: Talk(factory.create(card)) for name, factory in factories.items()}
    blocking, polling, streaming = talks["blocking"], talks["polling"], talks["streaming"]
    found: dict[str, Any] = {"name": card.name}
    found["blocking"] = await blocking.send("say grüße", context_id="c-1")
    found["again"] = [await blocking.send("say hi", message_id="m-1") for _ in range(2)]
    found["conflict"] = await refusal(blocking.send("say ho", message_id="m-1"))
    found["asked"] = await blocking.send("ask how many?")
    ids = {"task_id": found["asked"]["task"], "context_id": found["asked"]["context"]}
    found["answered"] = await blocking.send("say seven", **ids)
    found["failed"] = await blocking.send("fail because")
    found["polling"] = await polling.send("work")
    found["working"] = await polling.get(found["polling"]["task"])
    found["canceled"] = await polling.cancel(found["polling"]["task"])
    found["canceled again"] = await refusal(polling.cancel(found["polling"]["task"]))
    found["unknown"] = await refusal(polling.get("nobody's"))
    found["streaming"] = await streaming.events(message("say bit by bit"))
    open_task = await polling.send("work")
    following = streaming.following(open_task["task"])
    await anext(following)  # first: 1.0 refuses to follow a task that has ended
    await polling.cancel(open_task["task"])
    found["followed"] = [one async for one in following][-1]
    found["listed"] = await blocking.listed("c-1")
    return found | await tell_more(http, card, talks)


async def tell_more(http: httpx.AsyncClient, card: Any, talks: dict[str, Talk]) -> dict[str, Any]:
    """Streams that end with a question or an error, histories, pages, and refusals."""
    blocking, polling, streaming = talks["blocking"], talks["polling"], talks["streaming"]
    found: dict[str, Any] = {}
    found["stream asks"] = await streaming.events(message("ask which?", context_id="c-2"))
    ids = {"task_id": found["stream asks"][0]["task"], "context_id": "c-2"}
    found["stream answered"] = await streaming.events(message("say blue", **ids))
    found["history"] = await blocking.history(ids["task_id"], 3)
    found["stream of nothing"] = await refusal(streaming.follow("nobody's"))
    found["stream conflict"] = await refusal(streaming.send("say other", message_id="m-1"))
    try:
        found["stream over"] = await streaming.follow(ids["task_id"])
    except Exception as error:  # SDK 1.0 raises here
        found["stream over"] = f"{type(error).__name__}: {error}"
    for number in range(2):
        await blocking.send(f"fail {number}", context_id="c-2")
    found["pages"] = await blocking.listed("c-2", page_size=2)
    if IS_1:
        from a2a.types import TaskState

        failed = TaskState.TASK_STATE_FAILED
        found["failed pages"] = await blocking.listed("c-2", status=failed)
    found["called"] = await refusal(polling.call_me(ids["task_id"]))
    for _ in range(5):
        found["full"] = await refusal(polling.send("work"))
    http.headers["Authorization"] = "Bearer wrong"
    found["stranger"] = await refusal(blocking.send("say hi"))
    found["stranger's stream"] = await refusal(streaming.send("say hi"))
    return found


async def send_file(http: httpx.AsyncClient, url: str, token: str) -> list[str]:
    """Stream a file there and back. The SDK learns from the card how to present the token."""
    from a2a import types
    from a2a.client import AuthInterceptor, CredentialService

    class Credentials(CredentialService):
        async def get_credentials(self, *_: Any) -> str:
            return token

    card = await A2ACardResolver(http, url).get_agent_card()
    factory = ClientFactory(ClientConfig(httpx_client=http, streaming=True))
    client = factory.create(card, interceptors=[AuthInterceptor(Credentials())])
    sent = message("say here")
    if IS_1:
        sent.parts.append(types.Part(raw=b"hi", filename="note.txt"))
        parts = []
        async for event in client.send_message(types.SendMessageRequest(message=sent)):
            for artifact in (*event.task.artifacts, event.artifact_update.artifact):
                parts += artifact.parts
        text, file = parts
        return [text.text, f"{file.filename}: {file.raw.decode()}"]
    file = types.FileWithBytes(bytes="aGk=", name="note.txt")
    sent.parts.append(types.Part(root=types.FilePart(file=file)))
    task = [task async for task, _ in client.send_message(sent)][-1]
    text, part = (artifact.parts[0].root for artifact in task.artifacts)
    return [text.text, f"{part.file.name}: {base64.b64decode(part.file.bytes).decode()}"]


async def main(socket: str, url: str, token: str) -> None:
    transport = httpx.AsyncHTTPTransport(uds=socket)
    async with httpx.AsyncClient(transport=transport, timeout=60) as http:
        artifacts = await send_file(http, url, token)
        http.headers["Authorization"] = f"Bearer {token}"
        print(json.dumps(await tell(http, url) | {"artifacts": artifacts}))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
