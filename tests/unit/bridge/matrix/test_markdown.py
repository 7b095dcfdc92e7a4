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
        ("| a |\n| --: |", "<table><thead><tr><th>a</th></tr></thead><tbody></tbody></table>"),
    ],
)
def test_only_the_specifications_html_is_produced(text, rendered):
    assert to_html(text) == rendered


def test_a_break_tag_is_a_line_break_only_in_a_cells_text():
    rendered = to_html("a<br>b\n\n| h |\n| - |\n| c<br>d<BR />`<br>` \\<br> <br x> <b> |")
    assert rendered.startswith("<p>a&lt;br&gt;b</p>")
    cell = "c<br>\nd<br>\n<code>&lt;br&gt;</code> &lt;br&gt; &lt;br x&gt; &lt;b&gt;"
    assert f"<td>{cell}</td>" in rendered


@pytest.mark.parametrize(
    ("written", "shown"),
    [
        ("Yes.«cite¦turn0search0¦turn1view2» No.", "Yes. [source] No."),
        ("Yes «filecite¦turn0file0¦L1-L5»", "Yes [source: L1-L5]"),
        ('In «entity¦["city","Paris","in France"]».', "In Paris."),
        ("«url¦The docs¦https://a.test»", "[url: The docs, https://a.test]"),
        ("Unfinished «cite¦turn0search0", "Unfinished [source]"),
        ("`«cite¦turn0search0»`\n```\n«cite¦a»\n```\nAn icon: « »", None),
    ],
)
def test_citation_marks_become_text_outside_code(written, shown):
    marks = str.maketrans("«¦»", "\ue200\ue202\ue201")
    text = written.translate(marks)
    (answer,) = RoomContents().answer(PLACE, text, failed=False, our_id="i")
    question = RoomContents().threaded(PLACE, text, kind="question", our_id="i")
    assert answer["body"] == (shown or text)
    assert question["body"].startswith(shown or text)


@pytest.mark.suite("ci")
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
        ("| a | b |\n|-|-|\n| `int | None` | last |", "int | None</code></td><td>last"),
        ("| a | b |\r\n|-|-|\r\n| `x \\| y` | `z` |", "x | y</code></td><td><code>z"),
        ("| a | b |\n|-|-|\n| 1 | size |x| |", "<td>size |x|</td>"),
        ("| a | b |\n|-|-|\n| $|x|$ | $5 |", "<code>|x|</code></span></td><td>$5</td>"),
        ("**a**\n\n-\n\n40", "<p>-</p>"),
        ("12\n+34\n---\n46", "<p>12<br>\n+34</p>"),
        ("10\n+ 20\n- 5\n* 2\n= 50\n\n`a`", "<p>10<br>\n+ 20<br>\n- 5<br>\n* 2<br>\n= 50</p>"),
        ("Sizes:\n- 20\n- 5", "<li>20</li>"),
        ("In 2024\n- 20 people came", "<li>20 people came</li>"),
        ("`a`\n\n* * * * * backup.sh", "<p>* * * * * backup.sh</p>"),
        ("`a`\n\n* 5 * * 1 backup.sh", "<p>* 5 * * 1 backup.sh</p>"),
        ("1999. First\n2004. **Second**", "1999. First<br>\n2004. <strong>Second</strong>"),
        ("> 3. c\n>    - x\n> 1. a", "1. a"),
        ("`a`\n\n007. Bond", "007. Bond"),
        ("1. a\n1. b\n1. c", "<li>c</li>"),
        ("9. a\n   1. x\n   2. y\n10. b", "<li>b</li>"),
        ("$2 x$, $2^n + 1$", '<span data-mx-maths="2 x"><code>2 x</code></span>, <span'),
        ("**2*3*4** is **$5**/month", "<strong>2*3*4</strong> is <strong>$5</strong>/month"),
        ("**/etc/hosts**, _this_ and (*that*).", "</strong>, <em>this</em> and (<em>that</em>)."),
        ("这是**重点**内容 ***both***", "这是<strong>重点</strong>内容 <em><strong>both"),
        (r"**a** snake\_case \*b\* \[1\]", "snake_case *b* [1]"),
        (
            r"So $a_1*b_2<c$.",
            '<span data-mx-maths="a_1*b_2&lt;c"><code>a_1*b_2&lt;c</code></span>.',
        ),
        (r"So \(\{x\}\)", r'<span data-mx-maths="\{x\}">'),
        ("Sum:\n$$\na \\\\\n- b\n$$\nend", '<div data-mx-maths="a \\\\\n- b"><code>'),
        ("\\[\nx^2\n\\]", '<div data-mx-maths="x^2"><code>x^2</code></div>'),
        ("`$a$`", "<code>$a$</code>"),
    ],
)
def test_rendering_drops_no_text(text, kept):
    assert kept in to_html(text)


@pytest.mark.parametrize("text", [
    "2*3*4", "2**3**4", "(a+b)*(c+d)*2", "π*r*r", "x*-1*y", "COUNT(*) + COUNT(*)", "f(*args, **kw)",
    "__init__.py", "if __name__ is", "_private_.txt", "*test*.py", "*.py,*.js", "/a/*/b/*/c",
    "src/**/x/**/y", "**/test/**", "logs/*old*", r"C:\Users\_me\*.txt", r"\\server\share\.git",
    r"^\d+\.\d+\$", "$5 or $6", "$5-$10", "$HOME/$USER", "$(a)/$(b)", "'*' or '*'",
    "匹配**/*.py和**/*.js", "如：**/a.py，**/b.py", "张**，李**，王", "张**（男）和李**（女）",
    "面积**(1/2)+边长**(1/3)", "长*（宽）*高", "**a(b)**c",
    "长*宽*高", "2*长*宽", ".*foo.*", "$5, tax: 2$", "$1.5M and 2M$",
])  # fmt: skip
def test_expressions_names_and_paths_keep_their_characters(text):
    assert html.unescape(to_html(f"`a` {text}")) == f"<p><code>a</code> {text}</p>"


@pytest.mark.parametrize(
    "text",
    [
        "**설정(config)**을 바꾸세요.",
        '그는 **"안녕"**이라고 **50%**를',
        "**注意：**请先备份",
        "**注意：**Python很慢，**结论。**2个",
        "这是**「重点」**和**《书》**《报》",
        "他说：**“你好”**。",
        "これは**（重要）**です。**終わり。**次",
        "用API**【新】**版，路径：**/etc/hosts**",
    ],
)
def test_bold_works_beside_cjk_punctuation(text):
    bold = re.sub(r"\*\*(.+?)\*\*", r"<strong>\1</strong>", text)
    assert html.unescape(to_html(text)) == f"<p>{bold}</p>"


def test_bold_code_and_links_work_before_a_particle():
    assert "<strong><code>a</code></strong>를" in to_html("**`a`**를")
    assert "</a></strong>を" in to_html("詳細は**[ここ](https://a.test)**を")


@pytest.mark.suite("ci")
def test_a_long_table_is_a_table_in_every_part():
    rows = [f"| {number} | {'x' * 50} |" for number in range(900)]
    text = "\n".join(["Rows:", "", "| n | text |", "|--|--|", *rows])
    parts = RoomContents().answer(PLACE, text, failed=False, our_id="i")
    assert len(parts) > 1
    assert all("<th>n</th>" in part["formatted_body"] for part in parts)
    cells = re.findall(r"<td>(\d+)</td>", "".join(part["formatted_body"] for part in parts))
    assert cells == [str(number) for number in range(900)]
