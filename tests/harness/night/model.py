"""The scripted model for nights: `model.py DIRECTORY PORT`.

A prompt names a task as `TASK-SEED-NAME`. The model takes the first step whose result its request
lacks, so it repeats one only if the agent has forgotten it. DIRECTORY/SEED has that night's tasks,
gates, current fault and log, so nights do not disturb one another.
A follow-up's prompt names no task, so the model first adds one to it.
"""

import contextlib
import fcntl
import json
import re
import select
import sys
import time

from corral.local.servers.wait import until
from corral.runner.acp.session import unfinished_tasks
from corral.runner.replies.quiet import QUIET_REPLY
from tests.harness.agents import scripted_model
from tests.harness.agents.scripted_model import Response, call_tool, offered_tools, transcript
from tests.harness.night.plans import BACKGROUND, DELEGATED, HALT, PREVIEW, REPORT, TESTS, TIMERS
from tests.harness.night.pull_plans import FOLLOW_UPS

TASK = re.compile(r"TASK-(\d+)-([a-z]+)")
FOLLOW_UP = re.compile(r"follows pull request \d+, whose branch `corral/(\w+)`")
CAUSES = {"conflict": "It conflicts", "failed": "commit has failed", "review": "has a new review"}
RETRY = "Go on with your follow-up"
CALL_OFFS = ("[Request interrupted by user", unfinished_tasks.NOTE)
CALLS_MAX = 4  # of one step
LIMIT_S = 9_000  # from the start of the night. No other wait is as long.
MENTIONS = {}  # in the last request, by night and step
LOGGED = set()  # the follow-ups' prompts and reviews, by night
ERRORS = {
    "throttle": (429, {"type": "rate_limit_error", "code": "rate_limit_exceeded"}, "Too fast"),
    "outage": (529, {"type": "overloaded_error"}, "Overloaded"),
    "incurable": (400, {"type": "invalid_request_error"}, "Your credit balance is too low"),
}


class Request:
    """One request to the model, and what its history says about the night in `folder`."""

    def __init__(self, body, folder):
        self.body = body
        self.folder = folder
        self.text = json.dumps(body)
        self.messages = list(transcript(body))
        items = body.get("messages") or body["input"]
        self.told = str([item for item in items if item.get("role") in ("user", "system")])
        self.tasks = []  # of the latest prompt
        self.since_prompt = []
        for role, text in self.messages:
            self.since_prompt.append((role, text))
            if role == "user" and TASK.search(text):
                self.tasks = [name for _, name in TASK.findall(text)]
                self.since_prompt = []

    def log(self, what, subject):
        with (self.folder / "model.log").open("a") as log:
            log.write(f"{time.time()} {what} {subject}\n")

    def log_news(self, what, steps):
        """Log the steps that anybody but the model has newly spoken of."""
        for step in steps:
            count = self.told.count(f"step {step}")
            if count > MENTIONS.get((self.folder, step), 0):
                self.log(what, step)
            MENTIONS[self.folder, step] = count

    def choose_step(self):
        """Return the task that the request is for, and its next step if it has one."""
        steps = self._read_steps()
        if self._is_called_off():
            return "dropped", None
        for task in self.tasks:
            for step in steps[task]:
                if not self._is_done(step):
                    return task, step
        if self._may_end_quietly():
            return "none", None
        if not self._has_answered():
            return self.tasks[-1], None
        if not self._was_woken_by(TESTS):
            return "none", None
        if self._has_finished(TESTS) and not self._is_done(REPORT):
            return "main", REPORT
        return "main", None

    def _read_steps(self):
        steps = json.loads((self.folder / "tasks.json").read_text())
        for task in set(self.tasks) & set(FOLLOW_UPS):
            # A kill before the push finds the agent by the clone of the step before it.
            first = "show" if f"-{task} for review" in self.text else "look"
            steps[task] = [f"{task}_{first}", f"{task}_push"]
        return steps

    def _is_called_off(self):
        """Whether it was told to leave its latest task. Otherwise any wake continues that."""
        since_task = self.text.rpartition(f"TASK-{self.folder.name}-")[2]
        return any(words in since_task for words in CALL_OFFS)

    def _may_end_quietly(self):
        """Whether a retry has told it that the chat has the answer which it gave before."""
        _, answer, since = self.text.rpartition(f"DONE-{self.tasks[-1]}")
        return bool(answer) and unfinished_tasks.MAY_END in since

    def _was_woken_by(self, step):
        """Claude merges a failed turn's message into the next, so look at all of their text."""
        return f"step {step}" in self.text.rpartition("DONE-")[2]

    def _has_finished(self, step):
        return "finished" in (self.folder / f"{step}.marker").read_text()

    def _has_answered(self):
        return any(role == "assistant" and "DONE-" in text for role, text in self.since_prompt)

    def _is_done(self, step):
        calls = set(re.findall(rf"call_{step}_\w+", self.text))
        if step in (*BACKGROUND, *TIMERS, HALT):
            return bool(calls)
        return f"RESULT-{step}" in self.text or len(calls) >= CALLS_MAX

    def answer(self, task):
        if task == "helper":
            return Response([f"RESULT-{DELEGATED}" if self._has_finished(DELEGATED) else "Failed"])
        if self._may_end_quietly() and not self._has_answered():
            return Response([QUIET_REPLY])
        if self._has_answered() or task not in self.tasks:
            return Response([f"NOTED-{len(self.messages)}"])
        for name in self.tasks:
            self.log("answered", name)
        return Response([" ".join(f"DONE-{name}" for name in self.tasks)])

    def call_step(self, step):
        command = f"{self.folder}/step {step}"
        is_background = step in BACKGROUND
        if step == HALT:
            until((self.folder / f"{PREVIEW}.marker").exists, 60, "the server to start")
            tool = "TaskStop"
            arguments = {"task_id": re.findall(r"background with ID: (\w+)", self.text)[-1]}
            self.log("halted", PREVIEW)
        elif step in TIMERS:
            tool = "ScheduleWakeup"
            gate = f"{self.folder}/{step}.gate"  # only the stub waits for it
            arguments = {"delaySeconds": 60, "prompt": f"Time for step {step}", "reason": gate}
            self.log("set", step)
        elif step == DELEGATED and self.tasks != ["helper"]:
            tool, arguments = self._delegate(f"TASK-{self.folder.name}-helper: {command}")
        elif "Bash" in offered_tools(self.body):
            tool = "Bash"
            arguments = {"command": command, "run_in_background": is_background}
        else:
            tool = "exec_command"
            arguments = {
                "cmd": command,
                "yield_time_ms": 500 if is_background else 30_000,
                "sandbox_permissions": "require_escalated",
                "justification": "Scripted",
            }
        response = call_tool(tool, arguments, self.body)
        if not response.id.startswith(scripted_model.SEARCH_ID):
            response.id = f"call_{step}_{response.id[:12]}"
        return response

    def _delegate(self, prompt):
        if "Bash" in offered_tools(self.body):
            return "Agent", {"description": "helper", "prompt": prompt, "run_in_background": False}
        if any(role == "tool" and "/helper" in text for role, text in self.since_prompt):
            return "wait_agent", {"timeout_ms": 600_000}
        name = f"helper_{len(self.messages)}"
        return "spawn_agent", {"task_name": name, "fork_turns": "none", "message": prompt}


def name_follow_ups(body, directory):
    """Add its task to each follow-up's prompt. Log each prompt, and each review, at first sight.

    A retry keeps the task of the prompt before it, if that is unanswered and has the same causes.
    """
    names = iter(FOLLOW_UPS)
    folder = None
    task = ""
    open_causes = ""
    news = []
    for index, message in enumerate(body.get("messages", ())):
        text = json.dumps(message)
        if message["role"] == "user" and (prompt := FOLLOW_UP.search(text)):
            folder = directory / (directory / f"{prompt[1]}.seed").read_text().strip()
            causes = ",".join(kind for kind, words in CAUSES.items() if words in text)
            if RETRY not in text or causes != open_causes:
                task = next(names)
            open_causes = causes
            purpose = "review" if "review" in causes else "checks"
            message["content"][-1]["text"] += f" TASK-{folder.name}-{task} for {purpose}"
            news.append((index, f"{'resumed' if RETRY in text else 'prompted'} {task} {causes}"))
        elif f"DONE-{task}" in text:
            open_causes = ""
        elif folder:
            news += [(index, f"shown {task} {one}") for one in re.findall(r"REMARK-\w+", text)]
    for index, line in news:
        if (folder, index, line) not in LOGGED:
            LOGGED.add((folder, index, line))
            with (folder / "model.log").open("a") as log:
                log.write(f"{time.time()} {line}\n")


def cut_stream():
    yield "half an answ"
    raise ConnectionAbortedError


class Handler(scripted_model.Handler):
    def follow_directives(self, messages, body):
        name_follow_ups(body, self.server.directory)
        named = TASK.search(str(list(transcript(body))))
        if named is None or messages[-1][0] == "running script":
            super().follow_directives(messages, body)
            return
        request = Request(body, self.server.directory / named[1])
        task, step = request.choose_step()
        request.log_news("fired", TIMERS)
        request.log("asked", step or task)
        if self.refuse(request):
            return
        with (
            contextlib.suppress(FileNotFoundError),
            (request.folder / f"{step}.hold").open() as gate,
        ):
            request.log("held", step)
            fcntl.flock(gate, fcntl.LOCK_SH)
        has_hung_up, _, _ = select.select([self.connection], [], [], 0)
        if has_hung_up or self.refuse(request):
            return
        request.log_news("heard", BACKGROUND)
        self.respond(request.call_step(step) if step else request.answer(task), body)

    def refuse(self, request):
        """Return whether the night has a fault, which the request has then met."""
        fault = next((file.stem for file in request.folder.glob("*.fault")), None)
        if fault is None or request.tasks == ["helper"]:
            return False
        if fault == "limit":
            resets_at = int((request.folder / "tasks.json").stat().st_mtime) + LIMIT_S
            request.log("refused", f"limit {resets_at}")
            self.send_usage_limit(resets_at)
            return True
        request.log("refused", fault)
        if fault == "cut":
            self.respond(Response(cut_stream()), request.body)
        else:
            status, error, message = ERRORS[fault]
            self.send_refusal(status, error | {"message": message}, {})
        return True


if __name__ == "__main__":
    scripted_model.main(*sys.argv[1:], handler=Handler)
