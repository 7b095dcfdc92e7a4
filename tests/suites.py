"""Assign tests to suites. Plain `pytest` runs every test that it is given.

The quick suite has the tests that match QUICK and not SLOW. The markers `quick` and `full` override
both lists, but not REPEATS. The full suite has every test, and runs those that match OLDEST a
second time with the oldest dependencies. A pattern is a regular expression for the start of a
test id.
"""

import os
import re
from collections.abc import Collection, Sequence

VARIABLE = "CORRAL_SUITE"  # quick, full or oldest; set by tests/stages.py

QUICK = (
    "lint/test_(pins|rules|tools).py",
    "unit/",
    "nix/test_(evaluation|flake|golden|names|options_page).py",
    "contract/compat/",
    r"contract/cowboy/streams/test_(acl|consumer).py(?!.*valkey)",
    "contract/tamq/test_contract.py",
    "contract/tamq/terminal/test_injection.py::test_a_draft_defers",
    "contract/bridge/ledger/test_(admission|following|machine).py(?!.*pg15)",
    "contract/gateway/test_stream.py::test_(message_goes|lost.*_adds|older|same)(?!.*valkey)",
    "contract/gateway/test_idempotency.py",
    "contract/gateway/test_tasks.py::test_requests_need_a_token",
    "contract/gateway/test_conversations.py::test_an_approval_applies",
    # Crash points on a message's path, killing the process that owns each.
    r"crash/test_boundaries.py::test_kill\[((cowboy|core)\..*-daemon|runner\..*-runner)\]",
    r"crash/test_live_session_kills.py::test_killed\[cowboy.answer.committed-self\]",
    "crash/test_(bridge|gateway|tamq)_kills.py",
    r"crash/\w+.py::test_every_\w*point",
)
SLOW = (
    "unit/(bench|local)/",
    "unit/cowboy/engine/test_every_event.py",
    ".*::test_a_planted_",  # mutations
    "contract/compat/test_stores.py::test_(open_work|acp_session)",  # .ci/run runs these itself
    r"contract/compat/test_stores.py::test_tamq.*\[0.[23]",  # the same schema as 0.1
    # Kills at operators' commands, and around notices and progress.
    "crash/test_tamq_kills.py::.*(a_retry|a_rebinding|the_registration|the_session_has_ended)",
    "crash/test_gateway_kills.py::.*(a_cancel|an_overdue_task|requeueing)",
    r"crash/test_bridge_kills.py::.*\[(placeholder|progress|partial|edit|notice|part)\.sent",
    r"crash/test_bridge_kills.py::.*\[(never_left|poll|finish|control.prepared-cancel|cancel)",
    # Further kills at points that another quick test kills.
    r"crash/test_tamq_kills.py::.*\[tamq.(lease|terminal.(typing|pasted))",
    "crash/test_tamq_kills.py::.*(into_a_pty|delivered_again|half_submitted|the_tmux_server)",
    r"crash/test_bridge_kills.py::.*\[(.*-(slow|quiz|show|direct)|claim.woken-.*|finish.c.*)\]",
    r"crash/test_bridge_kills.py::.*\[(un)?pin.sent|.*\[(placeholder|part|question).committed",
)
# Tests that are imported from a quick module to run again, and so carry its marker.
REPEATS = (
    "contract/bridge/encryption/test_conversations.py",
    "contract/bridge/account/test_rooms.py::test_(?!typed_mentions)",
)
# Stores, protocols and command lines: the places where a library's version matters.
OLDEST = (
    "unit/(backup|bridge|core|gateway|overview)/",
    "unit/cowboy/(cli|config|doctor|explain|engine/test_store|runner/test_protocol)",
    "unit/tamq/(?!delivery/test_stateful)",
    "contract/cowboy/(streams/test_consumer.py|test_ledger.py|test_operator_commands.py)",
    "contract/tamq/test_(commands|contract|mcp).py",
    "contract/bridge/(appservice/|ledger/test_(admission|schema).py)",
    "contract/gateway/test_(stream|tasks).py",
)


def current() -> str:
    return os.environ.get(VARIABLE, "")


def cores() -> int:
    return len(os.sched_getaffinity(0))


def includes(suite: str, test_id: str, markers: Collection[str] = ()) -> bool:
    if suite == "oldest":
        return _matches(OLDEST, test_id)
    if suite != "quick":
        return True
    if "quick" in markers:
        return not _matches(REPEATS, test_id)
    return "full" not in markers and _matches(QUICK, test_id) and not _matches(SLOW, test_id)


def _matches(patterns: Sequence[str], test_id: str) -> bool:
    return any(re.match(pattern, test_id.removeprefix("tests/")) for pattern in patterns)
