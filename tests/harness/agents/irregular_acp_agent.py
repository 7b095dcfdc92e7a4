"""An ACP agent without the SDK, for the ways in which agents differ: `… STATE_DIR HABIT`.

| habit    | behaviour                                                         |
| -------- | ----------------------------------------------------------------- |
| `late`   | replays its history well after the response to `session/load`     |
| `locked` | fails the first `session/load`                                    |
| `resume` | has `session/resume` instead of `session/load`                    |

The prompt `exit` ends the process, and `always` asks for a permission that cannot be given once.
Every reply lists the session's prompts.
"""

import json
import sys
import threading
import uuid
from pathlib import Path


def write(**message):
    print(json.dumps({"jsonrpc": "2.0", **message}), flush=True)


def say(session, text):
    update = {"sessionUpdate": "agent_message_chunk", "content": {"type": "text", "text": text}}
    write(method="session/update", params={"sessionId": session, "update": update})


def prompt(state, session, text):
    if text == "exit":
        sys.exit(1)
    if text == "always":
        options = [{"optionId": kind, "kind": kind} for kind in ("allow_always", "reject_once")]
        params = {"sessionId": session, "toolCall": {"toolCallId": "1"}, "options": options}
        write(id="ask", method="session/request_permission", params=params)
        text = json.loads(input())["result"]["outcome"]["optionId"]
    with (state / session).open("a") as file:
        file.write(f"{text};")
    say(session, (state / session).read_text())


def main(state, habit):
    print("a banner that is not JSON", flush=True)
    pending_replay = None
    for line in sys.stdin:
        request, result = json.loads(line), {}
        session = request.get("params", {}).get("sessionId")
        match request.get("method"), habit:
            case "initialize", _:
                resume = {"sessionCapabilities": {"resume": {}}}
                offered = resume if habit == "resume" else {"loadSession": True}
                result = {"protocolVersion": 1, "agentCapabilities": offered}
            case "session/new", _:
                result = {"sessionId": uuid.uuid4().hex}
            case "session/load", "late":
                pending_replay = threading.Timer(0.5, say, (session, "replayed"))
                pending_replay.start()
            case "session/load", "locked" if not (state / "tried").exists():
                (state / "tried").touch()
                write(id=request["id"], error={"code": -32603, "message": "database is locked"})
                continue
            case ("session/load", "locked") | ("session/resume", "resume"):
                pass
            case "session/prompt", _:
                if pending_replay:
                    pending_replay.join()
                prompt(state, session, request["params"]["prompt"][0]["text"])
                result = {"stopReason": "end_turn"}
            case _:
                continue
        write(id=request["id"], result=result)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
