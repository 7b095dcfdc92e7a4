"""Many followed pull requests on a mock forge, which all change at once, three times."""

from corral.core.clock import wall_ms
from corral.runner.follow import event_rules
from corral.runner.follow.event_rules import ConditionKind
from corral.runner.follow.records import Address, PullRecord

INTERVAL_S = 100
# The kinds of event that the changes cause, with the seconds after which each is due.
DUE_S = {
    ConditionKind.FAILED: 0,
    ConditionKind.REVIEW: event_rules.REVIEW_WAIT_MS / 1000,
    ConditionKind.APPROVED: 0,
}


class Waves:
    """Pull requests whose checks have passed, and the times at which their events are told.

    The first change is a push whose check fails, the second a review, and the third an approval.
    """

    def __init__(self, forge, count):
        self.forge = forge
        self.numbers = range(1, count + 1)
        self.due_ms = {}
        self.told_ms = {}
        forge.has_real_times = True
        forge.set_role("lead", "write")
        self._push("success")
        for number in self.numbers:
            forge.add_pull(f"corral/{number}")

    def follow(self, store):
        """Add the records to a store, and note each event that it reports."""
        address = Address("shared", channel="chat", is_from_person=True)
        for pull in self.forge.pulls:
            place = ("shop", self.forge.repository, pull.number, pull.branch, self.forge.url)
            store.save(PullRecord(*place, address, wall_ms(), skips_past=True))
        report = store.report

        def note_and_report(record, pending):
            for condition in pending.conditions:
                key = (record.number, event_rules.find_kind(condition))
                self.told_ms.setdefault(key, wall_ms())
            report(record, pending)

        store.report = note_and_report

    def change_all(self, kind):
        if kind is ConditionKind.FAILED:
            self._push("failure")
        for number in self.numbers:
            if kind is ConditionKind.REVIEW:
                self.forge.add_review(number, "lead", "changes requested", "Rename the cart")
            elif kind is ConditionKind.APPROVED:  # by another, or it would replace that review
                self.forge.add_review(number, self.forge.login, "approved")
            self.due_ms[number, kind] = wall_ms() + DUE_S[kind] * 1000

    @property
    def is_all_told(self):
        return self.due_ms.keys() <= self.told_ms.keys()

    def find_longest_delay_s(self):
        """Return how long after it was due the latest event was told, or has waited so far."""
        delays_ms = [self.told_ms.get(key, wall_ms()) - due for key, due in self.due_ms.items()]
        return max(delays_ms) / 1000

    def _push(self, state):
        for number in self.numbers:
            self.forge.set_check(self.forge.add_commit(f"corral/{number}"), "unit", state)
