"""Turns of the built-in chat agent, against the documented responses of several servers."""

import argparse
import base64
import email.utils
import json
import random
import re
import socket
import subprocess
import sys
import time
import uuid
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from corral.chat_agent import dates as chat_date
from corral.chat_agent import main as chat
from corral.chat_agent.overflow import OVERFLOW_NOTE
from corral.core.wire.released_texts import find_reset
from corral.local.stack.own_agent import Chat
from corral.runner.protocol.messages import RunOutcome, RunResult
from corral.runner.replies.failure_cause import add_cause
from corral.runner.replies.redaction import Secrets
from tests import suites
from tests.contract.local.test_chat_agent import completion, model_api

pytestmark = pytest.mark.suite("quick")

PNG = b"\x89PNG\r\n\x1a\n" + bytes(20)
HELLO = completion("Hello.")


def failure(status, message="", **fields):
    return status, {"error": {"message": message, **fields}}


class Conversation:
    """The server gives `responses` in order, and repeats the last. Delays take no real time."""

    def __init__(self, folder, monkeypatch):
        self.folder, self.file, self._patch = folder, folder / "chat.json", monkeypatch
        self.responses, self.delays, self.requests, self.headers = [HELLO], [], [], {}
        self.options = argparse.Namespace(url="", model="m", system=None)
        clock = SimpleNamespace(monotonic=lambda: sum(self.delays), sleep=self.delays.append)
        clock.time = time.time
        monkeypatch.setattr(chat, "time", clock)
        monkeypatch.setenv("CORRAL_CHANNEL_DIR", str(folder))
        monkeypatch.setenv("OPENAI_API_KEY", "dummy")

    def respond(self, body):
        self.headers = body["headers"]
        response = self.responses.pop(0) if self.responses[1:] else self.responses[0]
        return response(body["messages"]) if callable(response) else response

    def store(self, count):
        old = [{"turn": str(n), "user": f"q{n}", "assistant": f"a{n}"} for n in range(count)]
        self.file.write_text(json.dumps(old))

    def remembered(self):
        return [exchange["user"] for exchange in json.loads(self.file.read_text())]

    def say(self, text, *responses, files=None, turn=None):
        self.responses = list(responses or [HELLO])
        self.requests.clear()
        self._patch.setenv("CORRAL_TURN_ID", turn or uuid.uuid4().hex)
        self._patch.delenv("CORRAL_ATTACHMENTS_DIR", raising=False)
        if files:
            (directory := self.folder / uuid.uuid4().hex).mkdir()
            self._patch.setenv("CORRAL_ATTACHMENTS_DIR", str(directory))
            for name, data in files.items():
                (directory / name).write_bytes(data)
        return chat.run_turn(self.options, text)

    def fail(self, *responses, **arguments):
        with pytest.raises(chat.ChatError) as caught:
            self.say("hi", *responses, **arguments)
        return caught.value.cause


@pytest.fixture
def talk(tmp_path, monkeypatch):
    conversation = Conversation(tmp_path, monkeypatch)
    with model_api(conversation.respond) as (conversation.options.url, conversation.requests):
        yield conversation


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    "overflow",
    [
        completion("The ans", "length"),
        completion("<think>Well", "length"),
        completion(None, "length", reasoning_content="Well"),
        failure(400, "the request exceeds the available context size, try increasing it"),
        failure(500, "Context size has been exceeded."),
        failure(400, code="context_length_exceeded"),
        failure(200, "This endpoint's maximum context length is 4096 tokens.", code=400),
        (400, {"object": "error", "message": "longer than the maximum model length of 512"}),
        (400, {"error": "Trying to keep the first 5000 tokens when context the overflows. "
               "However, the model is loaded with context length of only 4096 tokens"}),
        (413, b"<html>nginx</html>"),
    ],
)  # fmt: skip
def test_the_history_is_shortened_until_the_answer_fits_and_stays_short(talk, overflow):
    talk.store(8)
    assert talk.say("hi", lambda messages: overflow if len(messages) > 5 else HELLO) == "Hello."
    assert talk.remembered() == ["q6", "q7", "hi"]


def test_an_answer_that_stays_cut_is_marked_also_when_the_turn_is_resumed(talk):
    talk.store(8)
    marked = f"```\ncode\n```\n\n{chat.CUT_NOTE}"
    assert talk.say("hi", completion("```\ncode", "length", (900, 512)), turn="t") == marked
    assert len(talk.requests) == 2  # equal lengths show an output limit
    assert len(talk.remembered()) == 9
    assert (talk.say("hi", turn="t"), talk.requests) == (marked, [])
    talk.say("more")
    assert talk.requests[0][-2] == "```\ncode"


def test_a_cut_answer_survives_a_failure_of_the_next_attempt(talk):
    talk.store(1)
    assert talk.say("hi", completion("Half", "length"), failure(401)) == f"Half\n\n{chat.CUT_NOTE}"


@pytest.mark.parametrize(
    ("content", "shown"),
    [
        ("<think>\nHm.\n</think>\n\nYes.", "Yes."),
        (" <think></think><think>Is `</think>` next?</think>Yes.", "Yes."),
        ("Hm, so\n</think>\n\nYes.", "Yes."),
        ("Hm</think>Yes.", "Yes."),
        ("[THINK]Hm[/THINK]Yes.", "Yes."),
        ([{"type": "thinking", "text": "Hm"}, {"type": "text", "text": "Yes."}], "Yes."),
        ("<think>Hm.</think>Write <think>this</think>.", "Write <think>this</think>."),
        ("One.\n<think>\nHm\n</think>\nTwo.", None),
        ([{"text": "<tho"}, {"text": "ught>Hm</th"}, {"text": "ought>Yes."}], "Yes."),
        ("<think>Hm</think><reasoning>A</reasoning> B", "<reasoning>A</reasoning> B"),
        ("<think>Hm</think><response><id/></response>", "<response><id/></response>"),
        ("<thought> is not an HTML tag.", None),
        ('Use <thought id="1">a</thought> or `b</thought>`.', None),
        ("Here is my thought process: add them.", None),
        ("Thanks. Here is my response: no.", None),
        ("```\n<think>\nHm\n</think>\n```", None),
        ("It starts with <think> and goes on.", None),
        ("It is `</think>`, so write </think> last.", None),
        ("Like this:\n```\nHm\n</think>\n```", None),
        ("    indented code", None),
    ],
)
def test_reasoning_is_removed_and_other_text_is_kept(talk, content, shown):
    assert talk.say("hi", completion(content)) == (shown or content)
    talk.say("again")
    assert talk.requests == [["hi", shown or content, "again"]]


@pytest.mark.suite("ci")
def test_the_reasoning_of_each_model_family_is_removed_unless_it_is_quoted(talk):
    for content in (
        "<thought>Hm</thought>Yes.",
        "Hm\n</thought>\n\nYes.",
        " <reasoning> Hm </reasoning>\n\nYes.",
        "<seed:think>Hm</seed:think>Yes.",
        "</mm:think>Yes.",
        "<ifm|think_fast>Hm</ifm|think_fast>Yes.",
        "◁think▷Hm◁/think▷Yes.",
        "<|channel>thought\nHm<channel|>Yes.",
        "<think>\nHm\n</think>\n<answer>\nYes.\n</answer>",
        "Hm<|END_THINKING|><|START_TEXT|>Yes.<|END_TEXT|>",
        "<|channel|>analysis<|message|>Hm<|end|><|start|>assistant<|channel|>final<|message|>Yes.",
        "<|channel|>final<|message|>Yes.<|return|>",
        " to=self<|message|>Hm<|eom|><|start|>assistant to=user<|message|>Yes.<|eot|>",
        "Hm<|close|>think<|sep|><|open|>response<|sep|>Yes.<|close|>response<|sep|>",
        "Hm\n[BEGIN FINAL RESPONSE]\nYes.\n[END FINAL RESPONSE]\n<|end|>",
        "Here is my thought process: Hm. Here is my response: Yes.",
    ):
        body = json.dumps(completion(content)[1]).encode()
        assert talk.say("hi", (200, (bytes([byte]) for byte in body))) == "Yes."
        quoted = f"```\n{content}\n```"
        assert talk.say("hi", completion(quoted)) == quoted


def test_tags_that_the_sender_asks_for_are_kept(talk):
    text = "<reasoning>It is even.</reasoning>No."
    assert talk.say("Is 8 prime? Explain in <reasoning> tags.", completion(text)) == text


@pytest.mark.parametrize("text", ["<think> opens it.", "It ends with:\n</think>\n\nThat is all."])
def test_an_answer_to_a_question_about_the_tags_is_kept_whole(talk, text):
    assert talk.say("What is <think>?", completion(text)) == text


def test_refusals_and_filters_are_replies(talk):
    assert talk.say("hi", completion(None, refusal="I will not.")) == "I will not."
    assert talk.say("hi", completion("Ha", "content_filter")) == f"Ha\n\n{chat.FILTER_NOTE}"
    assert chat.FILTERED in talk.say("hi", completion(None, "content_filter"))
    assert chat.FILTERED in talk.say("hi", failure(403, "Your input was flagged", code=403))


@pytest.mark.parametrize(
    ("response", "cause", "requests"),
    suites.sample_cases([
        (failure(401, "Invalid API Key"), chat.BAD_KEY, 1),
        (failure(403), chat.FORBIDDEN, 1),
        (failure(402), chat.NO_CREDIT, 1),
        (failure(429, type="insufficient_quota"), chat.NO_CREDIT, 1),
        (failure(429, code="project_spend_limit_exceeded"), chat.SPEND_CAP, 1),
        (failure(429, "Extra usage is required for long context requests."), chat.LONG_CONTEXT, 1),
        (failure(429, "Quota exceeded for metric: requests, limit: 0"), chat.NOT_IN_PLAN, 1),
        (failure(404, 'model "m" not found, try pulling it first'), chat.NO_MODEL, 1),
        (failure(400, "m is not a valid model ID"), chat.NO_MODEL, 1),
        (failure(400, "Roles must alternate", input="the context length"), chat.REJECTED, 1),
        (failure(500, "context deadline exceeded"), chat.FAILED, 4),
        (failure(400, "prompt is too long"), chat.TOO_LONG, 3),
        (failure(200, "Insufficient credits", code=402), chat.NO_CREDIT, 1),
        (failure(200, "Slow down", code=429), chat.RATE_LIMITED, 4),
        ((200, {"choices": [{"message": {"content": "Ha"}, "error": {"code": 502}}]}),
         chat.FAILED, 1),
        (completion("Half", "error"), chat.FAILED, 1),
        (completion("", reasoning="Hm"), chat.BLANK, 2),
        (completion("<think>Hm", "length"), chat.NO_ROOM, 3),
        ((200, b'\n\n{"choices": ['), chat.BROKEN_OFF, 4),
        ((200, b"<html>"), chat.BAD_URL, 1),
        ((200, {"error": "Unexpected endpoint or method."}), chat.BAD_URL, 1),
        ((404, b"404 page not found"), chat.BAD_URL, 1),
        ((302, b"", {"Location": "/elsewhere"}), chat.REDIRECTED, 1),
        ((429, b"", {"Retry-After": "3600"}), chat.RATE_LIMITED, 1),
    ], every=4),
)  # fmt: skip
def test_a_failure_has_its_cause_and_keeps_the_history(talk, response, cause, requests):
    talk.store(2)
    assert (talk.fail(response), len(talk.requests)) == (cause, requests)
    assert talk.remembered() == ["q0", "q1"]


def test_a_server_that_is_down_is_named(talk):
    with model_api(None) as (talk.options.url, _):
        pass
    assert talk.fail() == chat.UNREACHABLE


def test_retries_wait_as_long_as_the_server_asks(talk):
    date = email.utils.formatdate(time.time() + 50, usegmt=True)
    busy = [(429, b"", {"Retry-After": after}) for after in ("7", "soon", date)]
    assert talk.say("hi", *busy, (200, b"\n \n" + json.dumps(HELLO[1]).encode())) == "Hello."
    assert talk.delays == [7, 1, pytest.approx(50, abs=30)]


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("response", "cause"),
    [(failure(429), "rate limit"), (failure(503), "overloaded"), (failure(503, "Loading"), "load")],
)
def test_a_long_wait_is_reported_at_once(talk, monkeypatch, response, cause):
    monkeypatch.setenv("CORRAL_TURN_TIMEOUT_S", "3600")
    end = time.time() + 1500
    for after in ("1500", email.utils.formatdate(end, usegmt=True)):
        with pytest.raises(chat.ChatError) as caught:
            talk.say("hi", (*response, {"Retry-After": after}))
        assert talk.delays == []
        notice = caught.value.describe()
        assert cause in notice
        assert "wait 25 minutes" in notice
        assert end - 1 <= find_reset(notice).timestamp() < end + 120
        reworded = notice.replace("until", "blorp").encode()
        result = add_cause(RunResult(RunOutcome.EXIT_NONZERO, b"", "", True), reworded, Secrets({}))
        assert result.failure.resets_at_ms == find_reset(notice).timestamp() * 1000


def test_a_loading_model_is_awaited_until_just_before_the_timeout(talk, monkeypatch):
    monkeypatch.setenv("CORRAL_TURN_TIMEOUT_S", "200")
    assert talk.fail(failure(503, "Loading model")) == chat.LOADING
    assert 180 < sum(talk.delays) < 200


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252"]
)
def test_a_text_file_reaches_the_model(talk, encoding):
    assert talk.say("a.txt", files={"a.txt": "The café opens.".encode(encoding)}).endswith("Hello.")
    assert "\nThe café opens.\n" in talk.requests[0][0]


@pytest.mark.parametrize(
    "data", [b"OggS\0\x02", b"%PDF-1.4\n", b"x" * 300_000, PNG + bytes(9 << 20)], ids=range(4)
)
def test_the_sender_is_told_of_a_file_that_cannot_be_read(talk, data):
    alone = talk.say("My file.bin", files={"My_file.bin": data})
    assert (alone.startswith("(I cannot read `My_file.bin`: "), talk.requests) == (True, [])
    assert talk.say("What is it?", files={"My_file.bin": data}) == f"{alone}\n\nHello."
    assert "You cannot see" in talk.requests[0][0]


def test_a_picture_is_sent_once(talk):
    assert talk.say("What is it?", files={"a": PNG}) == "Hello."
    assert talk.requests[0][0][1]["image_url"]["url"].startswith("data:image/png;base64,iVBOR")
    talk.say("And now?")
    assert "base64" not in str(talk.requests)


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    "refusal",
    [
        failure(500, "image input is not supported - hint: you may need to provide the mmproj"),
        failure(404, "No endpoints found that support image input"),
        failure(400, "m is not a multimodal model"),
        failure(400, "content must be a string"),
        (413, b""),
    ],
)
def test_the_sender_is_told_of_a_picture_that_the_model_refuses(talk, refusal):
    def respond(messages):
        return HELLO if isinstance(messages[-1]["content"], str) else refusal

    talk.store(2)
    alone = talk.say("a.png", respond, files={"a.png": PNG})
    assert alone.startswith("(I cannot read `a.png`: ")
    assert talk.say("What is it?", respond, files={"a.png": PNG}) == f"{alone}\n\nHello."
    assert talk.remembered()[:2] == ["q0", "q1"]


UNREAD = f"(I cannot read `a.png`: {chat.NO_PICTURES}.)\n\n"
TEXT_ONLY = 200, {"capabilities": ["completion", "tools"]}


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("shown", "note"),
    [
        ([TEXT_ONLY, TEXT_ONLY], UNREAD),
        ([(502, {}), TEXT_ONLY], UNREAD),
        ([(200, {"model_info": {"general.architecture": "llama"}})], UNREAD),
        ([(200, {"capabilities": ["completion", "vision"]})], ""),
        ([(200, {"capabilities": ["completion"], "projector_info": {"clip.x": 1}})], ""),
        ([(404, {}), (200, b"<html>")], f"{chat.VISION_UNKNOWN_NOTE}\n\n"),
    ],
)
def test_ollama_is_asked_whether_the_model_sees_pictures(talk, shown, note):
    answer = 200, HELLO[1] | {"system_fingerprint": "fp_ollama"}
    responses = iter(shown)
    with model_api(lambda _: answer, lambda _: next(responses)) as (talk.options.url, requests):
        assert talk.say("What is it?", files={"a.png": PNG}) == f"{note}Hello."
    assert ("base64" in str(requests[-1])) == (note != UNREAD)
    assert ("You saw it" in talk.remembered()[0]) == (not note)


@pytest.mark.suite("ci")
@pytest.mark.parametrize("capabilities", [["completion", "multimodal"], ["completion"]])
@pytest.mark.parametrize("info", ["", {"llama.context_length": 4096}])
def test_a_server_that_imitates_ollama_gets_the_picture(talk, capabilities, info):
    shown = 200, {"capabilities": capabilities, "model_info": info}
    with model_api(lambda _: HELLO, lambda _: shown) as (talk.options.url, requests):
        assert talk.say("What is it?", files={"a.png": PNG}) == "Hello."
    assert "base64" in str(requests[-1])


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("encoding", "text"),
    [
        ("cp1250", "Dzień dobry, spotkanie odbędzie się w środę w Łodzi."),
        ("cp1250", "Dobrý den, schůzka se přesouvá na čtvrtek."),
        ("cp1250", "id,note\n1,Dzień dobry, będę w środę w Łodzi\n" + "2,Order shipped\n" * 200),
        ("cp1254", "Yarın toplantı için İstanbul'a gideceğim, teşekkürler."),
        ("cp1252", "Le café ouvre à huit heures, même en été."),
        ("cp1251", "Добрый день, встреча переносится на четверг."),
        ("utf-16-le", "Добрый день, встреча переносится на четверг."),
        ("shift_jis", "会議は木曜日に変更になりました。"),
        ("iso2022_jp", "会議は木曜日に変更になりました。"),
    ],
    ids=lambda value: value[:10],
)
def test_a_guessed_encoding_is_named_to_the_model_and_the_sender(talk, encoding, text):
    reply = talk.say("Hi", files={"a.txt": text.encode(encoding)})
    named = re.match(r"\(`a.txt` is not UTF-8, so I guessed its encoding: (\S+)\. ", reply)[1]
    assert text in talk.requests[0][-1]
    assert f"a.txt is not UTF-8. Its encoding is a guess ({named})" in talk.requests[0][-1]


@pytest.mark.suite("quick")
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_unicode_is_never_changed_or_guessed(talk, encoding):
    text = '<?xml version="1.0" encoding="koi8-r"?>\r\nИванов Èâàíîâ Ã© \x1b$B \x1b[0m'
    assert talk.say("Hi", files={"a.txt": text.encode(encoding)}) == "Hello."
    assert talk.requests[0][-1].endswith(f"\n{text}\n[End of a.txt]")


@pytest.mark.suite("ci")
@pytest.mark.parametrize("encoding", ["utf-8", "cp1250"])
def test_the_saved_command_imports_chardet_only_for_a_guess(talk, tmp_path, encoding):
    text = "Dzień dobry, spotkanie odbędzie się w środę w Łodzi."
    (tmp_path / "a.txt").write_text(text, encoding)
    done = subprocess.run(
        [sys.executable, "-Ximporttime", *Chat(talk.options.url, "m").build_command()[1:]],
        env={"CORRAL_ATTACHMENTS_DIR": tmp_path, "CORRAL_CHANNEL_DIR": tmp_path},
        input=b"Hi",
        capture_output=True,
        check=True,
    )
    assert text in talk.requests[0][-1]
    assert (b"chardet" in done.stderr) == (encoding != "utf-8")


@pytest.mark.suite("ci")
@pytest.mark.parametrize("system", [None, "Be brief."])
def test_the_date_keeps_the_start_of_the_prompt_the_same(talk, monkeypatch, system):
    instants = iter(datetime(2030, 1, day, hour, tzinfo=UTC) for day, hour in [(6, 16), (7, 9)])
    monkeypatch.setattr(chat_date, "datetime", SimpleNamespace(now=lambda: next(instants)))
    monkeypatch.setenv("CORRAL_TIME_ZONE", "Asia/Tokyo")
    sent = []
    monkeypatch.setattr(chat, "post", lambda _, body, __: sent.append(json.loads(body)) or HELLO[1])
    talk.options.system = system
    talk.say("one")
    talk.say("two")
    first, second = (body["messages"] for body in sent)
    assert "Monday, 2030-01-07. The time zone is Asia/Tokyo (UTC+0900)" in first[0]["content"]
    assert first[0]["role"] == ("system" if system else "user")
    assert second[: len(first)] == first
    assert talk.remembered() == ["one", "two"]


def test_an_answer_above_the_limit_becomes_a_file(tmp_path, monkeypatch):
    monkeypatch.setenv("CORRAL_OUTPUT_DIR", str(tmp_path))
    monkeypatch.setenv("CORRAL_REPLY_MAX_BYTES", "1000")
    assert chat.attach_overflow("é" * 500, ()) == "é" * 500
    assert not list(tmp_path.iterdir())
    text = "Here:\n~~~\n" + "café\n" * 200 + f"~~~\n\n{chat.CUT_NOTE}"
    reply = chat.attach_overflow(text, chat.CLOSING_NOTES)
    assert reply.startswith("Here:\n")
    assert reply.endswith(f"\ncafé\n~~~\n\n{OVERFLOW_NOTE}\n\n{chat.CUT_NOTE}")
    assert (tmp_path / "reply.md").read_text() == text


def test_nothing_ran_only_if_no_request_can_have_reached_the_model(talk, monkeypatch):
    def ran_nothing(*responses, text="hi"):
        with pytest.raises(chat.ChatError) as caught:
            talk.say(text, *responses)
        return caught.value.nothing_ran

    def fail_lookup(*_):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    assert ran_nothing(failure(429), failure(401))
    assert not ran_nothing(failure(504), failure(401))
    assert not ran_nothing((200, b'{"choi'), failure(401))
    assert not ran_nothing(failure(200, code=401))
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        talk.options.url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        assert ran_nothing()
        assert not ran_nothing(text="/clear hi")
        monkeypatch.setattr(socket, "getaddrinfo", fail_lookup)
        assert ran_nothing()


def test_a_prompt_that_the_server_truncates_silently_is_marked(talk):
    assert chat.PARTLY_READ_NOTE in talk.say("word " * 5000, completion("Hi.", tokens=(2048, 2)))
    talk.say("/clear")
    assert talk.say("word " * 2000, completion("Hi.", tokens=(2048, 2))) == "Hi."


def test_a_truncated_file_of_any_kind_is_marked(talk):
    for text in (
        "".join(f"{n},ann,{n * 37}\n" for n in range(1000)),
        json.dumps([{"id": n} for n in range(1000)], separators=(",", ":")),
        "今天的会议讨论了明年的预算和人员安排。" * 400,
        base64.b64encode(random.Random(1).randbytes(6000)).decode(),
        "if(a[i]>b){c=f(a,i)}" * 400,
    ):
        reply = talk.say("Sum?", completion("Hi.", tokens=(1024, 2)), files={"a": text.encode()})
        assert chat.PARTLY_READ_NOTE in reply
        assert talk.say("And?") == chat.UNSEEN_NOTE.format("the earlier file `a`") + "\n\nHello."


@pytest.mark.suite("ci")
def test_efficient_tokens_and_cached_prompts_are_not_marked(talk):
    for text in (" telecommunications" * 1000, ("=" * 79 + "\n") * 500, "a" + " " * 50_000):
        assert talk.say(text, completion("Hi.", tokens=(1024, 2))) == "Hi."
        talk.say("/clear")
    cached = completion("Hi.", tokens=(1024, 2))
    cached[1]["usage"]["prompt_tokens_details"] = {"cached_tokens": 4000}
    assert talk.say("word " * 5000, cached) == "Hi."
    assert talk.say("And?", completion("Hi.", tokens=(9, 2))) == "Hi."


def ollama(context_tokens):
    """Each word is a token. Old messages are left out, and then the last one is cut."""

    def respond(messages):
        sizes = [len(message["content"].split()) for message in messages]
        while sizes[1:] and sum(sizes) > context_tokens:
            del sizes[0]
        status, body = completion("Hi.", tokens=(min(sum(sizes), context_tokens), 2))
        return status, body | {"system_fingerprint": "fp_ollama"}

    return respond


@pytest.mark.suite("ci")
def test_ollama_is_asked_again_if_the_estimate_cannot_decide(talk):
    assert talk.say("word " * 1024, ollama(2048)) == "Hi."
    assert chat.PARTLY_READ_NOTE in talk.say("word " * 1030, ollama(1024))


def refuse_long(messages):
    return failure(413) if len(str(messages)) > 4000 else HELLO


@pytest.mark.suite("ci")
@pytest.mark.parametrize("is_pasted", [False, True])
@pytest.mark.parametrize(
    ("words", "server"), [(8000, HELLO), (2000, refuse_long), (2000, ollama(1024))]
)
def test_the_sender_is_told_once_of_a_file_that_leaves_the_history(talk, words, server, is_pasted):
    talk.store(2)
    text = "word " * words
    if is_pasted:
        assert talk.say(text) == "Hello."
    else:
        assert talk.say("Read it.", files={"a.txt": text.encode()}) == "Hello."
    told = talk.say("And?", server, turn="t")
    assert told.count("long message" if is_pasted else "`a.txt`") == 1
    assert talk.say("And?", turn="t") == told  # resumed after a kill
    assert talk.say("More?", server) in ("Hello.", "Hi.")
    assert talk.requests[0][0] == "q0"
    assert "no longer see" in talk.requests[0][4]


def test_commands_do_not_reach_the_model_even_in_a_group(talk, monkeypatch):
    monkeypatch.setenv("CORRAL_GROUP", "1")
    monkeypatch.setenv("CORRAL_SENDER", "@ann:example.org")
    talk.say("hi", completion("Hello.", tokens=(1200, 34)))
    for command, part in {
        "!usage": "1,200 input and 34 output tokens",
        "!Model big\n": "`m`. It cannot be changed",
        "!mode plan": "not supported",
        "!project": "not supported",
        "!diff": "not supported",
        "!model big\nhello": "was not run",
        "/compact": "not supported",
        "/clear": "Started a new conversation.",
    }.items():
        assert (part in talk.say(command), talk.requests) == (True, [])
    assert talk.remembered() == []
    talk.store(2)
    assert talk.say("/new !models?") == "Started a new conversation.\n\nHello."
    assert talk.requests == [["Message from @ann:example.org:\n!models?"]]


def test_reasoning_and_blank_answers_in_a_stored_history_are_left_out(talk):
    answers = ["<think>Hm</think>Yes.", "<think>Hm", " ", None]
    talk.file.write_text(json.dumps([{"turn": "", "user": "q", "assistant": a} for a in answers]))
    talk.say("hi")
    assert talk.requests == [["q", "Yes.", "hi"]]


def test_a_damaged_history_is_set_aside(talk):
    talk.file.write_bytes(b'[{"turn": "\xff')
    assert talk.say("hi") == f"{chat.DAMAGED_NOTE}\n\nHello."
    assert talk.file.with_suffix(".damaged").read_bytes() == b'[{"turn": "\xff'
    assert talk.say("hi") == "Hello."


def test_a_request_has_the_key_and_the_agents_name(talk):
    assert talk.say("hi") == "Hello."
    assert talk.headers["Authorization"] == "Bearer dummy"
    assert talk.headers["User-Agent"] == "corral-chat"
