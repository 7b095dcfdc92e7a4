"""Keep the merge order of one home's pull requests on one base current.

One task watches the base. Another works the order out, and starts again whenever the base or a
pull request changes. Only the culprits are stored: everything else follows from the commits and
the stored results, so a restart repeats merges, but no run.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core import codec
from corral.core.clock import mono_s
from corral.core.crashpoints import crashpoint, register
from corral.core.wire.pulls import OrderResult, Place, Standing
from corral.runner.checks import order_rules
from corral.runner.checks.checker import Checker
from corral.runner.checks.order_rules import Candidate, Culprit, MergeOrder
from corral.runner.checks.order_trials import OrderTrials
from corral.runner.checks.repository import GitError
from corral.runner.storage.directories import write_durably
from corral.runner.tasks import report_errors

FOUND: Final = register("checks.order.found", "a search has found a culprit, which is not stored")

SETTLE_S = 20.0  # without a change, before a run starts
PENDING_SETTLE_S = 120.0  # instead, while the checks of a pull request have not ended
BASE_INTERVAL_S = 60.0  # between fetches of a base that polls do not read, and after a failure
REVIEW_INTERVAL_S = 900.0  # otherwise; a stored result may no longer count by then


class OrderWatch:
    """Works out `places`, which has each candidate's place for the commits that it last got.

    `blank` has the facts that all places share, and `file` keeps the culprits while there are any.
    """

    def __init__(
        self, checker: Checker, home: str, blank: Place, file: Path, on_change: Callable[[], None]
    ) -> None:
        self.places: dict[int, Place] = {}
        self._has_check = checker.has_check(blank.project)
        self._trials = OrderTrials(checker, blank.project, home, self._publish_and_settle)
        self._blank = blank
        self._file = file
        self._on_change = on_change
        self._culprits = _read_culprits(file)
        self._candidates: Sequence[Candidate] = ()
        self._polled_bases: Collection[str] = ()
        self._base = ""  # its commit; empty while that is unknown
        self._changed_s = mono_s()
        self._interim: dict[int, Place] = {}  # to be shown if a run is needed
        self._base_has_moved = asyncio.Event()
        self._worker: asyncio.Task[None] | None = None
        self._is_outdated = asyncio.Event()

    async def keep_current(self) -> None:
        """Work the order out after each change, until cancelled."""
        base_watch = report_errors(asyncio.create_task(self._watch_base()))
        try:
            while True:
                await self._is_outdated.wait()
                self._is_outdated.clear()
                if self._base:
                    self._worker = report_errors(asyncio.create_task(self._work_out()))
                    await asyncio.wait([self._worker])
        finally:
            base_watch.cancel()
            self._stop_worker()
            await asyncio.wait(filter(None, (base_watch, self._worker)))
            await self._trials.stop_run()

    def update(self, candidates: Sequence[Candidate], polled_bases: Collection[str]) -> None:
        """Take what the polls have seen: the pull requests, and any commits of their base."""
        has_moved = any(one != self._base and one not in self._polled_bases for one in polled_bases)
        self._polled_bases = polled_bases
        if {one.number for one in self._candidates} - {one.number for one in candidates}:
            has_moved = True  # it may have been merged
        if any(one.head and one.is_pending and one not in self._candidates for one in candidates):
            self._trials.cancel_run()  # that one's own check comes first, and changes the order
        if has_moved:
            self._base = ""
            self._base_has_moved.set()
        if has_moved or candidates != self._candidates:
            self._candidates = candidates
            self._start_again()

    async def _watch_base(self) -> None:
        while True:
            self._base_has_moved.clear()
            reason = ""
            try:
                base = await self._trials.repository.fetch_branch(self._blank.base)
            except GitError as error:
                base = ""
                reason = str(error)
            if self._base_has_moved.is_set():  # perhaps after the forge has responded
                continue
            if reason or base != self._base:
                self._base = base
                self._start_again(reason)
            elif self._worker and self._worker.done():
                self._is_outdated.set()
            await self._wait_for_review()

    async def _wait_for_review(self) -> None:
        """Return when the base must be fetched, and the order worked out again."""
        review_s = mono_s() + REVIEW_INTERVAL_S
        while mono_s() < review_s:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(BASE_INTERVAL_S):
                    await self._base_has_moved.wait()
            is_untested = any(one.standing is Standing.UNTESTED for one in self.places.values())
            if self._base_has_moved.is_set() or is_untested or not self._polled_bases:
                return

    def _start_again(self, reason: str = "") -> None:
        """Withdraw what is shown, because its commits are no longer known to be current."""
        self._stop_worker()
        self._changed_s = mono_s()
        self._is_outdated.set()
        self._publish(self._list_untested(reason))

    def _stop_worker(self) -> None:
        if self._worker and not self._worker.cancelling():
            self._worker.cancel()

    async def _work_out(self) -> None:
        try:
            places = await self._find_places()
        except GitError as error:
            self._trials.forget_merges()  # the repository may have been replaced
            places = self._list_untested(str(error))
        self._publish(places)
        await self._trials.stop_run()

    async def _find_places(self) -> dict[int, Place]:
        trials = self._trials
        places = self._list_untested()
        mergeable: list[Candidate] = []
        for one in await trials.load(self._base, self._candidates):
            if await trials.merge(one.ancestors) is None:
                places[one.number] = replace(places[one.number], standing=Standing.AWAITS_PARENT)
            elif await trials.merge((*one.ancestors, one.number)) is None:
                standing = Standing.CONFLICTS_WITH_BASE
                places[one.number] = replace(places[one.number], standing=standing)
            else:
                mergeable.append(one)
        for pair in await trials.list_conflicts(mergeable):
            for number, other in (pair, reversed(pair)):
                others = tuple(sorted((*places[number].conflicts_with, other)))
                places[number] = replace(places[number], conflicts_with=others)
        if not self._has_check:
            self._store_culprits(())
            return self._add_order(places, await order_rules.choose_order(mergeable, trials))
        async for order in order_rules.prove_order(mergeable, trials, self._culprits):
            self._note_culprits(order)
            self._interim = self._add_order(places, order)
        return self._interim

    async def _publish_and_settle(self) -> None:
        """Show what is known so far, and let further pushes arrive before a new run."""
        self._publish(self._interim)
        if not self._trials.is_running:
            is_pending = any(one.is_pending for one in self._candidates)
            quiet_s = PENDING_SETTLE_S if is_pending else SETTLE_S
            await asyncio.sleep(max(self._changed_s + quiet_s - mono_s(), 0))

    def _list_untested(self, reason: str = "") -> dict[int, Place]:
        return {
            one.number: replace(
                self._blank, parent=one.ancestors[-1] if one.ancestors else 0, reason=reason
            )
            for one in self._candidates
        }

    def _add_order(self, places: dict[int, Place], order: MergeOrder) -> dict[int, Place]:
        partners = {culprit.number: culprit.partners for culprit in order.culprits}
        return {
            number: replace(
                place,
                standing=order.standings.get(number, place.standing),
                order=order.numbers,
                result=order.result,
                reason=self._trials.reason if order.result is OrderResult.NOT_RUN else "",
                breaks_with=partners.get(number, ()),
            )
            for number, place in places.items()
        }

    def _publish(self, places: dict[int, Place]) -> None:
        self.places = places
        self._on_change()

    def _note_culprits(self, order: MergeOrder) -> None:
        """Store the order's culprits, and keep the earlier ones that it could not consider."""
        unready = (None, Standing.NOT_READY)
        waiting = {
            one.number for one in self._candidates if order.standings.get(one.number) in unready
        }
        kept = [culprit for culprit in self._culprits if culprit.number in waiting]
        self._store_culprits((*order.culprits, *kept))

    def _store_culprits(self, culprits: tuple[Culprit, ...]) -> None:
        if len(culprits) > len(self._culprits):
            crashpoint(FOUND)
        with contextlib.suppress(OSError):  # on a full disk, a restart searches again
            if not culprits:
                self._file.unlink(missing_ok=True)
            elif culprits != self._culprits:
                write_durably(self._file, codec.encode(culprits).encode())
        self._culprits = culprits


def _read_culprits(file: Path) -> tuple[Culprit, ...]:
    """Return none if the file is missing or damaged, so that they are searched again."""
    try:
        return codec.convert(codec.parse(file.read_bytes()), tuple[Culprit, ...])
    except OSError, codec.CodecError:
        return ()
