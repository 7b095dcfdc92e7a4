"""Read and write the runner's frames and the values of `core.wire` with the release on the path.

`record` prints wire-0.11.jsonl, and needs release 0.11. `read` describes the samples on its input.
"""

# ruff: noqa: T201 - it is also a program

import dataclasses
import json
import sys

from corral.core.wire import chats, costs, issues, pulls, status_facts, work
from corral.runner.protocol import messages as frames
from corral.runner.protocol.frames import FrameError

IS_0_11 = "facts" not in frames.RunResult.__match_args__
NAME = "caf\udce9"  # not UTF-8
# Each part of a sample is left out once, and replaced with each of these.
VARIANTS = (None, 3.0, 3.5, True, 1, 0, -1, 2**70, "3", "true", "", "unknown", NAME, [], {})
ENCODED_FACTS = ("pull_event", "label_event", "issue_result")


def read_facts(text):
    facts = describe(status_facts.decode(text))
    if IS_0_11:
        return facts
    from corral.core.wire import run_facts

    facts.pop("carried", None)
    return facts | describe(run_facts.read(status_facts.decode(text).carried))


def read_pulls(text):
    report = pulls.decode_report(text)
    return report and [report.entries if IS_0_11 else report.pulls, report.left_out]


READERS = {
    "request": lambda text: frames.decode_request(text.encode()),
    "event": lambda text: frames.decode_event(text.encode()),
    "chat": lambda text: chats.decode(text.encode()),
    "cost": costs.decode,
    "facts": read_facts,
    "issues": issues.decode_report,
    "pulls": read_pulls,
    "work_query": lambda text: work.decode_query(f"/corral-work {text}".encode()),
    "work": work.decode_report,
}


def describe(value):
    """Return a value as JSON that is the same in each release, without its empty fields."""
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, list | tuple) and not hasattr(value, "_fields"):
        return [describe(item) for item in value]
    if isinstance(value, dict):
        return {name: describe(item) for name, item in value.items() if item}
    if not (dataclasses.is_dataclass(value) or hasattr(value, "_fields")):
        return value
    names = getattr(value, "_fields", None) or [one.name for one in dataclasses.fields(value)]
    fields = {name: describe(getattr(value, name)) for name in names}
    if isinstance(value, frames.RunResult) and IS_0_11:
        fields |= {name: parse(fields[name]) for name in ENCODED_FACTS}
    elif isinstance(value, frames.RunResult):
        fields |= fields.pop("facts")
    return {name: item for name, item in fields.items() if item or name == "reports_progress"}


def parse(text):
    try:
        return describe(json.loads(text))
    except ValueError:
        return None


def read(kind, text):
    try:
        return json.loads(json.dumps(describe(READERS[kind](text))))
    except FrameError:
        return None


def list_leaves(value, path=""):
    if not isinstance(value, dict | list) or not value:
        return {path: json.dumps(value)}
    items = value.items() if isinstance(value, dict) else enumerate(value)
    return {
        leaf: text
        for key, item in items
        for leaf, text in list_leaves(item, f"{path}/{key}").items()
    }


def list_variants(value, path=""):
    """Yield the path of each part, and the whole value with each variant of that part."""
    if isinstance(value, dict):
        yield f"{path}/+", [value | {"unknown": 1}, value | {NAME: 1}]
    if not isinstance(value, dict | list):
        return

    def put(key, item):
        copy = value.copy()
        copy[key] = item
        return copy

    for key in value if isinstance(value, dict) else range(len(value)):
        without = value.copy()
        del without[key]
        yield f"{path}/{key}", [without, *(put(key, item) for item in VARIANTS)]
        for inner, variants in list_variants(value[key], f"{path}/{key}"):
            yield inner, [put(key, item) for item in variants]


def read_variants(kind, text):
    """Return, by path, how each variant's value differs from the sample's. None: it is refused."""
    before = list_leaves(read(kind, text))

    def compare(variant):
        value = read(kind, json.dumps(variant))
        if value is None:
            return None
        after = list_leaves(value)
        lost = sorted(before.keys() - after.keys())
        changed = [f"{path}={text}" for path, text in after.items() if before.get(path) != text]
        return " ".join([*sorted(changed), *([f"lost {len(lost)} from {lost[0]}"] if lost else [])])

    return {path: list(map(compare, all_)) for path, all_ in list_variants(json.loads(text))}


def write_samples():
    """Return the kind and text of a sample of each format, with every field set."""
    cost = costs.TaskCost("t1", 12, has_unpriced=True)
    failure = status_facts.Failure("ran", True, 9, True, 8, True, True, "a", "b", "c d", "e", "f")
    ids = {"id": "e1", "pull": "p1", "task": "t1", "conversation": "c1", "audience": ("a1",)}
    place = {"project": "shop", "repository": "r1", "number": 7}
    facts = {
        "own_turns": 2,
        "is_cost_report": True,
        "pull_event": pulls.PullEvent(kind=pulls.EventKind.TURN, number=4, rings=True, **ids),
        "label_event": issues.LabelEvent(id="e2", kind=issues.LabelKind.ADDED, owner="@a", **place),
        "issue_result": issues.Result(obstacle=issues.Obstacle.CLOSED, pull_number=4, pull_url="u"),
    }
    status = (failure, status_facts.Todo("test", 1, 2), True)
    if IS_0_11:
        of_result = facts | {name: facts[name].encode() for name in ENCODED_FACTS}
        status = status_facts.StatusFacts(*status, auto_continue=True, **facts)
    else:
        from corral.core.wire.run_facts import RunFacts

        of_result = {"facts": RunFacts(**facts).to_json()}
        status = status_facts.StatusFacts(*status, True, of_result["facts"])
    plain = frames.RunResult("completed", b"hi", "", True)
    parts = (b"[]", "a1", 5, b"out", b"err", 6, b"heard", b"work", "ok")
    full = frames.RunResult(
        "agent_error", b"\xff", NAME, True, *parts, failure=failure, task_cost=cost, **of_result
    )
    chat = chats.Chat(
        *("p", True, True, True, True, "l", True, True, "UTC", 5, ("c",), True, "r", ("a" * 24,)),
        *("w", "c", "t", "g", True, "p", "e"),
        issues.Assignment(digest="d", by_label=True, starts=True, continues=True, **place),
    )
    state = issues.IssueState.OPEN
    issue = issues.Entry(number=7, state=state, title="t", digest="d", open_pull=4)
    report = issues.Report(project="p", repository="r", url="u", entries=(issue,))
    item = work.Entry(1, work.WorkKind.GOAL, NAME, "@a", 5, work.Fate.ENDED, "t1")
    query = work.Query(work.Action.STOP, everyone=True, before_ms=5, has_lost_access=True)
    return [
        *write_frames(plain, full),
        ("chat", chat.encode()),
        ("cost", cost.encode()),
        ("facts", status.encode()),
        ("issues", report.encode()),
        ("pulls", pulls.encode_report([pulls.Entry("p1", 4, "u", NAME, "s", True, 5)])),
        ("work_query", query.encode().partition(" ")[2]),
        ("work", work.encode_report([item])),
    ]


def write_frames(plain, full):
    run = ("scout.a2a.1.5-0", 2)
    prepare = (*run, "a2a", b"hi", "5-0")
    requests = [
        frames.Hello(1, "scout", "ledger"),
        frames.PrepareRequest(*prepare, None, b"", "s", False, None),
        frames.PrepareRequest(*prepare, b"a", b"c", "s", True, b"t", 5, b"[]", b"a", b"t", b"{}"),
        frames.Go(*run),
        frames.Query((run,)),
        frames.Kill(*run, "cancel"),
        frames.Forget(*run),
        frames.ListClones(sizes=True),
    ]
    clones = (frames.Clone("p", NAME, "b", "", True, 5), frames.Clone("p", "/", "b", "w", False))
    events = [
        frames.Welcome(1, "runner", "boot"),
        frames.Rejected("busy"),
        frames.Prepared(*run, frames.RunIdentity(5, 6, "none")),
        frames.Refused(*run, "busy"),
        frames.RunState(*run, frames.RunPhase.FINISHED, plain),
        frames.RunState(*run, frames.RunPhase.UNKNOWN, None, b"w", full.failure, full.task_cost),
        frames.Finished(*run, full),
        frames.Progress(*run, b"t", b"a", b"w", "busy", b"{}", full.task_cost),
        frames.Late("scout.a2a.0.5-1", plain, *run, b"a", b"c", None),
        frames.Clones(clones, sizes=True),
    ]
    return [
        *(("request", frames.encode_request(one).decode()) for one in requests),
        *(("event", frames.encode_event(one).decode()) for one in events),
    ]


def record():
    for kind, text in write_samples():
        sample = {"kind": kind, "text": text, "value": read(kind, text)}
        print(json.dumps(sample | {"variants": read_variants(kind, text)}, separators=(",", ":")))


if __name__ == "__main__":
    assert IS_0_11
    if sys.argv[1] == "record":
        record()
    else:
        print(json.dumps([read(kind, text) for kind, text in json.load(sys.stdin)]))
