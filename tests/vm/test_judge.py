"""If a power failure loses a client's record of its last send, the checker recovers it."""

from dataclasses import replace

from corral.demo.checker.evidence import Binding, Sent, TurnRow
from tests.vm.programs.judge import unremembered

TRIED = Sent(1, "chat", "", "normal", Binding(message_id="m-1"), "said", "sha", 5)
SENT = replace(TRIED, entry_id="7-0")
ROW = TurnRow(
    "chat", "t", "7-0", "message", "done", "completed", "acked", 1, scrubbed=True, message_id="m-1"
)


def test_an_unrecorded_send_is_found_by_its_entry() -> None:
    assert unremembered([TRIED], [], [ROW]) == [SENT]


def test_recorded_or_failed_sends_are_not_invented() -> None:
    assert unremembered([TRIED], [SENT], [ROW]) == []
    assert unremembered([TRIED], [], []) == []
    assert unremembered([TRIED], [], [replace(ROW, source="echo")]) == []
    assert unremembered([], [], [ROW]) == []
