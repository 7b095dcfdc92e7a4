"""Compare the labels of a forge's issues as people read them. No I/O."""

import re
import unicodedata
from typing import Final

# Soft hyphens, joiners, marks of direction, and the selectors of an emoji's style.
_INVISIBLE: Final = re.compile("[\u00ad\u200b-\u200f\u202a-\u202e\u2060-\u2069\ufe00-\ufe0f\ufeff]")
# Keyboards and editors put these in the place of a hyphen and an apostrophe.
_PLAIN: Final = str.maketrans("\u2010\u2011\u2013\u2018\u2019", "---''")


def fold_label(label: str) -> str:
    """Return the label without differences of case, spacing, typography or invisible marks."""
    visible = unicodedata.normalize("NFKC", _INVISIBLE.sub("", label)).translate(_PLAIN)
    return " ".join(unicodedata.normalize("NFKC", visible.casefold()).split())


def is_same_label(first: str, second: str) -> bool:
    return fold_label(first) == fold_label(second)
