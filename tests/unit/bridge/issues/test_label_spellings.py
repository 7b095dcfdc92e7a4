"""Which spellings are one label."""

from corral.core.issue_labels import is_same_label


def test_typography_makes_no_other_label():
    assert is_same_label("Corral\u2019s to\u2011do", "corral's to-do")
    assert not is_same_label("to-do", "to do")
