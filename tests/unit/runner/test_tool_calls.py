"""What a permission request shows. The calls have the shapes that the real agents send."""

import pytest
from markdown_it import MarkdownIt

from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.tools import tool_calls
from corral.runner.protocol.plan import OutputRules


@pytest.fixture
def cwd(tmp_path):
    for name in "abcd":
        (tmp_path / name).write_text("one\ntwo\n")
    return tmp_path


def diff(path, old, new, kind=None):
    meta = {"_meta": {"kind": kind}} if kind else {}
    return {"type": "diff", "path": str(path), "oldText": old, "newText": new, **meta}


def edit(diffs, locations=(), **fields):
    places = [{"path": str(path)} for path in locations]
    return {"kind": "edit", "content": diffs, "locations": places, **fields}


def list_files(call, cwd):
    return tool_calls.describe(call, cwd)[0].partition("\n\n")[0].splitlines()


@pytest.mark.parametrize("names", ["new a b c", "new a moved b c"], ids=["2.13", "2.14"])
def test_a_patch_by_codex_names_every_file_before_a_long_diff(cwd, names):
    diffs = [
        diff(cwd / "new", None, "a line of some length\n" * 400, "add"),
        diff(cwd / "moved", "one\ntwo\n", "one\n2\n", "update"),
        diff(cwd / "b", None, "y\n", "add"),
        diff(cwd / "c", "one\ntwo\n", "", "delete"),
    ]
    call = edit(diffs, [cwd / name for name in names.split()])
    assert list_files(call, cwd) == [
        "- **would delete** `c` (-2)",
        "- **would overwrite** `b` (+1)",
        "- **would move** `a` to `moved` (+1 -1)",
        "- **would create** `new` (+400)",
    ]
    text, (whole,) = tool_calls.describe(call, cwd)
    assert "\n-two\n+2\n" in text
    assert whole.body.count(b"+a line") == 400


def test_codex_moves_a_file_over_the_next_one_only_if_nothing_else_explains_the_call(cwd):
    change = diff(cwd / "b", "one\n", "1\n", "update")
    call = edit([change], [cwd / "a", cwd / "b"])
    assert list_files(call, cwd) == ["- **would overwrite** `b` by **moving** `a` (+1 -1)"]

    # The file `a` replaces `c`, which is listed only once.
    replacing = [diff(cwd / "c", "x", "", "delete"), diff(cwd / "c", "x", "y", "update"), change]
    assert "mov" not in str(list_files(edit(replacing, [cwd / name for name in "cab"]), cwd))

    # The deletion of so large a file has no diff.
    (cwd / "a").write_bytes(bytes(2**20 + 1))
    assert list_files(call, cwd) == ["- **would change** `b` (+1 -1)", "- **would change** `a`"]


def test_a_patch_by_opencode_is_shown_once(cwd):
    files = [
        {"filePath": str(cwd / "a"), "type": "move", "movePath": str(cwd / "b"), "patch": "PATCH"},
        {"filePath": str(cwd / "c"), "type": "delete", "patch": "PATCH"},
    ]
    diffs = [diff(cwd / "b", "one\n", "1\n"), diff(cwd / "c", "one\n", "")]
    arguments = {"filepath": "a, c", "diff": "PATCH", "files": files}
    call = edit(diffs, [cwd / name for name in "abc"], rawInput=arguments)
    assert list_files(call, cwd) == [
        "- **would delete** `c` (-1)",
        "- **would overwrite** `b` by **moving** `a` (+1 -1)",
    ]
    assert "PATCH" not in tool_calls.describe(call, cwd)[0]
    assert "PATCH" in tool_calls.describe(call | {"content": diffs[:1]}, cwd)[0]


def test_an_edit_by_opencode_2_is_shown_once(cwd):
    arguments = {"path": str(cwd / "a"), "oldString": "one", "newString": "uno"}
    call = edit([diff(cwd / "a", "one\ntwo\n", "uno\ntwo\n")], rawInput=arguments, name="edit")
    assert tool_calls.describe(call, cwd)[0].count("uno") == 1


@pytest.mark.parametrize("count", [30, 3000])
def test_an_edit_shows_added_lines_and_no_json(cwd, count):
    old, new = ("\n".join(f"{word} {n:048}" for n in range(count)) for word in ("old", "new"))
    arguments = {"file_path": str(cwd / "a"), "old_string": old, "new_string": new}
    arguments["replace_all"] = True
    text, attached = tool_calls.describe(edit([diff(cwd / "a", old, new)], rawInput=arguments), cwd)
    assert text.startswith(
        f"- **would change** `a` (+{count} -{count})\n\n```diff\nreplace_all: true\n"
    )
    assert text.count(f"new {0:048}") == 1
    assert bool(attached) == (count > 30)


@pytest.mark.parametrize(("old", "header"), [("two\n", "@@"), ("one\ntwo\n", "@@ -1,2 +1,2 @@")])
def test_only_a_diff_of_the_whole_file_has_line_numbers(cwd, old, header):
    text, _ = tool_calls.describe(edit([diff(cwd / "a", old, old.replace("two", "2"))]), cwd)
    assert f"```diff\n{header}\n" in text


def test_removing_a_passage_does_not_delete_its_file(cwd):
    assert list_files(edit([diff(cwd / "a", "two", "")]), cwd) == ["- **would change** `a` (-1)"]


def test_a_write_tool_overwrites_even_if_its_request_has_another_title(cwd):
    transcript = Transcript(OutputRules(False, 100))
    transcript.update({"sessionUpdate": "tool_call", "toolCallId": "1", "title": "write"})
    request = edit([diff(cwd / "a", "one\ntwo\n", "x\n")], toolCallId="1", title=str(cwd / "a"))
    assert list_files(transcript.tool_call(request), cwd) == ["- **would overwrite** `a` (+1 -2)"]


def test_a_command_is_shown_once_with_its_other_arguments(cwd):
    command = 'echo "a"\nrm b'
    arguments = {"command": command, "cwd": str(cwd), "unsandboxed": True, "why": "a\nb: c"}
    call = {"kind": "execute", "title": command, "rawInput": arguments}
    expected = f"```\n{command}\nunsandboxed: true\nwhy: a\n    b: c\n```"
    assert tool_calls.describe(call, cwd) == (expected, [])


def test_a_path_shows_where_it_leads_and_stays_text(cwd):
    (cwd / "link").symlink_to("/etc")
    paths = cwd / "link/no-such", cwd / "x`\n- **read** <b>\u202e", cwd / "\0"
    first, *_ = items = list_files(edit([diff(path, None, "x") for path in paths]), cwd)
    assert first == "- **would create** `link/no-such`, which leads to `/etc/no-such` (+1)"
    html = MarkdownIt().render("\n".join(items))
    assert (html.count("<li>"), html.count("<strong>"), "\u202e" in html) == (3, 3, False)


def test_a_deletion_stays_in_sight_among_a_thousand_files(cwd):
    diffs = [*(diff(cwd / f"file{n}", None, "x") for n in range(1000)), diff(cwd / "a", "x", None)]
    text, (whole,) = tool_calls.describe(edit(diffs), cwd)
    assert text.startswith("- **would delete** `a`")
    assert "more files and" in text
    assert whole.body.count(b"**would create**") == 1000
