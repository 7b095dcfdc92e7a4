"""An agent's Markdown becomes safe HTML, and long answers keep their code blocks whole."""

import html
import json
import re

import pytest

from corral.bridge.matrix.markdown import open_fence, to_html
from corral.bridge.matrix.messages import RoomContents
from corral.bridge.ports import Place

PLACE = Place("!r", "$asked", notify="@alice:corral.test")
ENCRYPTABLE_BYTES = 45_000


@pytest.mark.parametrize(
    ("text", "rendered"),
    [
        ("plain\n\ntext, 2 * 3 < 7", None),
        ("<script>x</script>", None),
        ("[x](javascript:alert(1)) ![x](data:image/png;base64,AA) [x](/relative)", None),
        (">" * 40 + " too deep", None),
        ("~~a~~ <img src=x>", "<p><del>a</del> &lt;img src=x&gt;</p>"),
        ('[a](https://a.test "title")', '<p><a href="https://a.test">a</a></p>'),
        ("![<b>](https://a.test/p.png)", '<p><a href="https://a.test/p.png">&lt;b&gt;</a></p>'),
        ('```a"b\n<\n```', '<pre><code class="language-a&quot;b">&lt;\n</code></pre>'),
        ("| a |\n| --: |", "<table>\n<thead>\n<tr>\n<th>a</th>\n</tr>\n</thead>\n</table>"),
    ],
)
def test_only_the_specifications_html_is_produced(text, rendered):
    assert to_html(text) == rendered


@pytest.mark.parametrize(
    ("before", "indent", "fence"),
    [
        ("", "", "```"),
        ("word " * 3_000 + "\n\n", "", "~~~~"),
        ("1. a\n", "   ", "```"),
        ("- a\n  - b\n", "    ", "```"),
        ("", "> ", "```"),
    ],
    ids=["top", "after text", "list", "nested list", "quotation"],
)
def test_a_long_code_block_stays_code_in_every_part(before, indent, fence):
    code = [f"  if a < {number}: print('{'&' * 60}')" for number in range(400)]
    block = "\n".join(indent + line for line in (f"{fence}py", *code, fence))
    parts = RoomContents().edit(PLACE, "$p", f"{before}{block}\n\nend", failed=False, our_id="i")
    shown = [part.get("m.new_content", part) for part in parts]
    rendered = "".join(one.get("formatted_body", "") for one in shown)
    blocks = re.findall(r'<code class="language-py">(.*?)</code>', rendered, re.DOTALL)
    assert len(blocks) > 1
    assert html.unescape("".join(blocks)).splitlines() == code
    assert rendered.endswith("<p>end</p>")
    assert not any(open_fence(one["body"]) for one in shown)
    assert all(len(json.dumps(part)) < ENCRYPTABLE_BYTES for part in parts)


def test_a_notification_names_only_the_asker():
    [content] = RoomContents().answer(PLACE, "@room @bob:corral.test", failed=False, our_id="i")
    assert content["m.mentions"] == {"user_ids": [PLACE.notify]}
    assert "@room" not in content["body"]


@pytest.mark.parametrize(
    ("text", "kept"),
    [
        ("**Sources**\n\n[1]: https://a.test", "[1]: https://a.test"),
        ("| a | b |\n|-|-|\n| `int | None` | last |", "int | None</code></td>\n<td>last"),
        ("| a | b |\r\n|-|-|\r\n| `x \\| y` | `z` |", "x | y</code></td>\n<td><code>z"),
    ],
)
def test_rendering_drops_no_text(text, kept):
    assert kept in to_html(text)
