"""What a forge's web page hides is removed, and nothing else."""

import pytest

from corral.runner.forge.facts import Renderer
from corral.runner.forge.reading.html_filter import OMISSION
from corral.runner.forge.reading.visible_text import UNCLOSED, remove_hidden

pytestmark = pytest.mark.suite("quick")


def render(markdown, renderer):
    """Return the visible text, with § for an omission and ¶ for an omitted rest."""
    return remove_hidden(markdown, Renderer(renderer)).replace(OMISSION, "§").replace(UNCLOSED, "¶")


@pytest.mark.parametrize(
    ("markdown", "shown"),
    [
        ("a <!-- x\ny --> b", "a § b"),
        ("a\n<!-- x\n\n```\ny\n```\n-->b", "a\n§b"),
        ("a\n\n<!-- x\n\ny", "a\n\n¶"),
        ("a <!--> b", "a § b"),
        ("> - <!-- x\n>\n>   y -->\n\nb", "> - §\n\nb"),
        ("<div>\n`<!-- x -->`\n</div>", "<div>\n`§`\n</div>"),
        ("\\`<!-- x -->`", "\\`§`"),
        ("` a\n\n<!-- x --> `", "` a\n\n§ `"),
        ("> ```\n<!-- x -->", "> ```\n§"),
        ("- a\n\n    <!-- x -->", "- a\n\n    §"),
        ("a\n    <!-- x -->", "a\n    §"),
        ("[//]: # (x y)\r\n[c]: <> 'x\ny'\nb", "§\n§\nb"),
        ('[a][R]\n\n[r]: /u "x"\n[r]: /x', "[a][R]\n\n[r]: /u §\n§\n"),
        ("a[^1]\n\n[^1]: b c\n[^2]: x y", "a[^1]\n\n[^1]: b c\n§\n"),
        ("a <?= x ?> <![CDATA[x]]> b", "a § § b"),
        ('<img alt="x > y" src="/u">', '<img src="/u" §>'),
        ("a <b title='x'>c</b>", "a <b §>c</b>"),
        ('<div title="x\n\ny', "¶"),
        ('a <b href="x">c</b> <a src=x>d</a> <img href=x>', "a <b §>c</b> <a §>d</a> <img §>"),
        ("""<img alt="a src=x b" title=' src=y' src=/u>""", "<img src=/u §>"),
        (
            "a [](x) [ <!-- y --> ](x) [![](/u)](/v) ![](/u)",
            "a [](§) [ § ](§) [![](/u)](/v) ![](/u)",
        ),
        ("a [][r]\n\n[r]: /x", "a []§\n\n§\n"),
        ('a <a href="x"> </A> <a href=/u>b</a>', "a <a §> </A> <a href=/u>b</a>"),
        ('<p><a href="x"></a></p>', "<p><a §></a></p>"),
        ("| a |\n| - |\n| b \\| c | x | y |\n| d |", "| a |\n| - |\n| b \\| c | § |\n| d |"),
        ("t\n> a | b\n> --|:-:\n> c | d | x\r\n", "t\n> a | b\n> --|:-:\n> c | d | § |\r\n"),
        ('![x [y]](/u "x") [a](/u_(1) (x))', "![§](/u §) [a](/u_(1) §)"),
        ("![x][r]\n\n[r]: /u", "![§][r]\n\n[r]: /u\n"),
        ("```py x y\na\n```", "```py §\na\n```"),
        ("a\U000e0078\u200b\u202e\ufe01\ufe02 `b\U000e0079`", "a§ `b§`"),
    ],
)
def test_hidden_text_is_replaced_with_a_mark(markdown, shown):
    assert {render(markdown, renderer) for renderer in Renderer} == {shown}


@pytest.mark.parametrize(
    ("markdown", "shown"),
    [
        ("<script> tags run\n\nb", {"gitlab": "<script>¶", "forgejo": "<script>¶"}),
        ("a <script> tag\n\nb", {"gitlab": "a <script>¶", "forgejo": "a <script>¶"}),
        ("a <STYLE>x\n\ny</style> b", {"forgejo": "a <STYLE>§ b"}),
        ("<?php echo 1; ?>\nb", dict.fromkeys(["github", "gitlab", "forgejo"], "§\nb")),
        ("a <title>x `</title>` y", dict.fromkeys(["gitea", "forgejo"], "a <title>¶")),
        ("a <title>![</title>](u) y", dict.fromkeys(["gitea", "forgejo"], "a <title>¶")),
        ("List<object> b", dict.fromkeys(["gitea", "forgejo"], "List<object>¶")),
        ("a <template>x</template> b", {"github": "a <template>§ b"}),
    ],
)
def test_each_forge_hides_its_own_elements(markdown, shown):
    """`shown` has the forges that hide something."""
    for renderer in Renderer:
        if "![" not in markdown or renderer in shown:
            assert render(markdown, renderer) == shown.get(renderer, markdown), renderer


@pytest.mark.parametrize(
    "markdown",
    [
        "`<!-- a -->` and `` ` <script>b</script> ``",
        "````html\n```\n<!-- a -->\n\n[b]: c\n````\nd",
        "1. a\n\n   ~~~\n   <!-- b -->\n   ~~~",
        "a\n\n    <!-- b -->\n",
        "a <!-- b, a <template> tag, \\<!-- c",
        "a < b > c, List<String>, <https://example.org/a?b=c>",
        "a\n[b]: c\n\n[Note]: this is a sentence",
        "- [ ] a ![b] c[0](d e)",
        "a | b\n-|-\nc | d |\n\ne | f | g\n\na | b\n|-|\nc | d | e",
        "<details><summary>a</summary>\n\nb\n</details>",
        "\u2764\ufe0f\u200d\U0001f525 1\ufe0f\u20e3 \u0645\u06cc\u200c\u0631",
    ],
)
def test_visible_text_is_kept(markdown):
    assert {render(markdown, renderer) for renderer in Renderer} == {markdown}
