"""An ACP agent in Claude's place, which runs the shell commands that its model asks for."""

import json
import os
import subprocess
import sys
import urllib.error
import urllib.request

MODES = {"currentModeId": "default", "availableModes": [{"id": "default"}, {"id": "auto"}]}


def send(**message):
    sys.stdout.write(json.dumps({"jsonrpc": "2.0", **message}) + "\n")
    sys.stdout.flush()


def ask_model(messages):
    request = urllib.request.Request(  # noqa: S310  the URL is the key proxy's
        f"{os.environ['ANTHROPIC_BASE_URL']}/v1/messages",
        json.dumps({"model": "claude-opus-4-5", "max_tokens": 1024, "messages": messages}).encode(),
        {"X-Api-Key": os.environ["ANTHROPIC_API_KEY"], "Content-Type": "application/json"},
    )
    with urllib.request.urlopen(request) as response:  # noqa: S310
        return json.load(response)["content"][0]


def work(prompt, session):
    """Run the model's commands, and return its last words."""
    messages = [{"role": "user", "content": prompt}]
    while (block := ask_model(messages))["type"] == "tool_use":
        done = subprocess.run(
            ["sh", "-c", block["input"]["command"]],
            cwd=session["cwd"],
            env=os.environ | {"MODE": session["mode"]},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        result = {"type": "tool_result", "tool_use_id": block["id"], "content": done.stdout}
        messages += [
            {"role": "assistant", "content": [block]},
            {"role": "user", "content": [result]},
        ]
    return block["text"]


def respond(method, params, session):
    match method:
        case "initialize":
            return {"result": {"protocolVersion": 1}}
        case "session/new":
            session.update(cwd=params["cwd"], mode="default")
            return {"result": {"sessionId": os.urandom(4).hex(), "modes": MODES}}
        case "session/set_mode":
            session["mode"] = params["modeId"]
            return {"result": {}}
        case "session/prompt":
            try:
                text = work([block for block in params["prompt"] if "text" in block], session)
            except urllib.error.HTTPError as error:
                return {"error": {"code": -32603, "message": f"API Error: {error.code}"}}
            content = {"type": "text", "text": text}
            update = {"sessionUpdate": "agent_message_chunk", "content": content}
            send(
                method="session/update", params={"sessionId": params["sessionId"], "update": update}
            )
            return {"result": {"stopReason": "end_turn"}}
        case _:
            return {"error": {"code": -32601, "message": "Method not found"}}


def main():
    session = {}
    for request in map(json.loads, sys.stdin):
        if "id" in request:
            send(id=request["id"], **respond(request["method"], request.get("params"), session))


if __name__ == "__main__":
    main()
