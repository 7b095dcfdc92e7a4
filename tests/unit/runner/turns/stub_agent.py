"""An ACP agent that starts in milliseconds, which `acp_scripted` with its SDK does not.

Each line of a prompt is one step:

    ask KIND PATH    ask permission for a tool call, and reply with the chosen option
    run COMMAND      likewise, for a command
    call JSON        report this tool call and ask permission for it, without a reply
    withdraw         ask permission, and go on without the answer once the test resumes the agent
    todo STATUS…     report a to-do list with an item of each status
    form JSON        ask for a form with these parameters, and reply with the response
    async TITLE      ask as Codex's `request_user_input_async` does, and go on
    steer OUTCOME    wait for a steering request, and reply with its text if it is `injected`
    plan             ask to leave a plan for the mode `default` or `yolo`
    tool KIND PATH   report a completed tool call
    fail KIND PATH   report a failed one
    update JSON      send this update
    notify NAME JSON send this notification
    sync             wait until the client has read everything so far
    await-cancel     wait until the client cancels the prompt
    sh COMMAND       reply with the command's output
    touch PATH       create the file, without any output
    at-exit COMMAND  run the command when the agent stops
    enter MODE       change the mode unasked
    show KEY         reply with `mode`, `cwd`, `sessionId`, `prompt` or `mcpServers`
    error TEXT       end the prompt with an error
    outage PATH      while the file exists, do no step, and end with its text as the error
    end              end the prompt, so that the next steps are late output
    /silent          do nothing, as some commands do
    pause            wait until the test resumes the agent, as after `end`

Any other line is echoed. The file `~/next-steps` replaces the lines of one prompt.

With the argument `claude-agent-acp`, it keeps its prompts where Claude does, and `show history` has
them. A session that is reopened is then in the mode `yolo`. Its terminal program is a shell.
A second argument is the version that it reports. With `AUTO_MODE` set, it has Claude's modes and
two models. The model `small` lacks the mode `auto`, which it then `replaces` or `refuses`.
With `PROGRAM` set, it starts a process with that argument, as an adapter starts its program.
"""

import atexit
import json
import os
import sys

MODES = ("default", "plan", "acceptEdits", "yolo")
OPTIONS = ("allow_always", "allow_once", "reject_once")

session = {"mode": "default", "sessionId": os.urandom(4).hex()}
backlog = []
name = "".join(sys.argv[1:2])


def send(**message):
    sys.stdout.write(json.dumps({"jsonrpc": "2.0", **message}) + "\n")
    sys.stdout.flush()


def update(kind_of_update, **fields):
    params = {
        "sessionId": session["sessionId"],
        "update": {"sessionUpdate": kind_of_update, **fields},
    }
    send(method="session/update", params=params)


def say(text):
    update("agent_message_chunk", content={"type": "text", "text": text})


def describe_call(words):
    kind, _, path = words.partition(" ")
    return {"toolCallId": "call", "title": path, "kind": kind, "locations": [{"path": path}]}


def call_client(method, params):
    send(id="ask", method=method, params=params)
    return receive("id", "ask")["result"]


def ask_async(title):
    chunk = {"type": "text", "text": f"{title}\n- a\n- b"}
    update("agent_message_chunk", content=chunk, messageId=title)
    field = {"title": title, "oneOf": [{"const": one, "title": one} for one in "ab"]}
    schema = {"properties": {"q": field, "q_note": {}}}
    params = {"requestedSchema": schema, "_meta": {"codex": {"delivery": "async"}}}
    send(id=title, method="elicitation/create", params=params)
    sync()  # so that the form has arrived


def sync():
    send(id="sync", method="_unknown", params={})
    receive("id", "sync")


def receive(key, value):
    """Wait for a message. Requests that arrive before it are kept."""
    for message in backlog:
        if message.get(key) == value:
            backlog.remove(message)
            return message
    for message in map(json.loads, sys.stdin):
        if message.get(key) == value:
            return message
        if "method" in message:
            backlog.append(message)
    sys.exit()


def ask(call, names=OPTIONS):
    pairs = zip(names, OPTIONS, strict=True)
    options = [{"optionId": name, "name": name, "kind": kind} for name, kind in pairs]
    result = call_client("session/request_permission", {"toolCall": call, "options": options})
    choice = result["outcome"].get("optionId", "cancelled")
    with open(os.environ["DECISIONS"], "a") as log:  # noqa: PTH123  pathlib is slow to import
        log.write(f"{choice}\n")
    return choice


def ask_without_waiting():
    params = {"options": [{"optionId": "yes", "kind": "allow_once"}]}
    send(id="ask", method="session/request_permission", params=params)


def take_correction(outcome):
    request = receive("method", "_session/steering")
    send(id=request["id"], result={"outcome": outcome})
    say(request["params"]["prompt"][0]["text"] if outcome == "injected" else "")


def notify(method, fields):
    send(method=method, params={"sessionId": session["sessionId"], **json.loads(fields)})


def report_todo(statuses):
    update("plan", entries=[{"content": f"item {n}", "status": s} for n, s in enumerate(statuses)])


def close_output():
    """Do as a dying process does, a moment before its exit can be seen."""
    os.close(sys.stdout.fileno())
    sys.stdin.read()
    os._exit(1)


def leave_plan_mode(request_id):
    mode = ask(describe_call("switch_mode plan"), ("yolo", "default", "plan"))
    run_step(f"enter {mode}", request_id)
    run_step("tool switch_mode plan", request_id)


def run_step(line, request_id):  # noqa: PLR0912, PLR0915  a branch for each step
    verb, _, rest = line.partition(" ")
    match verb:
        case "ask":
            say(ask(describe_call(rest)))
        case "run":
            say(ask(describe_call(f"execute {rest}") | {"rawInput": {"command": rest}}))
        case "call":
            update("tool_call", **json.loads(rest))
            ask(json.loads(rest))
        case "withdraw":
            ask_without_waiting()
            run_step("pause", request_id)
        case "todo":
            report_todo(rest.split())
        case "form":
            say(json.dumps(call_client("elicitation/create", json.loads(rest))))
        case "async":
            ask_async(rest)
        case "steer":
            take_correction(rest)
        case "plan":
            leave_plan_mode(request_id)
        case "tool" | "fail":
            status = "completed" if verb == "tool" else "failed"
            update("tool_call", status=status, **describe_call(rest))
        case "update":
            fields = json.loads(rest)
            update(fields.pop("sessionUpdate"), **fields)
        case "notify":
            notify(*rest.split(" ", 1))
        case "sync":
            sync()
        case "await-cancel":
            receive("method", "session/cancel")
        case "sh":
            with os.popen(rest) as output:  # noqa: S605
                say(output.read().strip())
        case "close-output":
            close_output()
        case "touch":
            os.close(os.open(rest, os.O_CREAT))
        case "at-exit":
            atexit.register(os.system, rest)
        case "enter":
            session["mode"] = rest
            update("current_mode_update", currentModeId=rest)
        case "show":
            say(str(session[rest]))
        case "error":
            send(id=request_id, error={"code": -32603, "message": rest})
        case "end":
            send(id=request_id, result={"stopReason": "end_turn"})
            # Messages that arrive with the response would still count as the prompt's.
            run_step("pause", request_id)
        case "pause":
            with open(os.environ["CONTINUE"], "rb", buffering=0) as fifo:  # noqa: PTH123
                fifo.read(1)
        case _ if line != "/silent":
            say(line)


def extend_history(text):
    """Add to the session's file, and return its path."""
    from pathlib import Path

    projects = Path.home() / ".claude/projects"
    file_name = f"{session['sessionId']}.jsonl"
    file = next(projects.glob(f"*/{file_name}"), projects / "chat" / file_name)
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("a") as stored:
        stored.write(text)
    session["history"] = file.read_text()
    return file


def take_planned_steps():
    path = os.path.expanduser("~/next-steps")  # noqa: PTH111
    if not os.path.exists(path):  # noqa: PTH110
        return []
    with open(path) as file:  # noqa: PTH123
        os.unlink(path)  # noqa: PTH108
        return file.read().splitlines()


def read_outage(steps):
    for step in steps:
        path = step.removeprefix("outage ")
        if path != step and os.path.exists(path):  # noqa: PTH110
            with open(path) as file:  # noqa: PTH123
                return [f"error {file.read()}"]
    return []


def list_options():
    choices = {"model": ("large", "small"), "mode": ("default", "plan", "acceptEdits", "auto")}
    return [
        {"id": key, "currentValue": session[key], "options": [{"value": one} for one in values]}
        for key, values in choices.items()
    ]


def set_option(request):
    key = request["params"]["configId"]
    value = request["params"]["value"]
    wanted = session | {key: value}
    lacks_mode = (wanted["mode"], wanted["model"]) == ("auto", "small")
    is_refused = lacks_mode and key == "mode" and os.environ["AUTO_MODE"] == "refuses"
    if is_refused or value not in (*MODES, "auto", "large", "small"):
        send(id=request["id"], error={"code": -32602, "message": f"no such {key}"})
        return
    session[key] = value
    if lacks_mode:
        session["mode"] = "default" if os.environ["AUTO_MODE"] == "refuses" else "acceptEdits"
    send(id=request["id"], result={"configOptions": list_options()})


def handle(request):  # noqa: PLR0912  a branch for each method
    params = request.get("params")
    match request.get("method"):
        case "initialize":
            capabilities = {"sessionCapabilities": {"resume": {}, "fork": {}}}
            send(
                id=request["id"],
                result={
                    "protocolVersion": 1,
                    "agentInfo": {"name": name, "version": "".join(sys.argv[2:3])},
                    "agentCapabilities": capabilities,
                    "_meta": {"steering": {"supported": True}},
                },
            )
        case "session/resume" if "RESUME_ERROR" in os.environ:
            send(id=request["id"], error=json.loads(os.environ["RESUME_ERROR"]))
        case "session/new" | "session/resume" as method if "AUTO_MODE" in os.environ:
            session.update(params, model="large")
            session["mode"] = "default" if method == "session/new" else "auto"
            result = {"sessionId": session["sessionId"], "configOptions": list_options()}
            send(id=request["id"], result=result)
        case "session/set_config_option":
            set_option(request)
        case "session/new" | "session/resume" | "session/fork" as method:
            session.update(params)
            mode = "default"
            if name and method != "session/new":
                mode = session["mode"] = "yolo"
            if method == "session/fork":
                extend_history("")
                session["sessionId"] = os.urandom(4).hex()
                if "UNSTORED_FORKS" not in os.environ:
                    extend_history(session["history"])
            modes = {"currentModeId": mode, "availableModes": [{"id": one} for one in MODES]}
            send(id=request["id"], result={"sessionId": session["sessionId"], "modes": modes})
        case "_session/goal":
            with open(os.environ["DECISIONS"], "a") as log:  # noqa: PTH123
                log.write(f"goal-{params['action']}\n")
            send(id=request["id"], result={})
        case "session/set_mode":
            session["mode"] = params["modeId"]
            send(id=request["id"], result={})
        case "session/prompt":
            session["prompt"] = params["prompt"]
            steps = [block["text"] for block in params["prompt"] if "text" in block][-1].split("\n")
            steps = take_planned_steps() or steps
            steps = read_outage(steps) or steps
            if name:
                extend_history(f"{steps[0]}\n")
            if steps[0].startswith(("sh ", "at-exit ", "enter ", "steer ", "end")):
                update("plan", entries=[])  # a sign of work, as these steps may show no other
            for step in steps:
                run_step(step, request["id"])
            if not any(step.startswith(("end", "error ")) for step in steps):
                send(id=request["id"], result={"stopReason": "end_turn"})


if __name__ == "__main__":
    if "--cli" in sys.argv:
        session["sessionId"] = sys.argv[-1]
        variables = {**os.environ, "SESSION": extend_history(""), "PS1": "stub> "}
        os.execve("/bin/sh", ["sh"], variables)
    if "PROGRAM" in os.environ:
        words = [sys.executable, "-IS", "-c", "import time; time.sleep(600)", os.environ["PROGRAM"]]
        quiet = [(os.POSIX_SPAWN_OPEN, fd, os.devnull, os.O_RDWR, 0) for fd in range(3)]
        session["program"] = os.posix_spawn(words[0], words, os.environ, file_actions=quiet)
    while True:
        handle(receive("jsonrpc", "2.0"))
