"""The merge order and its culprits, compared with brute force in a model of merges and checks."""

import itertools

import pytest

from corral.core.wire.pulls import OrderResult, Standing
from corral.runner.checks.order_rules import CULPRITS_MAX, Candidate, prove_order
from corral.runner.checks.outcomes import CheckState


class Model:
    """A tree is the set of what it has merged. Sets in `conflicts` and `breaks` clash."""

    def __init__(self, candidates, conflicts=(), breaks=(), hangs=()):
        self.candidates = list(candidates)
        self.conflicts = [set(one) for one in conflicts]
        self.breaks = [set(one) for one in breaks]
        self.hangs = [set(one) for one in hangs]
        self.base = set()
        self.runs = {}
        self.culprits = ()

    def merges(self, numbers):
        return not any(clash <= {*self.base, *numbers} for clash in self.conflicts)

    def fails(self, numbers):
        return any(clash <= {*self.base, *numbers} for clash in self.breaks)

    async def merge(self, numbers):
        return str(sorted({*self.base, *numbers})) if self.merges(numbers) else None

    async def check(self, numbers):
        state = CheckState.FAILED if self.fails(numbers) else CheckState.PASSED
        if set(numbers) in self.hangs:
            state = CheckState.NOT_RUN
        return self.runs.setdefault(await self.merge(numbers), state)

    async def has_failed(self, tree):
        return self.runs.get(tree) is CheckState.FAILED

    async def prove(self):
        steps = [step async for step in prove_order(self.candidates, self, self.culprits)]
        self.culprits = steps[-1].culprits
        return steps[-1]

    def land(self, number):
        self.base.add(number)
        self.candidates = [
            one._replace(ancestors=tuple(other for other in one.ancestors if other != number))
            for one in self.candidates
            if one.number != number
        ]

    def order_by_brute_force(self):
        """Run the check after each single merge."""
        order = []
        for one in self.candidates:
            tried = [*order, one.number]
            is_free = one.is_ready and set(one.ancestors) <= set(order)
            if is_free and self.merges(tried) and not self.fails(tried):
                order = tried
        return tuple(order)


def list_ready(count):
    return [Candidate(number, f"head{number}", True) for number in range(1, count + 1)]


def draw_model(rng):
    candidates = []
    for one in list_ready(rng.randint(3, 9)):
        ancestors = ()
        if candidates and rng.random() < 0.25:
            parent = rng.choice(candidates)
            ancestors = (*parent.ancestors, parent.number)
        candidates.append(one._replace(is_ready=rng.random() < 0.9, ancestors=ancestors))
    numbers = [one.number for one in candidates]
    conflicts = [rng.sample(numbers, 2) for _ in range(rng.randint(0, 3))]
    breaks = [
        rng.sample(numbers, rng.choice((1, 2, 2, 3))) for _ in range(rng.randint(0, CULPRITS_MAX))
    ]
    return Model(candidates, conflicts, breaks)


async def test_the_order_is_that_of_brute_force_and_merging_it_needs_no_run(rng):

    for _ in range(300):
        model = draw_model(rng)
        ancestors = {one.number: one.ancestors for one in model.candidates}
        order = await model.prove()

        assert order.numbers == model.order_by_brute_force()
        assert order.result is (OrderResult.PASSED if order.numbers else OrderResult.NONE)
        for culprit in order.culprits:
            named = [*culprit.partners, culprit.number]
            assert model.fails({*named, *(one for n in named for one in ancestors[n])})
            assert set(culprit.partners) <= set(order.numbers)

        runs = len(model.runs)
        for count, number in enumerate(order.numbers, 1):
            model.land(number)
            rest = await model.prove()
            assert (rest.numbers, rest.culprits) == (order.numbers[count:], order.culprits)
        assert len(model.runs) == runs


async def test_twenty_need_one_run_and_a_culprit_at_most_twelve_more():
    model = Model(list_ready(20))
    assert (await model.prove()).result is OrderResult.PASSED
    assert len(model.runs) == 1
    for partner, number in itertools.combinations(range(1, 21), 2):
        model = Model(list_ready(20), breaks=[(partner, number)])
        [culprit] = (await model.prove()).culprits
        assert (culprit.number, culprit.partners) == (number, (partner,))
        assert len(model.runs) <= 1 + 12


async def test_a_new_pull_request_needs_one_run_beside_a_known_culprit():
    model = Model(list_ready(10), breaks=[(3, 7)])
    await model.prove()
    runs = len(model.runs)
    model.candidates = list_ready(11)
    assert (await model.prove()).standings[7] is Standing.BREAKS
    assert len(model.runs) == runs + 1


@pytest.mark.parametrize("change", ["push", "partner closed", "failure forgotten"])
async def test_a_culprit_gets_another_try(change):
    model = Model(list_ready(3), breaks=[(1, 3)])
    await model.prove()
    if change == "partner closed":
        del model.candidates[0]
    elif change == "push":
        model.candidates[2] = model.candidates[2]._replace(head="repaired")
        del model.runs["[1, 2, 3]"]
        model.breaks = []
    else:
        model.runs = {}
        model.breaks = []
    assert (await model.prove()).standings[3] is Standing.ORDERED


@pytest.mark.parametrize(
    ("faults", "result", "culprits"),
    [
        ({"breaks": [()]}, OrderResult.FAILS_ON_BASE, 0),
        ({"hangs": [range(1, 7)]}, OrderResult.NOT_RUN, 0),
        ({"breaks": [(5, 6)], "hangs": [(1, 2, 3)]}, OrderResult.FAILED, 0),
        ({"breaks": [(1, other) for other in range(2, 7)]}, OrderResult.FAILED, CULPRITS_MAX),
    ],
)
async def test_nothing_passes_and_nobody_is_blamed_without_proof(faults, result, culprits):
    order = await Model(list_ready(6), **faults).prove()
    assert (order.result, len(order.culprits)) == (result, culprits)
