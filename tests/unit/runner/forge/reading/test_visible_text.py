"""What a forge's web page hides is removed, and nothing else."""

import pytest

from corral.runner.forge.reading.visible_text import remove_hidden

pytestmark = pytest.mark.suite("quick")


@pytest.mark.parametrize(
    ("markdown", "shown"),
    [
        ("a <!-- x\ny --> b", "a  b"),
        ("a\n<!-- x\n\n```\ny\n```\n-->b", "a\nb"),
        ("a\n\n<!-- x\n\ny", "a\n\n"),
        ("a <!--> b", "a  b"),
        ("> - <!-- x\n>\n>   y -->\n\nb", "> - \n\nb"),
        ("<div>\n`<!-- x -->`\n</div>", "<div>\n``\n</div>"),
        ("\\`<!-- x -->`", "\\``"),
        ("` a\n\n<!-- x --> `", "` a\n\n `"),
        ("> ```\n<!-- x -->", "> ```\n"),
        ("- a\n\n    <!-- x -->", "- a\n\n    "),
        ("a\n    <!-- x -->", "a\n    "),
        ("[//]: # (x y)\r\n[c]: <> 'x\ny'\nb", "b"),
        ('[a][R]\n\n[r]: /u "x"\n[r]: /x', "[a][R]\n\n[r]: /u\n"),
        ("a[^1]\n\n[^1]: b c\n[^2]: x y", "a[^1]\n\n[^1]: b c\n"),
        ("a <SCRIPT>x</script> <?x?> b", "a   b"),
        ("<style>\nx\n\ny\n</style>\nb", "\nb"),
        ('<img alt="x > y" src="/u">', '<img src="/u">'),
        ("a <b title='x'>c</b>", "a <b>c</b>"),
        ('![x [y]](/u "x") [a](/u_(1) (x))', "![](/u) [a](/u_(1))"),
        ("![x][r]\n\n[r]: /u", "![][r]\n\n[r]: /u\n"),
        ("```py x y\na\n```", "```py\na\n```"),
        ("a\U000e0078\u200b\u202e\ufe01\ufe02 `b\U000e0079`", "a `b`"),
    ],
)
def test_hidden_text_is_removed(markdown, shown):
    assert remove_hidden(markdown) == shown


@pytest.mark.parametrize(
    "markdown",
    [
        "`<!-- a -->` and `` ` <script>b</script> ``",
        "````html\n```\n<!-- a -->\n\n[b]: c\n````\nd",
        "1. a\n\n   ~~~\n   <!-- b -->\n   ~~~",
        "a\n\n    <!-- b -->\n",
        "a <!-- b, a <script> tag, \\<!-- c",
        "a < b > c, List<String>, <https://example.org/a?b=c>",
        "a\n[b]: c\n\n[Note]: this is a sentence",
        "- [ ] a ![b] c[0](d e)",
        "<details><summary>a</summary>\n\nb\n</details>",
        "\u2764\ufe0f\u200d\U0001f525 1\ufe0f\u20e3 \u0645\u06cc\u200c\u0631",
    ],
)
def test_visible_text_is_kept(markdown):
    assert remove_hidden(markdown) == markdown
