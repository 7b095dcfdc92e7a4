"""Word a cost for a chat. No I/O."""

from corral.core.wire.costs import ESTIMATE_NOTE, format_cost


def format_estimate(amount: float, *, has_unpriced: bool = False, is_guess: bool = False) -> str:
    """Return an amount together with what kind of figure it is."""
    text = format_cost(amount, has_unpriced=has_unpriced)
    if has_unpriced and not amount:
        return f"{text} (its model has no price)"
    if is_guess:
        return f"{text} (a guess in USD, because some calls have no known price)"
    return f"{text}{ESTIMATE_NOTE}"
