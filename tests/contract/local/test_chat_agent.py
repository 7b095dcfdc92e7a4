"""The built-in chat agent, against a scripted server and against a real model."""

import asyncio
import json
import re
import subprocess
import sys
import threading
import urllib.error
import urllib.request
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from corral.chat_agent import main as chat
from corral.local.servers.wait import until
from corral.runner.vendors.system_prompt import move_system_prompt
from tests.contract.agents import AgentChannel, house_with
from tests.contract.local.kit import Shell, visible_replies
from tests.harness.agents.model_server import llama_server
from tests.harness.bridge.homeserver import ready_to_start

FACTS = ("capital", "currency", "language", "largest city")
DATE = re.compile(r"(?:\\n\\n)?(\[Today is [^]]*\])(?:\\n\\n)?")  # in JSON


def remove_dates(body):
    text = json.dumps(body)
    return json.loads(DATE.sub("", text)) | {"dates": DATE.findall(text)}


@contextmanager
def model_api(respond, show=lambda _: (404, {})):
    """Serve `respond(body) -> (status, body[, headers])`. Yields the URL and each request's texts.

    The response's body is a JSON value, or bytes, or an iterator of bytes.
    `show` responds to Ollama's `/api/show`. The date is removed, and put in the body's `dates`.
    """
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if self.path == "/api/show":
                status, answer, *headers = show(body)
            else:
                assert self.path == "/v1/chat/completions"
                body = remove_dates(body)
                requests.append([message["content"] for message in body["messages"]])
                status, answer, *headers = respond(body | {"headers": self.headers})
            self.send_response(status)
            for name, value in dict(*headers).items():
                self.send_header(name, value)
            self.end_headers()
            if not isinstance(answer, Iterator):
                answer = [answer if isinstance(answer, bytes) else json.dumps(answer).encode()]
            with suppress(ConnectionError):
                self.wfile.writelines(answer)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()


async def read_room(shell):
    async with shell.room() as room:
        return await visible_replies(*room)


def completion(text, finish="stop", tokens=None, **message):
    choice = {"message": {"role": "assistant", "content": text, **message}, "finish_reason": finish}
    usage = tokens and {"prompt_tokens": tokens[0], "completion_tokens": tokens[1]}
    return 200, {"choices": [choice], "usage": usage}


def ask(url, channel, text):
    channel.mkdir(exist_ok=True)
    return subprocess.run(
        [sys.executable, "-IS", chat.__file__, "--url", url, "--model", "m"],
        env={"CORRAL_CHANNEL_DIR": str(channel), "CORRAL_TURN_ID": text},
        input=text, capture_output=True, text=True,
    )  # fmt: skip


@pytest.mark.suite("ci")
def test_each_channel_has_its_own_history_which_shrinks_to_fit(tmp_path):
    def small_context(body):
        if len(body["messages"]) > 3:
            return 400, {"error": "context exceeded"}
        return completion(body["messages"][-1]["content"].upper())

    with model_api(small_context) as (url, requests):
        assert ask(url, tmp_path / "1", "a").stdout == "A"
        assert ask(f"{url}/v1/", tmp_path / "2", "ü").stdout == "Ü"
        assert ask(f"{url}/v1/chat/completions", tmp_path / "1", "b").stdout == "B"
        assert ask(url, tmp_path / "1", "b").stdout == "B"  # the same turn, resumed
        assert ask(url, tmp_path / "1", "c").stdout == "C"
    assert ["".join(request) for request in requests] == ["a", "ü", "aAb", "aAbBc", "bBc"]


@pytest.mark.suite("quick")
def test_a_failure_names_its_cause_on_standard_error(tmp_path):
    with model_api(lambda _: (404, {"error": "no such model"})) as (url, _):
        failed = ask(url, tmp_path, "a")
    assert (failed.returncode, failed.stdout) == (1, "")
    assert "no such model" in failed.stderr
    assert failed.stderr.endswith(f"\ncorral-ran: nothing\ncorral-cause: {chat.NO_MODEL}\n")


async def test_a_server_that_never_finishes_is_named_before_the_turn_times_out():
    def keep_alive():
        while not done.wait(0.1):
            yield b"\n"

    done = threading.Event()
    with model_api(lambda _: (200, keep_alive())) as (url, _):
        command = [sys.executable, "-IS", chat.__file__, "--url", url, "--model", "m"]
        try:
            async with house_with(
                {"kind": "exec", "command": command, "turn_timeout_s": 9}
            ) as house:
                await house.start()
                notice = await AgentChannel(house).say("hi")
        finally:
            done.set()
    assert chat.TIMED_OUT in notice.content.decode()


@pytest.mark.timeout(600)
def test_the_room_and_the_doctor_name_the_cause(reachable):
    ready_to_start()
    shell = Shell(reachable)
    errors = {
        "key": (401, {"error": {"message": "Incorrect API key provided: s3cret"}}),
        "long": (400, {"error": {"type": "exceed_context_size_error"}}),
        "busy": (503, {}, {"Retry-After": "1500"}),
    }

    def respond(body):
        return errors.get(body["messages"][-1]["content"]) or completion("Hello.")

    def fail(text, cause, times=1):
        for _ in range(times):
            with shell.start("say", text) as say:
                assert cause in say.communicate()[0]

    def is_diagnosed(cause):
        with shell.start("doctor") as doctor:
            return cause in " ".join(doctor.communicate()[0].split())

    with ExitStack() as server:
        url, requests = server.enter_context(model_api(respond))
        with shell.up("--bridge", "--model-url", url, "--model", "m", "--system", "-terse"):
            assert shell.say("hi") == "Hello."
            assert requests == [["-terse", "hi"]]
            assert shell.say("!model").startswith("The model is")
            with shell.start("say", "busy") as say:
                notice = say.communicate()[0]
            assert "unavailable; the server asks to wait 25 minutes, until " in notice
            assert "!retry at " in notice
            assert "may have run" in notice
            assert shell.say("hi") == "Hello."
            fail("long", chat.TOO_LONG)
            until(lambda: is_diagnosed(chat.TOO_LONG), 60, "the doctor to warn")
            shell.run("doctor")  # one sender's mistake is no fault
            assert shell.say("hi") == "Hello."
            until(lambda: not is_diagnosed(chat.TOO_LONG), 60, "the warning to end")
            fail("long", chat.TOO_LONG, times=3)
            until(lambda: is_diagnosed("its last 3 runs failed"), 60, "a fault")
            until(lambda: is_diagnosed(chat.TOO_LONG), 60, "the doctor to name the length")
            fail("key", f"{chat.BAD_KEY}) Nothing ran this time.\n\nSend !retry")
            until(lambda: is_diagnosed(chat.BAD_KEY), 60, "the doctor to name the key")
            server.close()
            fail("hi", chat.UNREACHABLE)
            until(lambda: is_diagnosed(chat.UNREACHABLE), 60, "the doctor to name the server")


@pytest.mark.parametrize("flags", [[], ["--sandbox", "--save"]])
def test_the_system_prompt_is_in_no_command_line(reachable, flags):
    shell = Shell(reachable)
    link = f"https://example.org/{uuid.uuid4().hex}"  # a secret in any other variable
    exposed = []

    def respond(body):
        for file in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                if link.encode() in file.read_bytes():
                    exposed.append(file)
        return completion(body["messages"][0]["content"])

    with model_api(respond) as (url, _):
        for options in ([*flags, "--model-url", url, "--model", "m", "--system", link], []):
            with shell.up(*options):
                assert shell.say("hi") == link
    assert exposed == []
    for file in [*shell.glob("*.json"), *shell.glob("*.toml")]:
        if link in file.read_text():
            assert any(not path.stat().st_mode & 0o077 for path in (file, file.parent))


@pytest.mark.suite("quick")
def test_only_this_installations_agent_gets_its_system_prompt_in_a_variable():
    installed = str(Path(sys.executable).with_name("corral-chat"))
    for option in (["--system", "a b"], ["--system=old", "--system=a b"]):
        for own in ([installed], ["python3", chat.__file__], [sys.executable, "-m", chat.__name__]):
            moved = move_system_prompt([*own, *option, "--model=m"], None)
            assert moved == ((*own, "--model=m"), {chat.SYSTEM_VARIABLE: "a b"})
        for other in (["llm"], ["/old/corral-chat"], ["python3", "/old/local/agents/chat.py"]):
            assert move_system_prompt([*other, *option], None) == ((*other, *option), {})


@pytest.mark.suite("ci")
def test_a_chat_gets_its_date_and_a_long_answer_as_a_file(reachable):
    ready_to_start()
    shell = Shell(reachable)
    settings = '[bridge]\ntime_zone = "Asia/Tokyo"\n[agents.scout]\nmodel = "m"\nmodel_url = '

    def respond(body):
        return completion(body["dates"][0] + "\nA line of the answer." * 4_500)

    with model_api(respond) as (url, _), ExitStack() as stack:
        file = shell.folder / "tokyo.toml"
        file.write_text(f'{settings}"{url}"\n')
        stack.enter_context(shell.up("--config", str(file)))
        shell.say("What is today's date?")
        [messages] = asyncio.run(read_room(shell)).values()
    assert messages[-1] == "reply.md"
    reply = "".join(messages)
    assert "Asia/Tokyo" in reply
    assert "All of it is in reply.md" in reply


async def test_the_model_is_told_who_speaks_only_in_a_group():
    with model_api(lambda _: completion("Hello.")) as (url, requests):
        command = [sys.executable, "-IS", chat.__file__, "--url", url, "--model", "m"]
        async with house_with({"kind": "exec", "command": command}) as house:
            await house.start()
            for group in (True, False):
                await AgentChannel(house, group=group).say("hi", sender="@ann:example.org")
    assert requests == [["Message from @ann:example.org:\nhi"], ["hi"]]


@pytest.mark.timeout(900)
def test_twenty_messages_are_answered_once_although_everything_is_killed_six_times(reachable):
    ready_to_start()
    shell, killed = Shell(reachable), set()

    def respond(body):
        """Kill all of Corral's processes while the model works on every third message."""
        number = int(body["messages"][-1]["content"].split()[-1])
        if number % 3 == 2 and number not in killed:
            killed.add(number)
            shell.kill("bridge", "gateway", "daemon", "runner")
        return completion(f"answer {number}")

    with model_api(respond) as (url, _), shell.up("--bridge", "--model-url", url, "--model", "m"):
        for number in range(20):
            assert shell.say(f"question {number}") == f"answer {number}"
        replies = asyncio.run(read_room(shell))
    assert shell.printed.count("ended (status -9)") == 6 * 4
    assert replies == {f"@scout question {n}": [f"answer {n}"] for n in range(20)}


@pytest.mark.timeout(1200)
def test_a_real_model_replies_once_although_the_services_are_killed(reachable):
    ready_to_start()
    shell, generated = Shell(reachable), []
    questions = ["What is the capital of France?", "And of Italy?", "And of Spain?"]

    def relay(body):
        """Stream from the model, to kill at the first token of its second reply."""
        del body["headers"]
        body |= {"stream": True, "temperature": 0, "max_tokens": 24}
        request = urllib.request.Request(f"{model}/v1/chat/completions", json.dumps(body).encode())  # noqa: S310
        tokens = []
        with urllib.request.urlopen(request) as stream:  # noqa: S310
            for line in stream:
                if line.startswith(b"data: {"):
                    tokens.append(json.loads(line[6:])["choices"][0]["delta"].get("content") or "")
                    if len(generated) == len(tokens) == 1:
                        shell.kill("bridge", "gateway", "daemon")
        generated.append("".join(tokens).strip())
        return completion(generated[-1])

    with (
        llama_server() as model,
        model_api(relay) as (url, requests),
        shell.up("--bridge", "--model-url", url, "--model", "smol"),
    ):
        for question in questions:
            shell.say(question)
        replies = asyncio.run(read_room(shell))
    assert "Paris" in generated[0]
    assert requests[1] == [questions[0], generated[0], questions[1]]
    assert shell.printed.count("ended (status -9)") == 3
    assert replies == {f"@scout {q}": [a] for q, a in zip(questions, generated, strict=True)}


@pytest.mark.timeout(1200)
async def test_a_real_model_with_a_small_context_gives_no_unmarked_cut_and_no_blank_reply():
    countries = ["France", "Italy", "Spain", "Japan", "Egypt", "Peru", "Kenya", "Chile"]
    questions = [f"What is the {fact} of {country}?" for fact in FACTS for country in countries]
    # First, because with a history the story is generated again each time the history is halved.
    story = "Write a very long story about a dragon."
    answers, refusals = [], []

    def relay(body):
        """Record what llama.cpp returns."""
        del body["headers"]
        data = json.dumps(body | {"temperature": 0}).encode()
        try:
            with urllib.request.urlopen(f"{model}/v1/chat/completions", data) as response:  # noqa: S310
                answer = json.load(response)
        except urllib.error.HTTPError as error:
            refusals.append(error.code)
            with error:
                return error.code, error.read()
        choice = answer["choices"][0]
        answers.append((choice["message"]["content"].strip(), choice["finish_reason"]))
        return 200, answer

    with llama_server(context_tokens=256) as model, model_api(relay) as (url, _):
        command = [sys.executable, "-IS", chat.__file__, "--url", url, "--model", "smol"]
        async with house_with({"kind": "exec", "command": command}) as house:
            await house.start()
            conversation, marked, recovered = AgentChannel(house), 0, 0
            for question in [story, *questions]:
                answers.clear()
                reply = await conversation.say(question)
                text, mark, _ = reply.content.decode().partition(chat.CUT_NOTE)
                assert reply.slot == "reply"
                assert text.strip()
                assert (text.strip(), "length" if mark else "stop") in answers
                marked += bool(mark)
                recovered += not mark and answers[0][1] == "length"
            assert marked
            assert recovered
            refusals.clear()
            notice = await conversation.say("word " * 1000)
            assert refusals
            assert chat.TOO_LONG in notice.content.decode()
            await conversation.say("/clear")
            assert b"Paris" in (await conversation.say(questions[0])).content
