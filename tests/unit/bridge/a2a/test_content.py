"""The reply text for each form of A2A result."""

import itertools
import json

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from corral.bridge.a2a import card, card_checks, content, responses
from corral.bridge.a2a.chunks import Joining
from corral.bridge.a2a.target import Target
from corral.core.wire import a2a

CHUNKS = ("The cap", "ital is", " Par", "is.")
WHOLE = "The capital is Paris."
UUID = "7d3f0c1e-52a4-4b8e-9c55-0a1b2c3d4e5f"
THOUGHT = {"text": "Hmm. ", "metadata": {"adk_thought": True}}
CALL = {"data": {"name": "weather"}, "metadata": {"adk_type": "function_call"}}
RESULT = {"data": "Sunny", "metadata": {"adk_type": "function_response"}}
USER = {"role": "ROLE_USER", "parts": [{"text": "question"}]}


def parts(*pieces, **more):
    found = [{"text": one} if isinstance(one, str) else one for one in pieces]
    return {"role": "agent", "artifactId": UUID, "parts": found, **more}


def apart(*pieces):
    return [parts(one, artifactId=f"a{number}") for number, one in enumerate(pieces)]


def view(state="completed", message=None, joining="auto", **task):
    task |= {"id": "t", "status": {"state": state, "message": message}}
    return responses.parse_task(task, joining=Joining(joining))


def reply(**task):
    found = view(**task)
    return content.compose_reply(found.text, found.artifacts)


@pytest.mark.parametrize(("task", "text"), [
    ({"artifacts": [parts("Paris")]}, "Paris"),
    ({"artifacts": [parts("Paris", name="result")]}, "Paris"),
    ({"artifacts": [parts("Par"), parts("is")]}, "Paris"),
    ({"artifacts": apart(*CHUNKS)}, WHOLE),
    ({"artifacts": apart(*CHUNKS, WHOLE)}, WHOLE),
    ({"artifacts": apart("1", "0", "0")}, "1\n\n0\n\n0"),
    ({"artifacts": apart("1", "0", "0"), "joining": "join"}, "100"),
    ({"history": [USER, *apart("1", "0")], "message": parts("0"), "joining": "join"}, "100"),
    ({"artifacts": apart("a ", "b"), "joining": "separate"}, "a \n\nb"),
    ({"artifacts": apart("The", "The capital", WHOLE), "joining": "last"}, WHOLE),
    ({"history": [USER, *apart("Working", "Paris")], "joining": "last"}, "Paris"),
    ({"artifacts": [parts(n * 2, name=f"result{n}", artifactId=n) for n in "12"]},
     "result1:\n11\n\nresult2:\n22"),
    ({"history": [USER, *apart("-", "40")]}, "-\n\n40"),
    ({"artifacts": apart("Let me see.", CALL, *CHUNKS)}, f"Let me see.\n\n{WHOLE}"),
    ({"artifacts": apart("Rome", "Oslo", "Bern")}, "Rome\n\nOslo\n\nBern"),
    ({"artifacts": apart("```\n", "x\n", "x\n", "```")}, "```\nx\nx\n```"),
    ({"artifacts": apart("Paris\n", "Paris\n")}, "Paris\nParis\n"),
    ({"artifacts": [parts("a\n", name="Plan 1"), parts("b", name="Plan 2", artifactId="b")]},
     "Plan 1:\na\n\n\nPlan 2:\nb"),
    ({"history": [USER, *apart("- one\n", "- two\n", "- three")]}, "- one\n- two\n- three"),
    ({"history": [USER, *apart("It ", "is ")], "message": parts("It is")}, "It is"),
    ({"history": [USER, *apart(*CHUNKS[:3])], "message": parts("is.")}, WHOLE),
    ({"history": [USER, parts("It is"), parts(" Paris", messageId="m")],
      "message": parts(" Paris", messageId="m")}, "It is Paris"),
    ({"history": apart(*CHUNKS[:3]), "message": parts("timed out."), "state": "failed"},
     "timed out."),
    ({"history": [USER, parts("Working")], "message": parts("done.")}, "done."),
    ({"history": [USER, *apart("10%", "正在处理")], "message": parts("42")}, "42"),
    ({"history": [USER, parts("42")], "message": parts("42")}, "42"),
    ({"history": [USER, parts("-")], "message": parts("40")}, "-\n\n40"),
    ({"history": [USER, *apart("1", " ")], "message": parts("1")}, "1 1"),
    ({"history": [USER, *apart("首都", "是巴黎")], "message": parts("。")}, "首都\n\n是巴黎\n\n。"),
    ({"history": [USER, *apart("```sh\nuptime")], "message": parts("\n```")}, "```sh\nuptime\n```"),
    ({"history": [USER, *apart("Working", "echo: hello")]}, "Working\n\necho: hello"),
    ({"artifacts": [parts("Paris", metadata={"enable_thinking": True, "reasoning": 1})]}, "Paris"),
    ({"artifacts": [parts("Hmm", metadata={"isThinking": True}), parts("Paris")]}, "Paris"),
    ({"artifacts": apart(CALL, RESULT, "Paris")}, "Paris"),
    ({"artifacts": apart(CALL, RESULT), "message": parts("Paris")}, "Paris"),
    ({"artifacts": apart(CALL, "Look:", RESULT)}, "Look:\n\nSunny"),
    ({"artifacts": apart("Paris", "Rome")}, "Paris\n\nRome"),
    ({"artifacts": [parts("\ud83d", "\ude00")]}, "😀"),
    ({"artifacts": [parts("7", name="min"), parts("7", name="max")]}, "min:\n7\n\nmax:\n7"),
    ({"message": parts(*CHUNKS)}, WHOLE),
    ({"message": parts("It is Paris.", "Anything else?")}, "It is Paris.\nAnything else?"),
    ({"message": parts(WHOLE), "artifacts": [parts(*CHUNKS)]}, WHOLE),
    ({"message": parts("Took 4 s"), "artifacts": [parts("4")]}, "Took 4 s\n\n4"),
    ({"history": [parts("old"), USER, parts("Searching"), parts("Paris")]}, "Searching\n\nParis"),
    ({"history": [USER, *apart(*CHUNKS)]}, WHOLE),
    ({"history": [USER, *apart(*CHUNKS, WHOLE)]}, WHOLE),
    ({"history": [parts("old"), USER]}, ""),
    ({"history": [parts("Searching")], "artifacts": [parts("Paris")]}, "Paris"),
    ({"artifacts": [parts(THOUGHT, "Paris")]}, "Paris"),
    ({"message": parts(THOUGHT), "history": [parts("Paris"), parts(THOUGHT)]}, "Paris"),
    ({"artifacts": [parts("Hmm", metadata={"type": "thinking"}), parts("Paris")]}, "Paris"),
    ({"artifacts": [parts({"text": "Paris", "metadata": {"thought": False}})]}, "Paris"),
    ({"artifacts": [parts({"data": {"city": "Paris"}})]}, '```json\n{\n  "city": "Paris"\n}\n```'),
])  # fmt: skip
def test_one_reply(task, text):
    assert reply(**task) == (text, ())


TEXTS = st.sampled_from([
    "-40", "100 1000 10", "Pay 100 euros.", '{"a": [1, 1, -2.5], "b": "x y"}', "首都是巴黎。巴黎",
    "Use System.Console:\n\n  ha ha ha ha", "def f(x):\n\treturn x * 2\n", "😀 ok",
]) | st.text("01 -.\n", min_size=1, max_size=8).filter(str.strip)  # fmt: skip
# Each shape, and whether it has evidence that its pieces are one text.
SHAPES = [
    (lambda pieces: {"artifacts": [parts(*pieces)]}, True),
    (lambda pieces: {"artifacts": [parts(piece) for piece in pieces]}, True),
    (lambda pieces: {"artifacts": [item | {"append": True} for item in apart(*pieces)]}, True),
    (lambda pieces: {"history": [parts(piece, messageId="m") for piece in pieces]}, True),
    (lambda pieces: {"artifacts": apart(*pieces), "joining": "join"}, True),
    (lambda pieces: {"artifacts": apart(*pieces)}, False),
    (lambda pieces: {"history": [USER, *apart(*pieces)]}, False),
    (lambda pieces: {"message": parts(*pieces)}, False),
]


@given(TEXTS, st.sets(st.integers(1, 30)))
def test_a_text_cut_anywhere_loses_nothing(text, cuts):
    pieces = [text[a:b] for a, b in itertools.pairwise([0, *sorted(cuts), 99]) if text[a:b]]
    assume(pieces[-1] != "".join(pieces[:-1]))  # reads as a stream and its repeat
    at_space = any(" " in (a[-1], b[0]) for a, b in itertools.pairwise(pieces))
    for shape, has_evidence in SHAPES:
        shown, _ = reply(**shape(pieces))
        if has_evidence or at_space:
            assert shown == text
        else:
            assert shown.split() == " ".join(pieces).split()


@given(st.lists(TEXTS, min_size=2, max_size=4), st.sampled_from(["name", "author", "tool"]))
def test_texts_that_evidence_separates_are_never_fused(texts, evidence):
    artifacts = []
    for number, artifact in enumerate(apart(*texts)):
        marks = {
            "name": {"name": f"r{number}"},
            "author": {"metadata": {"adk_author": f"{number}"}},
        }
        artifacts += [artifact | marks[evidence]] if evidence in marks else [parts(CALL), artifact]
    titles = [f"r{number}:\n" * (evidence == "name") for number in range(len(texts))]
    assert reply(artifacts=artifacts)[0] == "\n\n".join(
        map(str.__add__, titles, texts, strict=True)
    )


def test_a_file_in_the_history_is_kept_though_text_follows_it():
    picture = {"raw": "aGk=", "mediaType": "image/png"}
    text, files = reply(history=[USER, parts(picture, RESULT), parts("Here it is.")])
    assert (text, [one.data for one in files]) == ("Here it is.", [b"hi"])


@pytest.mark.parametrize(("earlier", "status", "shown"), [
    (CHUNKS[:2], " Par", ""), (CHUNKS[:3], "is", ""), (CHUNKS, "Calling a tool", "Calling a tool"),
    (["10%", "20%"], "30%", "30%"), (["reading\n"], "writing\n", "writing\n"), ([], "busy", "busy"),
])  # fmt: skip
def test_a_streamed_token_is_not_progress(earlier, status, shown):
    assert view("working", parts(status), history=[USER, *apart(*earlier)]).text == shown


def test_tool_use_is_not_partial_output():
    assert (
        content.partial_output(view("working", artifacts=apart("Let me see.", CALL)))
        == "Let me see."
    )


def test_oversized_text_becomes_a_file_with_a_readable_name():
    longest = "x" * content.INLINE_TEXT_MAX_BYTES
    assert reply(artifacts=[parts(longest)]) == (longest, ())
    picture = {"raw": "aGk=", "mediaType": "image/png"}
    _, files = reply(artifacts=[parts(longest, "x", {"data": [longest]}, picture, name=UUID)])
    assert [one.name for one in files] == ["file.txt", "data.json", "file.png"]
    assert files[0].text == f"{longest}x"


@pytest.mark.parametrize("task", [
    {"message": parts({"data": {"question": "Which city?"}})},
    {"history": [USER, parts("Which city?")]},
    {"artifacts": [parts("Which city?")]},
])  # fmt: skip
def test_a_question_is_found_outside_the_status_text(task):
    assert "Which city?" in content.question_text(view("input-required", **task))


@pytest.mark.parametrize(("ours", "codes"), [(600, ["card_timeout_mismatch"]), (14_400, [])])
def test_a_timeout_below_the_agents_is_reported(ours, codes):
    extension = {"uri": a2a.TURN_TIMEOUT_URI, "params": {"turnTimeoutSeconds": 14_400}}
    body = {"name": "a", "url": "/", "capabilities": {"extensions": [extension]}}
    target = Target("a", "unix:/agent:/", task_timeout_s=ours)
    found = card_checks.check_card(target, card.parse(json.dumps(body).encode()))
    assert [one.code for one in found] == codes


def test_a_long_question_is_attached_in_full():
    longest = "x" * content.QUESTION_MAX_BYTES
    assert content.question_files(view("input-required", parts(longest))) == []
    [file] = content.question_files(view("input-required", parts(longest + "!")))
    assert (file.name, file.data) == ("question.txt", f"{longest}!".encode())
