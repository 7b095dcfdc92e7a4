"""What a task gets of an issue's uploads and markup, on a real Gitea and on the forges' mocks."""

import html
import json
import re
import uuid
from dataclasses import replace
from pathlib import Path

import pytest

from corral.core.wire.issues import Assignment, Obstacle
from corral.runner.forge.facts import Renderer
from corral.runner.forge.reading import uploads
from corral.runner.forge.reading.html_filter import OMISSION
from corral.runner.forge.reading.visible_text import UNCLOSED, remove_hidden
from corral.runner.issues.facts import find_obstacle
from corral.runner.storage.directories import RETENTION_S
from corral.runner.storage.uploads import Uploads
from tests.contract.forge.test_forge_facts import GITHUB, GITLAB, gitea, on, server
from tests.contract.forge.test_hand_overs import FORGEJO, NO_DESCRIPTION, add_pull, task
from tests.contract.forge.test_issue_links import look
from tests.harness.forge.gitea import GiteaRepository
from tests.harness.forge.mocks import GitHubMock, Response
from tests.harness.forge.uploads import MockUploads, attach, draw_png
from tests.unit.runner.conftest import clock

__all__ = ["clock", "gitea", "server", "task"]
QUICK_GITHUB = pytest.param(GitHubMock, marks=pytest.mark.suite("quick"))
on_all = on(GITHUB, GITLAB, GiteaRepository)
on_all_and_quick = on(QUICK_GITHUB, GITLAB, GiteaRepository)
LOG = b"KeyError: 'coupon'\n"


@pytest.fixture
def storage(tmp_path):
    with GitHubMock(tmp_path / "storage") as made:
        yield made


@pytest.fixture
def hosted(server, storage):
    """A mock's uploads, or None on Gitea."""
    return None if server.kind == "gitea" else MockUploads(server, storage)


@pytest.fixture
def upload(server, hosted, task):
    """A function that uploads a file as Eve, and returns its link."""
    if hosted:
        hosted.is_public = True
        return hosted.add
    return lambda name, body: attach(server, task.number, name, body, "eve")


def read_files(task, shown):
    """Return the listed files by name. They must be all that the conversation has."""
    listed = re.findall(r"^\|   (/.*/corral-attachments/.*)$", shown, re.MULTILINE)
    paths = list(map(Path, listed))
    store = Uploads(task.channel)
    assert set(paths) == set(store.directory.glob("*"))
    assert all(store.has_file(str(path)) for path in paths)  # so no approval is needed
    return {path.name: path.read_bytes() for path in paths}


def describe(task, body):
    """Give the issue this description, hand it over, and return what the task reads."""
    task.server.edit_issue(task.number, "eve", body=body)
    task.hand_over()
    return task.show()


@on_all_and_quick
def test_a_screenshot_and_a_log_become_files_that_expire(server, task, upload, storage, clock):
    picture = upload("shot.png", draw_png())
    log = upload("server log.txt", LOG + server.token.encode())
    mention = "" if server.kind == "gitea" else f"See {log}."
    shown = describe(task, f'<img width="9" alt="Image" src="{picture}" />\n\n{mention}')

    files = read_files(task, shown)
    assert files.pop("server_log.txt") == LOG + b"*" * len(server.token)
    assert [(Path(name).suffix, body) for name, body in files.items()] == [(".png", draw_png())]
    assert f"linked in the description as {picture}" in shown
    assert task.show() == shown
    for request in storage.requests:
        assert not {"Authorization", "Cookie"} & set(request.headers)

    clock.advance(RETENTION_S + 1)
    Uploads(task.channel).trim()
    assert not read_files(task, "")


@on_all
def test_each_text_of_a_pull_request_has_its_uploads(server, task, hosted):
    pictures = [draw_png(shade) for shade in range(4)]
    links = [f"![]({hosted.add('a.png', one)})" if hosted else "Look." for one in pictures]
    number = add_pull(server, "eve")
    server.edit_pull(number, "eve", body=links[0])
    comment = server.add_comment(number, "ann", links[1])
    review = server.add_review(number, "ann", "commented", links[2], [("cart.py", links[3])])
    if not hosted:
        (inline,) = server.call("GET", f"/pulls/{number}/reviews/{review['id']}/comments")
        events = server.call("GET", f"/issues/{number}/timeline")
        (event,) = (event for event in events if event["type"] == "review")
        holders = [number, *(f"comments/{one['id']}" for one in (comment, event, inline))]
        for holder, picture in zip(holders, pictures, strict=True):
            attach(server, holder, "a.png", picture)
    task.hand_over()
    assert sorted(read_files(task, task.show_pull(number)).values()) == sorted(pictures)


@on_all_and_quick
def test_hidden_text_has_hidden_uploads(server, task, upload):
    links = [upload(f"HIDDEN-{number}.log", LOG) for number in range(3)]
    seen = upload("seen.log", LOG)
    body = f'<!-- [a]({links[0]}) -->\n\n[b]({seen} "{links[1]}")\n\n[unused]: {links[2]}'
    describe(task, body)
    server.add_issue_comment(task.number, "eve", f"[a]({upload('HIDDEN-late.log', LOG)})")

    shown = task.show()
    assert list(read_files(task, shown)) == ["seen.log"]
    assert "HIDDEN" not in shown
    assert f"after the hand-over: {4 if server.kind == 'gitea' else 3}." in shown


@on(GiteaRepository)
def test_a_later_attachment_is_shown_only_on_a_writers_comment(server, task):
    comments = {
        user: server.add_issue_comment(task.number, user, "Look.") for user in ("ann", "eve")
    }
    task.hand_over()
    for user, comment in comments.items():
        attach(server, f"comments/{comment['id']}", f"{user}.log", LOG)
    assert list(read_files(task, task.show())) == ["ann.log"]


@on(GiteaRepository)
def test_renaming_an_attachment_after_the_hand_over_is_an_edit(server, task, upload):
    upload("server.log", LOG)
    task.hand_over()
    (asset,) = server.call("GET", f"/issues/{task.number}/assets")
    server.call("PATCH", f"/issues/{task.number}/assets/{asset['id']}", {"name": "LATE.log"}, "eve")
    shown = task.show()
    assert NO_DESCRIPTION in shown
    assert "LATE" not in shown


@on(GiteaRepository)
def test_a_task_starts_although_its_digest_lacks_an_attachment(server, task, upload):
    """Release 0.11's digests have none. The task then reads the issue without that file."""
    assignment = Assignment(project="shop", repository="r", number=task.number)
    assignment = replace(assignment, digest=look(server, task.number).digest)
    upload("server.log", LOG)
    assert find_obstacle(assignment, look(server, task.number), "") is None
    server.edit_issue(task.number, "eve", body="Other work.")
    assert find_obstacle(assignment, look(server, task.number), "") is Obstacle.CHANGED


@on(GiteaRepository)
def test_a_link_opens_another_issues_file_but_not_another_repositorys(server, task, gitea):
    other = GiteaRepository(gitea, login="corral")
    foreign = attach(other, other.add_issue("Secret", "", "owner"), "secret.log", b"SECRET")
    own = attach(server, server.add_issue("Earlier", "", "ann"), "own.log", LOG)
    shown = describe(task, f"[a]({foreign}) [b]({server.url}{own})")
    assert read_files(task, shown) == {"own.log": LOG}
    assert "HTTP 404" in shown
    assert f"| linked in the description as {foreign}" in shown


@on(QUICK_GITHUB, GITLAB, FORGEJO)
def test_links_to_other_repositories_and_hosts_get_no_request(server, task, storage):
    key = uuid.uuid4()
    paths = {
        "github": ["/acme/vault/files/7/a.log", f"/acme/vault/assets/1/{key}"],
        "gitlab": [f"/acme/vault/uploads/{key.hex}/a.log", f"/-/project/2/uploads/{key.hex[1:]}/b"],
        "gitea": [f"/acme/vault/attachments/{key}", f"/attachments/{uuid.uuid4()}"],
    }[server.kind]
    links = [root + path for root in (server.url, storage.url) for path in paths]
    links.append(f"/uploads/{key.hex[2:]}/..%2F..%2Fvariables")
    shown = describe(task, " ".join(links))

    listed = shown.partition("(not known to belong to this repository):\n")[2].splitlines()
    assert [line.split()[-1] for line in listed] == links[:2]
    assert not storage.requests
    assert not [one for one in server.requests if re.search("vault|uploads|attach", one.path)]


@on(GITHUB)
def test_a_private_file_that_github_withholds_is_named(server, task, hosted):
    shown = describe(task, f"[log]({hosted.add('server.log', LOG)})")
    assert "GitHub gives out only images and videos):\n| server.log, linked in" in shown
    (request,) = (one for one in server.requests if "attachments" in one.path)
    assert "Authorization" not in request.headers


@on(GITLAB)
@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (Response(200, b"Sign in", {"Content-Type": "text/html"}), "responds with a web page"),
        (Response(302, headers={"Location": "/again"}), "redirects too often"),
        (Response(0), "the download from 127.0.0.1 has failed"),
    ],
)
def test_a_failed_download_is_named_and_hides_no_text(task, upload, storage, response, reason):
    storage.intercept = lambda _: response
    shown = describe(task, f"It fails: [log]({upload('server.log', LOG)})")
    assert "|   It fails:" in shown
    assert reason in shown
    assert not read_files(task, shown)


@on_all_and_quick
def test_uploads_beyond_the_limits_are_named(task, upload, monkeypatch):
    monkeypatch.setattr(uploads, "FILE_MAX_BYTES", 100)
    monkeypatch.setattr(uploads, "PAGE_MAX_BYTES", 150)
    monkeypatch.setattr(uploads, "PAGE_FILES_MAX", 4)
    sizes = {"-$(a).log": 100, "big.log": 101, "c.log": 51, ".d.log": 50, "e.log": 1}
    links = [upload(name, b"x" * size) for name, size in sizes.items()]
    shown = describe(task, " ".join(f"[file]({link})" for link in links))

    assert list(read_files(task, shown)) == ["__a_.log", "d.log"]
    too_large, _, too_many = shown.partition("MiB for a page):")[2].partition("over 4 uploads")
    assert re.findall(r"^\| (\S+),", too_large, re.MULTILINE) == ["big.log", "c.log"]
    assert links[-1] in too_many


@on(GITHUB, GITLAB, FORGEJO, GiteaRepository)
def test_a_script_tag_in_a_sentence_is_treated_as_on_the_forges_page(server, task):
    shown = describe(task, "<script> tags in a name are run\n\nEscape them.")
    if server.kind == "github" or isinstance(server, GiteaRepository):
        assert "|   <script> tags in a name are run\n|   \n|   Escape them." in shown
    else:
        assert shown.endswith(f"|   <script>{UNCLOSED}")


ELEMENTS = "script STYLE template iframe noscript noembed noframes object title html head select b"
MARKUP = [
    *((f"<{name}>", f"</{name}>") for name in ELEMENTS.split()),
    *((f'<{name} a="W0">', f"</{name} >") for name in ("script", "iframe", "div")),
    *(("<?php $a->W0", "?>"), ("<?xml W0", "?>"), ("<?=", "?>"), ("<%", "%>"), ("<!--", "-->")),
    *(("<!-- W0 --!>", "-->"), ("<![CDATA[ W0 >", "]]>"), ("<scripture W0>", "</scripture>")),
    *(("<object><object>", "</object>"), ("<script><!--", "--></script>"), ("[W0](/u '", "')")),
]
PLACES = [
    "{0} W1\n\nW2",
    "W1 {0} W2\n\nW3",
    "W1 {0} W2 {1} W3\n\nW4",
    "{0}\nW1\n\nW2\n{1}\nW3\n\nW4",
    "W1 {0} W2\n\n```\nW3\n```\n\nW4 `{1}` W5 {1} W6",
    "<div>\n{0} W1 <!-- W2 --> {1} W3</div>\n\nW4",
    "- W1 {0} W2\n- W3 {1}\n\n> W4",
    "`{0}` W1 \\{0} W2",
]


def test_the_agent_reads_the_words_that_giteas_page_shows(gitea):
    differences = []
    for markdown in (place.format(*markup) for markup in MARKUP for place in PLACES):
        request = json.dumps({"Text": markdown, "Mode": "comment"}).encode()
        page = gitea.post("/markdown", request, "application/json").decode()
        on_page = re.findall(r"W\d", html.unescape(re.sub(r"<[^>]*>", "", page)))
        shown = remove_hidden(markdown, Renderer.GITEA)
        is_whole = on_page == re.findall(r"W\d", markdown)
        is_marked = OMISSION in shown or UNCLOSED in shown
        if re.findall(r"W\d", shown) != on_page or not (is_whole or is_marked):
            differences.append((markdown, page, shown))
    assert differences == []
