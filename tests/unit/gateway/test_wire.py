"""Any client request parses to a call or to an error with a JSON-RPC code."""

import itertools
import json
import re
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from corral.gateway import domain, wire
from corral.gateway.domain import Limits, State, Task
from corral.gateway.errors import GatewayError, PushUnsupportedError
from corral.gateway.wire import Envelope, Method

LIMITS = Limits(parts_max=3, id_max_chars=10, page_max=20)
LEAVES = st.none() | st.booleans() | st.integers() | st.text(max_size=4)
KEYS = st.sampled_from([
    "message", "configuration", "messageId", "contextId", "taskId", "role", "parts", "text",
    "blocking", "returnImmediately", "historyLength", "id", "pageSize", "pageToken", "status",
    "statusTimestampAfter", "raw", "url", "data", "file", "bytes", "filename", "metadata",
])  # fmt: skip
SHAPED = st.recursive(
    LEAVES | st.sampled_from(["ROLE_USER", "user"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner, max_size=5),
    max_leaves=12,
)
METHODS = st.sampled_from([*Method, "message/send", "message/stream", "tasks/get", "x"])


def message(old=False, **fields):
    role = "user" if old else "ROLE_USER"
    return {"message": {"messageId": "m", "role": role, "parts": [{"text": "hi"}]} | fields}


def read(method, params, version):
    return wire.parse_call(Envelope("1", method, params), version, LIMITS)


# ---- anything -------------------------------------------------------------------------------


@pytest.mark.suite("ci")
@given(METHODS, st.dictionaries(KEYS, SHAPED), st.sampled_from([None, "1.0", "0.3", "x", ""]))
def test_anything_is_a_call_or_an_error(method, params, version):
    try:
        call = read(method, params, version)
    except GatewayError as error:
        assert error.rpc_code != GatewayError.rpc_code  # noqa: PT017  each fault has a code
        return
    assert call.send is None or call.send.message_id


@given(st.binary() | SHAPED.map(lambda value: json.dumps(value).encode()))
def test_any_body_is_a_request_or_an_error(body):
    with pytest.raises(GatewayError):
        wire.parse_envelope(body)


# ---- envelopes ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"", -32700),
        (b"{", -32700),
        (b"[" * 100_000, -32700),
        (b"\xff", -32700),
        (b'{"jsonrpc":"2.0","id":NaN,"method":"x"}', -32700),
        (b"[]", -32600),
        (b'{"id":"1","method":"x"}', -32600),
        (b'{"jsonrpc":"2.0","id":"1"}', -32600),
        (b'{"jsonrpc":"2.0","id":true,"method":"x"}', -32600),
        (b'{"jsonrpc":"2.0","id":[],"method":"x"}', -32600),
        (b'{"jsonrpc":"2.0","id":"1","method":"x","params":[]}', -32600),
    ],
    ids=lambda value: str(value)[:30],
)
def test_invalid_envelopes(body, code):
    with pytest.raises(GatewayError) as raised:
        wire.parse_envelope(body)
    assert raised.value.rpc_code == code


# ---- versions -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("method", "version", "code"),
    [
        ("SendMessage", "1.0", None),
        ("SendMessage", "1.0.2", None),
        ("SendMessage", "1.1", -32009),
        ("message/send", "0.5", -32009),
        ("message/send", "", None),
        ("Other", "9.0", -32009),
        ("SendMessage", None, -32009),
        ("SendMessage", "0.3", -32009),
        ("SendMessage", "2.0", -32009),
        ("message/send", None, None),
        ("message/send", "0.3", None),
        ("message/send", "1.0", -32009),
        ("tasks/list", None, -32601),
        ("Other", "1.0", -32601),
        ("CreateTaskPushNotificationConfig", "1.0", -32003),
        ("tasks/pushNotificationConfig/set", "0.3", -32003),
        ("GetExtendedAgentCard", "1.0", -32004),
        ("agent/getAuthenticatedExtendedCard", None, -32004),
    ],
)
def test_methods_belong_to_a_version(method, version, code):
    """A request without the header speaks 0.3."""
    params = message(old="/" in method)
    if code is None:
        assert read(method, params, version).method is Method.SEND
    else:
        with pytest.raises(GatewayError) as raised:
            read(method, params, version)
        assert raised.value.rpc_code == code


@pytest.mark.parametrize(
    ("old", "configuration", "waits"),
    [
        (False, {}, True),
        (False, {"returnImmediately": True}, False),
        (True, {}, True),
        (True, {"blocking": True}, True),
        (True, {"blocking": False}, False),
    ],
)
def test_whether_a_call_waits(old, configuration, waits):
    method, version = ("message/send", "0.3") if old else ("SendMessage", "1.0")
    call = read(method, message(old=old) | {"configuration": configuration}, version)
    assert call.wait is waits


@pytest.mark.parametrize(
    ("old", "name"), [(False, "taskPushNotificationConfig"), (True, "pushNotificationConfig")]
)
def test_a_push_configuration_is_refused(old, name):
    method, version = ("message/send", "0.3") if old else ("SendMessage", "1.0")
    config = {"configuration": {name: {"url": "http://me/"}}}
    with pytest.raises(PushUnsupportedError):
        read(method, message(old=old) | config, version)


# ---- messages -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"messageId": "x" * 10}, None),
        ({"messageId": "x" * 11}, -32602),
        ({"messageId": ""}, -32602),
        ({"messageId": "a\n"}, -32602),
        ({"messageId": 7}, -32602),
        ({"contextId": "a\0"}, -32602),
        ({"contextId": ""}, None),
        ({"taskId": []}, None),
        ({"taskId": 7}, -32602),
        ({"role": "ROLE_AGENT"}, -32602),
        ({"parts": [{"text": "x"}] * 3}, None),
        ({"parts": [{"text": "x"}] * 4}, -32602),
        ({"parts": [{"text": " \n"}]}, -32602),
        ({"parts": []}, -32602),
        ({"parts": "x"}, -32602),
        ({"parts": ["x"]}, -32602),
        ({"parts": [{"raw": "aGk="}]}, None),
        ({"parts": [{"text": "x"}, {"data": {}}]}, None),
        ({"parts": [{"hologram": 1}]}, -32005),
        ({"parts": [{"raw": "not base64!"}]}, -32602),
        ({"parts": [{"raw": "\ud800"}]}, -32602),
        ({"parts": [{"raw": "aGk=", "url": "x"}]}, -32602),
        ({"parts": [{"raw": "aGk=", "filename": "\ud800"}]}, -32602),
        ({"parts": [{"data": {"\ud800": 1}}]}, -32602),
        ({"parts": [{"data": [float("inf")]}]}, -32602),
        ({"parts": [{"data": json.loads("[" * 30 + "]" * 30)}]}, None),
        ({"parts": [{"data": json.loads("[" * 31 + "]" * 31)}]}, -32602),
        ({"parts": [{"text": "a\0b"}]}, -32602),
        ({"parts": [{"text": "\ud800"}]}, -32602),
    ],
)
def test_messages(fields, code):
    if code is None:
        assert read("SendMessage", message(**fields), "1.0").send is not None
    else:
        with pytest.raises(GatewayError) as raised:
            read("SendMessage", message(**fields), "1.0")
        assert raised.value.rpc_code == code


def test_text_parts_are_joined():
    call = read("SendMessage", message(parts=[{"text": "one"}, {"text": "two"}]), "1.0")
    assert call.send.text == "one\ntwo"


# ---- lists ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "params",
    [
        {"pageToken": "x"},
        {"pageToken": "9" * 19},
        {"pageSize": -1},
        {"status": "TASK_STATE_SLEEPING"},
        {"statusTimestampAfter": "yesterday"},
        {"contextId": 7},
        {"contextId": "\ud800"},
    ],
)
def test_invalid_listings(params):
    with pytest.raises(GatewayError) as raised:
        read("ListTasks", params, "1.0")
    assert raised.value.rpc_code == -32602


# ---- answers --------------------------------------------------------------------------------


@pytest.mark.parametrize("state", State)
def test_states_in_both_versions(state):
    task = Task("t", "a", "c", "ctx", state, 1, "hi", 0, 1_000)
    new = wire.build_task(task, old=False, history=0)["status"]
    old = wire.build_task(task, old=True, history=0)["status"]
    assert new["state"] == f"TASK_STATE_{state.name}"
    assert old["state"] == state.value
    assert new["timestamp"] == old["timestamp"] == "1970-01-01T00:00:01.000Z"


def test_transitions_of_the_table():
    """The table in the module's text says what the code does."""
    lines = [line.split("|") for line in (domain.__doc__ or "").splitlines() if line[:3] == "| `"]
    table = {
        State(left.strip(" `")): {State(one.strip(" `")) for one in right.split(",") if one.strip()}
        for _, left, right, _ in lines
    }
    assert table == domain.TRANSITIONS


def test_same_message_has_the_same_ids():
    assert domain.task_id("ann", "m") == domain.task_id("ann", "m")
    assert domain.task_id("ann", "m") != domain.task_id("bob", "m")
    assert domain.task_id("ann", "m") != domain.context_id("ann", "m")


@pytest.mark.parametrize(("params", "count"), [
    ({}, 20), ({"pageSize": 5}, 5), ({"pageSize": 20}, 20), ({"pageSize": 21}, 20),
    (None, 20), ({"status": "UNRECOGNIZED"}, 20), ({"pageSize": "2"}, 2), ({"pageSize": 2.0}, 2),
])  # fmt: skip
def test_page_size_of_an_unfiltered_listing(params, count):
    body = {"jsonrpc": "2.0", "id": 1, "method": "ListTasks", "params": params}
    listing = wire.parse_call(wire.parse_envelope(json.dumps(body).encode()), "1.0", LIMITS).listing
    assert (listing.state, listing.count) == (None, count)


@pytest.mark.parametrize("old", [False, True])
@pytest.mark.parametrize("partials", [None, [""], ["", "It is \n"], ["It", "It is Paris.\n"]])
def test_a_stream_carries_the_reply_once(old, partials):
    done = Task("t", "a", "c", "ctx", State.COMPLETED, 1, "It is Paris.", 0, 0)
    working = replace(done, state=State.WORKING, text="")
    if partials and partials[-1] == "It is \n":
        done = replace(done, text="It is \nParis.")
    tasks = [None, *(replace(working, partial=text) for text in partials or ()), done]

    def streamed(**options):
        call = wire.Call("1", Method.STREAM, old)
        events = [wire.build_events(*pair, call, **options) for pair in itertools.pairwise(tasks)]
        return "".join(map(json.loads, re.findall(r'"text": ("[^"]*")', json.dumps(events))))

    assert streamed() == done.text
    assert streamed(repeat_reply=True).count(done.text) >= 2


def test_a_stored_fingerprint_needs_the_clients_key():
    yes, no = (domain.fingerprint("a", domain.Send("m", text)) for text in ("yes", "no"))
    stored = domain.seal_fingerprint(yes, b"token")
    assert stored[8:] not in yes + domain.seal_fingerprint(yes, b"other")
    for row in (stored, yes):
        assert domain.matches_fingerprint(row, yes, b"token")
        assert not domain.matches_fingerprint(row, no, b"token")
    assert domain.matches_fingerprint(stored, yes, b"rotated")
