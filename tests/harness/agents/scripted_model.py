"""A scripted model API for real agent programs: `scripted_model.py DIRECTORY PORT`.

It serves the Anthropic Messages, OpenAI Responses, OpenAI Chat and Gemini APIs on loopback.
Directives in the newest user message select the response:

| directive            | effect                                                          |
| -------------------- | --------------------------------------------------------------- |
| `SAY{{text}}`        | reply with the text, or write it before the tool call           |
| `RUN{{command}}`     | call the shell tool; with `ESCALATE`, outside Codex's sandbox   |
| `CALL{{tool json }}` | call the tool whose name ends in `tool`                         |
| `THEN{{text}}`       | after the tool's result, reply as if to `SAY{{text}}`           |
| `NEXT`               | separates tool calls that follow one another                    |
| `RESUME`             | make each of those calls once, whatever prompts come in between |
| `PAUSE{{text}}`      | with `RESUME`: reply, and make this call after the next prompt  |
| `LINES20`            | stream 20 numbered lines before the reply                       |
| `HOLD{{gate}}`       | stop halfway until the file DIRECTORY/gate exists               |
| `DRAFT{{gate}}`      | likewise, in the input of the last tool call (Anthropic only)   |
| `BREAK{{text}}`      | the first time, stream the text and close the connection        |
| `DELAY200`           | wait 200 ms first                                               |
| `HTTP400`            | fail with that status; with a tool call, after its result       |
| `AFTER60`            | that failure's `Retry-After`                                    |
| `REVIEW{{allow}}`    | the outcome of Codex's automatic review: `allow` or `deny`      |
| `ERROR{{text}}`      | the message of that failure                                     |
| `CODE{{code}}`       | its code                                                        |
| `CUT{{}}`            | end each reply at the output limit, also if asked to continue   |
| `EMPTY{{}}`          | return nothing at all, also if asked again                      |

In a directive, `@MESSAGE` and `@TURN` stand for the ids in a wake. The default reply lists every
`WORD-x` that the user has written, which reveals lost or shared context. Requests are logged to
DIRECTORY/requests.jsonl. While DIRECTORY/usage-limit holds a reset time, every request gets its
vendor's response to a subscription that is used up. While DIRECTORY/outage holds an HTTP status,
every request gets that, or a closed connection for 0. DIRECTORY/refusal holds a status, an error
and headers, as a JSON list. With 200, the error ends a stream of the Responses API. While
DIRECTORY/review-outage exists, the automatic reviews of Claude and Codex fail. While DIRECTORY/task
exists, its text begins every conversation, so `RESUME` can script one that Corral starts.
DIRECTORY/issue-12 does so only for the task for issue 12.
DIRECTORY/anthropic-limit is like DIRECTORY/usage-limit, but only for Claude, and also its titles.
While DIRECTORY/usage holds a model's name or null, and a number of output tokens, as a JSON list,
each response of a conversation reports those, and is logged to DIRECTORY/paid.

A tool is reached as a real model reaches it: Claude's deferred tools after a `ToolSearch`, and most
of Codex's from a script for its `exec` tool. `CALL{{exec "source" }}` runs any such script.
opencode 2 has its MCP tools behind `execute`.
"""

import asyncio
import contextlib
import json
import re
import sys
import time
import uuid
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from corral.local.servers.wait import at, until

HOLD_MAX_S = 600
USAGE = {"input_tokens": 1, "output_tokens": 1}
SHELL_TOOLS = ("Bash", "bash", "shell", "run_shell_command")
WAKE_IDS = {"@MESSAGE": r"tamq ack ([0-9a-f-]{32,})", "@TURN": r"cowboy reply ([^@\s]\S*)"}
CALL_VALUES = {  # in a `CALL`, each name stands for the latest match in the request
    "@JOB": r"(?:background with ID: |sessions>running )(\w+)",
    "@PLAN": r"\s(/\S+/plans/[\w-]+\.md)",
}
SEARCH_ID = "search"  # starts the id of a `ToolSearch` that the prompt did not ask for
NESTED_CALL = """
const names = ALL_TOOLS.map(tool => tool.name).sort((a, b) => a.length - b.length);
const name = names.find(name => name.endsWith(suffix));
const result = name ? await tools[name](input) : `no tool ${suffix} among ${names.join(", ")}`;
text(result.output ?? result);
"""
OPENCODE_CALL = """
for (const space of Object.keys(tools))
  for (const name of Object.keys(tools[space]).sort((a, b) => a.length - b.length))
    if (name.endsWith(suffix)) return await tools[space][name](input);
return `no tool ${suffix}`;
"""
GEMINI_ROUTING = json.dumps({"complexity_reasoning": "Scripted", "complexity_score": 1})
GOAL_START = '<codex_internal_context source="goal">'
GOAL_TURN = "DELAY2000 SAY{{pursuing the goal}}"  # stands in for Codex's prompt in each such turn
BROKEN_PROMPTS = set()


@dataclass
class Response:
    """Text, streamed in `chunks`, and then an optional call of `tool`."""

    chunks: object = ()
    tool: str | None = None
    arguments: dict | str = field(default_factory=dict)
    namespace: str | None = None
    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    model: str = ""
    is_cut: bool = False
    input_gate: Path | None = None
    is_review_down: bool = False
    output_tokens: int = 0  # if set, all four APIs report them

    @property
    def usage(self):
        return USAGE | {"output_tokens": self.output_tokens or 1}


def transcript(body):
    """Yield (role, text) for each message of a request to any of the four APIs."""
    for message in body.get("messages") or body.get("input") or body.get("contents") or ():
        role = message.get("role")
        if "call_id" in message and "output" in message:
            output = json.dumps(message["output"])
            running = re.search(r"Script running with cell ID (\w+)", output)
            yield ("running script", running[1]) if running else ("tool", output)
        elif message.get("type") == "agent_message":  # a task for one of Codex's subagents
            tasks = [part.get("encrypted_content") for part in message["content"]]
            yield from (("user", task) for task in tasks if task)
        elif role in {"user", "assistant", "model", "tool"}:
            content = message.get("content") or message.get("parts") or ()
            parts = [{"text": content}] if isinstance(content, str) else content
            if any(part.get("tool_use_id", "").startswith(SEARCH_ID) for part in parts):
                continue
            for part in parts:
                if "tool_use_id" in part or "functionResponse" in part:
                    yield "tool", json.dumps(part.get("functionResponse") or part.get("content"))
            texts = [part["text"] for part in parts if "text" in part]
            if written := [text for text in texts if not is_reminder(text)]:
                yield role, GOAL_TURN if written[-1].startswith(GOAL_START) else written[-1]


def is_reminder(text):
    """Claude Code's own context. The end of a background command is a prompt of its own."""
    return text.startswith("<system-reminder>") and "<task-notification>" not in text


def offered_tools(body):
    """Map each tool's name to its namespace, which only the Responses API has."""
    tools = {}
    entries = list(body.get("tools") or ())
    for item in body.get("input") or ():
        if item.get("type") == "additional_tools":
            entries += item["tools"]
    for entry in entries:
        if "tools" in entry:
            tools |= {one["name"]: entry["name"] for one in entry["tools"]}
        else:
            declared = entry.get("functionDeclarations", [entry.get("function", entry)])
            tools |= {one["name"]: None for one in declared if "name" in one}
    return tools


def argument(directive, prompt):
    found = re.search(directive + r"\{\{(.*?)\}\}", prompt, re.DOTALL)
    if found is None:
        return None
    text = found[1]
    for placeholder, pattern in WAKE_IDS.items():
        if given := re.search(pattern, prompt):
            text = text.replace(placeholder, given[1])
    return text


def number(directive, prompt):
    found = re.search(directive + r"(\d+)", prompt)
    return int(found[1]) if found else 0


def call_tool(suffix, arguments, body):
    """Return a call of the tool whose name ends in `suffix`, or the step that leads to it."""
    tools = offered_tools(body)
    for name in sorted(tools, key=len):
        if name.endswith(suffix):
            return Response(tool=name, arguments=arguments, namespace=tools[name])
    if "exec" in tools:
        script = f"const [suffix, input] = {json.dumps([suffix, arguments])};{NESTED_CALL}"
        return Response(tool="exec", arguments=script, namespace=tools["exec"])
    if "execute" in tools:
        script = f"const [suffix, input] = {json.dumps([suffix, arguments])};{OPENCODE_CALL}"
        return Response(tool="execute", arguments={"code": script})
    # Claude Code lists its deferred tools in a message, one on each line.
    deferred = re.findall(rf'\\n([\w-]*{suffix})(?=\\n|")', json.dumps(body.get("messages")))
    if deferred and "ToolSearch" in tools:
        query = {"query": f"select:{min(deferred, key=len)}"}
        return Response(tool="ToolSearch", arguments=query, id=SEARCH_ID + uuid.uuid4().hex)
    return Response([f"no tool {suffix} among {', '.join(tools)}"])


def tool_call(prompt, body):
    if call := argument("CALL", prompt):
        suffix, _, arguments = call.partition(" ")
        for name, pattern in CALL_VALUES.items():
            if name in arguments and (found := re.findall(pattern, json.dumps(body))):
                arguments = arguments.replace(name, found[-1])
        return call_tool(suffix, json.loads(arguments), body)
    command = argument("RUN", prompt)
    if command is None:
        return None
    for name in SHELL_TOOLS:
        if name in offered_tools(body):
            return Response(tool=name, arguments={"command": command, "description": "Scripted"})
    arguments = {"cmd": command, "yield_time_ms": 30_000}
    if "ESCALATE" in prompt:
        arguments |= {"sandbox_permissions": "require_escalated", "justification": "Scripted"}
    return call_tool("exec_command", arguments, body)


def reply_chunks(prompt, body, directory):
    broken = argument("BREAK", prompt)
    if broken and body.get("stream") is not False and prompt not in BROKEN_PROMPTS:
        BROKEN_PROMPTS.add(prompt)
        yield broken
        raise ConnectionAbortedError
    lines = [f"line {index}\n\n" for index in range(number("LINES", prompt))]
    yield from lines[: len(lines) // 2]
    if gate := argument("HOLD", prompt):
        until((directory / gate).exists, HOLD_MAX_S, f"the gate {gate}")
    yield from lines[len(lines) // 2 :]
    said = argument("SAY", prompt)
    words = dict.fromkeys(re.findall(r"WORD-(\w+)", json.dumps(body)))
    yield f"remembered: {','.join(words) or 'nothing'}" if said is None else said


def read_task(body, directory):
    issue = re.search(r"Corral gives you issue (\d+)", json.dumps(body))
    files = [directory / f"issue-{issue[1]}"] if issue else []
    return next((one.read_text() for one in (*files, directory / "task") if one.exists()), "")


def resume_task(messages, body, directory):
    """Go on after the results in the history. A step's `HOLD` comes before its call."""
    task = next((text for role, text in messages if role == "user" and " RESUME" in text), None)
    if task is None:
        return None
    steps = task.split(" NEXT ")[[role for role, _ in messages].count("tool") :]
    if not steps:
        return Response([argument("THEN", task)])
    if messages[-1][0] == "tool" and (text := argument("PAUSE", steps[0])):
        return Response([text])
    if gate := argument("HOLD", steps[0]):
        (directory / f"{gate}.held").touch()
        until((directory / gate).exists, HOLD_MAX_S, f"the gate {gate}")
    return tool_call(steps[0], body)


def find_ending(body):
    """Return `CUT` or `EMPTY`. Either lasts through the agent's own prompts, until a `SAY`."""
    found = re.findall(r"(?:\b|\\n)(CUT|EMPTY|SAY)\{\{", json.dumps(body))
    return found[-1] if found and found[-1] != "SAY" else None


def answer_housekeeping(text, task, body):
    verdicts = re.findall(r"REVIEW\{\{(\w+)", task + json.dumps(body))
    if verdicts and "APPROVAL REQUEST END" in text:
        return Response([json.dumps({"outcome": verdicts[-1], "rationale": "Scripted"})])
    return Response(["A title"])


def anthropic_message(response, content):
    return {
        "id": f"msg_{response.id}",
        "type": "message",
        "role": "assistant",
        "model": response.model,
        "content": content,
        "usage": USAGE if content == [] else response.usage,
    }


def anthropic_input_deltas(response):
    text = json.dumps(response.arguments)
    if response.input_gate:
        yield {"type": "input_json_delta", "partial_json": text[:-3]}
        until(response.input_gate.exists, HOLD_MAX_S, "the gate of a call's input")
        text = text[-3:]
    yield {"type": "input_json_delta", "partial_json": text}


def anthropic_events(response):
    blocks = []
    if response.chunks:
        deltas = ({"type": "text_delta", "text": chunk} for chunk in response.chunks)
        blocks.append(({"type": "text", "text": ""}, deltas))
    if response.tool:
        block = {"type": "tool_use", "id": response.id, "name": response.tool, "input": {}}
        blocks.append((block, anthropic_input_deltas(response)))
    yield {"type": "message_start", "message": anthropic_message(response, [])}
    for index, (block, deltas) in enumerate(blocks):
        yield {"type": "content_block_start", "index": index, "content_block": block}
        for delta in deltas:
            yield {"type": "content_block_delta", "index": index, "delta": delta}
        yield {"type": "content_block_stop", "index": index}
    reason = "tool_use" if response.tool else "end_turn"
    if response.is_cut:
        reason = "max_tokens"
    end = {"stop_reason": reason}
    if response.is_review_down:
        status = {"type": "unavailable", "reason": "timeout"}
        end["safeguard_results"] = [{"type": "dangerous_tool_use", "status": status}]
    yield {"type": "message_delta", "delta": end, "usage": response.usage}
    yield {"type": "message_stop"}


def openai_function(response):
    return {"name": response.tool, "arguments": json.dumps(response.arguments)}


def responses_events(response):
    yield {"type": "response.created", "response": {"id": response.id}}
    if response.chunks:
        item = {"type": "message", "id": f"msg_{response.id}", "role": "assistant", "content": []}
        yield {"type": "response.output_item.added", "output_index": 0, "item": item}
        place = {"item_id": item["id"], "output_index": 0, "content_index": 0}
        sent = []
        for chunk in response.chunks:
            sent.append(chunk)
            yield {"type": "response.output_text.delta", "delta": chunk, **place}
        item["content"] = [{"type": "output_text", "text": "".join(sent)}]
        yield {"type": "response.output_item.done", "output_index": 0, "item": item}
    if response.tool:
        item = {"type": "function_call", "call_id": response.id, **openai_function(response)}
        if isinstance(response.arguments, str):
            del item["arguments"]
            item |= {"type": "custom_tool_call", "input": response.arguments}
        if response.namespace:
            item["namespace"] = response.namespace
        yield {"type": "response.output_item.done", "output_index": 1, "item": item}
    usage = response.usage | {"total_tokens": sum(response.usage.values())}
    end = {"id": response.id, "usage": usage}
    if response.output_tokens:
        end["model"] = response.model
    if response.is_cut:
        end["incomplete_details"] = {"reason": "max_output_tokens"}
    kind = "response.incomplete" if response.is_cut else "response.completed"
    yield {"type": kind, "response": end}


def chat_events(response):
    def event(finish_reason=None, **delta):
        choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
        return {"id": response.id, "choices": [choice]}

    for chunk in response.chunks:
        yield event(role="assistant", content=chunk)
    if response.tool:
        call = {"index": 0, "id": response.id, "type": "function"}
        yield event(role="assistant", tool_calls=[call | {"function": openai_function(response)}])
    reason = "tool_calls" if response.tool else "stop"
    yield event("length" if response.is_cut else reason)
    if response.output_tokens:
        usage = {"prompt_tokens": 1, "completion_tokens": response.output_tokens}
        yield {"id": response.id, "model": response.model, "choices": [], "usage": usage}


def gemini_event(part, **more):
    return {"candidates": [{"content": {"role": "model", "parts": [part]}, **more}]}


def gemini_events(response):
    for chunk in response.chunks:
        yield gemini_event({"text": chunk})
    if response.tool:
        yield gemini_event({"functionCall": {"name": response.tool, "args": response.arguments}})
    end = gemini_event({"text": ""}, finishReason="MAX_TOKENS" if response.is_cut else "STOP")
    if response.output_tokens:
        usage = {"promptTokenCount": 1, "candidatesTokenCount": response.output_tokens}
        end |= {"modelVersion": response.model, "usageMetadata": usage}
    yield end


KEY_HEADERS = ("Authorization", "X-Api-Key", "X-Goog-Api-Key")
STREAMS = {
    "/messages": anthropic_events,
    "/responses": responses_events,
    "/chat/completions": chat_events,
    ":streamGenerateContent": gemini_events,
}


class Handler(BaseHTTPRequestHandler):
    disable_nagle_algorithm = True

    def do_GET(self):
        self.protocol_version = "HTTP/1.1"
        self.send_json({}, 426 if "Upgrade" in self.headers else 404)  # Codex then uses plain HTTP

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if "count" in self.path:
            self.send_json({"input_tokens": 1, "totalTokens": 1})
        elif ":generateContent" in self.path:
            self.send_json(gemini_event({"text": GEMINI_ROUTING}, finishReason="STOP"))
        else:
            with contextlib.suppress(ConnectionError):  # a cancelled or killed agent
                self.converse(body)

    def converse(self, body):
        tools, directory = offered_tools(body), self.server.directory
        task = read_task(body, directory)
        messages = [("user", task), *transcript(body)]
        role, text = messages[-1]
        if not tools or "format" in (body.get("text") or {}) or "SUGGESTION MODE" in text:
            role = "housekeeping"  # the agent's own request, such as for a title
        model = body.get("model") or self.path
        keys = [self.headers[name] for name in KEY_HEADERS if name in self.headers]
        entry = {"role": role, "text": text, "model": model, "keys": keys}
        entry["notes"] = re.findall(r'Note from the chat[^"]*', json.dumps(body))
        if pictures := re.findall(r'"data": "(iVBORw0KGgo[^"]*)"', json.dumps(body)):
            entry["pictures"] = pictures  # each PNG, in base64
        with (directory / "requests.jsonl").open("ab", buffering=0) as log:
            log.write(json.dumps(entry).encode() + b"\n")
        if "APPROVAL REQUEST END" in text and self.is_review_down():
            self.send_outage(429)
            return
        if "/messages" in self.path and (limit := directory / "anthropic-limit").exists():
            self.send_usage_limit(int(limit.read_text()))
            return
        if role == "housekeeping":
            self.respond(answer_housekeeping(text, task, body), body)
            return
        refusals = {
            "usage-limit": self.send_usage_limit,
            "outage": self.send_outage,
            "refusal": lambda fields: self.send_refusal(*fields),
        }
        for name, refuse in refusals.items():
            with contextlib.suppress(FileNotFoundError):
                refuse(json.loads((directory / name).read_text()))
                return
        if ending := find_ending(body):
            chunks = ["half an answ"] if ending == "CUT" else []
            self.respond(Response(chunks, is_cut=ending == "CUT"), body)
            return
        if role != "running script" and (step := resume_task(messages, body, directory)):
            self.respond(step, body)
        else:
            self.follow_directives(messages, body)

    def follow_directives(self, messages, body):
        role, text = messages[-1]
        prompt = next(written for author, written in reversed(messages) if author == "user")
        directory = self.server.directory
        call = tool_call(text, body) if role == "user" else None
        if role == "running script":  # after 30 s, also of waiting for an approval
            self.respond(call_tool("wait", {"cell_id": text}, body), body)
            return
        done = 0
        if role == "tool":
            roles = [author for author, _ in reversed(messages)]
            done = roles[: roles.index("user")].count("tool")
            call = tool_call(" ".join(prompt.split(" NEXT ")[done:]), body)
        if call and done == prompt.count(" NEXT ") and (gate := argument("DRAFT", prompt)):
            call.input_gate = directory / gate
        if call is None and (status := number("HTTP", prompt)):
            message = argument("ERROR", prompt) or "scripted failure"
            error = {"type": "invalid_request_error", "message": message}
            if code := argument("CODE", prompt):
                error["code"] = code
            headers = [("Retry-After", str(after))] if (after := number("AFTER", prompt)) else []
            self.send_json({"type": "error", "error": error}, status, headers)
        elif role == "tool" and call:
            self.respond(call, body)
        elif role == "tool" and (conclusion := argument("THEN", prompt)):
            chunks = reply_chunks(f"SAY{{{{{conclusion}}}}} {prompt}", body, directory)
            self.respond(Response(chunks), body)
        elif role == "tool":
            self.respond(Response([f"tool result: {text[:400]}"]), body)
        else:
            asyncio.run(at(time.monotonic() + number("DELAY", text) / 1000))  # a slow model
            is_requested = call and call.tool and not call.id.startswith(SEARCH_ID)
            if is_requested and (explanation := argument("SAY", text)):
                call.chunks = [explanation]
            self.respond(call or Response(reply_chunks(text, body, directory)), body)

    def is_review_down(self):
        return (self.server.directory / "review-outage").exists()

    def respond(self, response, body):
        response.is_review_down = "safeguards" in body and self.is_review_down()
        response.model = body.get("model")  # Claude resumes a session on the model that answered
        with contextlib.suppress(FileNotFoundError):
            usage = json.loads((self.server.directory / "usage").read_text())
            response.model = usage[0] or response.model
            response.output_tokens = usage[1]
            with (self.server.directory / "paid").open("a") as log:
                log.write(f"{response.id}\n")
        events = next(stream for path, stream in STREAMS.items() if path in self.path)
        if events is anthropic_events and not body.get("stream"):
            content = [{"type": "text", "text": "".join(response.chunks)}]
            self.send_json(anthropic_message(response, content) | {"stop_reason": "end_turn"})
            return
        self.send_head(200, "text/event-stream")
        for event in events(response):
            name = f"event: {event['type']}\n" if "type" in event else ""
            self.wfile.write(f"{name}data: {json.dumps(event)}\n\n".encode())
        if events is chat_events:
            self.wfile.write(b"data: [DONE]\n\n")

    def send_usage_limit(self, resets_at):
        error = {"type": "usage_limit_reached", "plan_type": "plus", "resets_at": resets_at}
        headers = []
        if "/messages" in self.path:
            error = {"type": "rate_limit_error", "message": "scripted limit"}
            limit = {"status": "rejected", "reset": resets_at, "representative-claim": "five_hour"}
            headers = [(f"anthropic-ratelimit-unified-{k}", v) for k, v in limit.items()]
        self.send_json({"type": "error", "error": error}, 429, headers)

    def send_outage(self, status):
        if status:
            error = {"type": "overloaded_error", "message": "Overloaded"}
            self.send_json({"type": "error", "error": error}, status)

    def send_refusal(self, status, error, headers):
        if status != 200:
            self.send_json({"type": "error", "error": error}, status, headers.items())
            return
        event = {"type": "response.failed", "response": {"id": "failed", "error": error}}
        self.send_head(status, "text/event-stream")
        self.wfile.write(f"event: response.failed\ndata: {json.dumps(event)}\n\n".encode())

    def send_json(self, value, status=200, headers=()):
        self.send_head(status, "application/json", headers)
        self.wfile.write(json.dumps(value).encode())

    def send_head(self, status, content_type, headers=()):
        self.send_response(status)
        for name, value in headers:
            self.send_header(name, value)
        self.send_header("Content-Type", content_type)
        self.send_header("Connection", "close")
        self.end_headers()


def main(directory, port, handler=Handler):
    server = ThreadingHTTPServer(("127.0.0.1", int(port)), handler)
    server.directory = Path(directory)
    (server.directory / "port").write_text(str(server.server_port))
    (server.directory / "requests.jsonl").touch()  # signals that the port is open
    server.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
