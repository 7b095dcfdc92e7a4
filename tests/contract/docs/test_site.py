"""The documentation site builds, works offline and shows the pages as GitHub does."""

import re
import subprocess

from markdown_it import MarkdownIt

from tests.lint.repository import ROOT

BLOCKS = ("<ol", "<li", "<pre", "<tr")


def build_site(folder):
    argv = [ROOT / "corral", "docs", "--dir", folder]
    return subprocess.run(argv, capture_output=True, text=True)


def test_site_has_every_page_and_loads_nothing_from_other_hosts(tmp_path):
    done = build_site(tmp_path)  # strict: a broken link or anchor fails
    assert (done.returncode, done.stdout) == (0, f"{tmp_path}/index.html\n"), done.stderr
    misread = []
    for page in ROOT.glob("docs/**/*.md"):
        name = str(page.relative_to(ROOT / "docs")).replace("README", "index")
        html = (tmp_path / name).with_suffix(".html").read_text()
        assert not re.search(r'<(script|link|img|iframe)[^>]*(src|href)="(https?:)?//', html), name
        article = html.partition("<article")[2].partition("</article")[0]
        expected = MarkdownIt().enable("table").render(page.read_text())
        misread += [(name, tag) for tag in BLOCKS if article.count(tag) != expected.count(tag)]
    assert not misread, "put a blank line before a list, and indent its content by four spaces"
    assert (tmp_path / "search" / "search_index.js").exists()


def test_a_folder_that_is_no_site_is_left_alone(tmp_path):
    (tmp_path / "kept").write_text("mine")
    done = build_site(tmp_path)
    assert (done.returncode, (tmp_path / "kept").read_text()) == (64, "mine")
    assert "is not empty and holds no site" in done.stderr
