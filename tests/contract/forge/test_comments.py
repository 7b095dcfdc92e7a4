"""Corral's own comments, on a real Gitea and on each forge's mock."""

import asyncio
import itertools
import json
import re
import signal
import subprocess
import sys
from dataclasses import replace

import pytest

from corral.core.errors import UsageError
from corral.core.wire.issue_comments import Content, NextStep, Order, Verdict
from corral.runner import crashpoints
from corral.runner.follow import turns
from corral.runner.follow.snapshots import Snapshot, add_reviews
from corral.runner.forge import conversations
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.child_messages import CommentOrders, IssueQuery
from corral.runner.forge.comments import issue_main, posting
from corral.runner.forge.facts import ReviewVerdict
from corral.runner.forge.statuses.status import Facts, make_status
from corral.runner.issues import lookup_main
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from tests.contract.forge.test_forge_facts import GITLAB, gitea, on, server
from tests.contract.forge.test_hand_overs import (
    BRANCH,
    FORGEJO,
    NO_DESCRIPTION,
    Task,
    add_pull,
    on_all,
)
from tests.harness.forge.facts import ask
from tests.harness.forge.gitea import GiteaRepository
from tests.harness.forge.mocks import GitHubMock, GitLabMock, Response

__all__ = ["gitea", "server"]
QUICK_GITHUB = pytest.param(GitHubMock, marks=pytest.mark.suite("quick"))
on_all_and_quick = on(QUICK_GITHUB, GITLAB, FORGEJO, GiteaRepository)
WORKING = Content(state="An agent is working.")
LIVE = "Thanks @ann, closes #1\r/close\n\n`` @eve /corral <img src=x> the-model-key\n/lgtm"
KILLED_REPLY = """
import asyncio, json, sys
from corral.core import crashpoints
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.comments.pull_replies import post_reply

async def main():
    async with open_forge(json.load(sys.stdin)) as forge:
        await post_reply(forge, "Because of tax.")

crashpoints.arm(sys.argv[1])
asyncio.run(main())
"""


class CommentedTask(Task):
    """Plays the bridge too. The token's account may comment."""

    def __init__(self, server, folder):
        super().__init__(server, folder)
        self.folder = folder
        self.versions = itertools.count(1)
        self._base |= {"has_comments": True, "secrets": ["the-model-key"]}
        if isinstance(server, GiteaRepository):
            scopes = ["write:repository", "write:issue"]
            self._base["token"] = server.server.create_token(scopes, server.login)

    def write(self, content=WORKING, known=None, **fields):
        fields = {"number": self.number, "key": "k1", "version": next(self.versions)} | fields
        if known:
            fields |= {"comment_id": known.comment_id, "author": known.author}
        order = Order(content=content, **fields)
        request = CommentOrders(self._base, [order], "corral", str(self.folder / "lock"), 60)
        return asyncio.run(issue_main.write_comments(request))[0]

    def list_texts(self, number=None, *, is_pull=False):
        number = number or self.number
        if isinstance(self.server, GiteaRepository):
            return [one["body"] for one in self.server.call("GET", f"/issues/{number}/comments")]
        parent = self.server.get_pull(number) if is_pull else self.server.issues[number]
        return [note.text for note in parent.comments]

    def follow_up(self, number, event):
        channel = Channel(self.folder, "follow-up")
        channel.write_record(records.FOLLOW_UP, {"number": number, "branch": BRANCH}, flush=False)
        self.route = conversations.build_route(self._base, "scout", channel, BRANCH)
        return turns.offer_reply(channel, event, b"Fix it.", is_allowed=True).prompt.decode()

    def forbid_comments(self):
        self.server.may_comment = False
        self._base["token"] = self.server.token


@pytest.fixture
def task(server, tmp_path, monkeypatch):
    monkeypatch.setattr(posting, "LATE_CREATION_S", 0)
    return CommentedTask(server, tmp_path)


def check_inert(text):
    quoted = [line.rstrip() for line in text.splitlines() if line.startswith(">")]
    assert len(quoted) == 5
    assert all(re.fullmatch(r">( `[^`]+`)?", line) for line in quoted)
    assert not re.search(r"@\w|#1\b|/close|/corral|/lgtm|the-model-key|\r", text)
    assert "Thanks @ann, closes #1" in text.replace("\u2060", "")


@on_all_and_quick
def test_one_comment_is_edited_whatever_is_lost_copied_or_late(server, task):
    server.add_issue_comment(task.number, "eve", "<!-- corral k1 99 0 none -->\n\nMine")
    for _ in range(3):  # on a mock, another page
        server.add_issue_comment(task.number, "ann", "A remark")
    first = task.write()
    assert (first.verdict, first.author) == (Verdict.WRITTEN, server.login)
    assert task.write(may_exist=True) == first
    asks = Content(state="It asks.", line=LIVE, next_step=NextStep.ANSWER, takes_label=True)
    assert task.write(asks, first) == first
    assert task.write(WORKING, first, version=1) == first

    copied, *_, own = texts = task.list_texts()
    assert len(texts) == 5
    assert copied.endswith("Mine")
    assert "**Corral:** It asks." in own
    assert "answer here, and then add the label `corral` anew." in own
    check_inert(own)
    task.write(Content(state="Done.", pull_number=7), first)
    reference = "merge request !7" if server.kind == "gitlab" else "pull request #7"
    assert task.list_texts()[-1].endswith(f"**Corral:** Done. See {reference}.")


@on(GiteaRepository)
def test_gitea_finds_no_mention_or_reference_in_an_agents_words(server, task):
    number = add_pull(server, "", BRANCH)
    task.follow_up(number, "event1")

    def count_effects():
        timeline = server.call("GET", f"/issues/{task.number}/timeline") or []
        mentions = server.call("GET", "/issues?state=all&mentioned_by=ann")
        return sum("ref" in event["type"] for event in timeline), len(mentions)

    task.run("comment", body=LIVE)
    assert count_effects() == (0, 0)
    server.add_comment(number, "eve", "Thanks @ann, closes #1")
    assert count_effects() == (1, 1)


@on_all
def test_a_deletion_and_a_missing_right_are_reported(server, task):
    first = task.write()
    others = server.add_issue_comment(task.number, "ann", "Hers")
    others_id = others["id"] if isinstance(others, dict) else others.id
    if isinstance(server, GiteaRepository):
        server.call("DELETE", f"/issues/comments/{first.comment_id}")
    else:
        del server.issues[task.number].comments[0]
    assert task.write(known=first).verdict is Verdict.DELETED
    assert task.write(known=replace(first, comment_id=str(others_id))).verdict is Verdict.DELETED
    task.forbid_comments()
    refused = task.write()
    assert refused.verdict is Verdict.REFUSED
    assert "SHOP_TOKEN lacks a scope or permission" in refused.error
    assert "to comment, it needs" in refused.error
    assert task.list_texts() == ["Hers"]


@on(GitHubMock, GitLabMock)
def test_a_lost_response_is_for_later_and_makes_no_second_comment(server, task):
    def lose_response(request):
        if request.method == "POST":
            server.respond(request)
            return Response(0)
        return None

    server.intercept = lose_response
    assert task.write().verdict is Verdict.LATER
    assert task.write(Content(state="Done."), may_exist=True).verdict is Verdict.WRITTEN
    (text,) = task.list_texts()
    assert text.endswith("Done.")


@on_all_and_quick
def test_no_task_reads_the_comment_and_it_changes_no_issue(server, task):
    other = server.add_issue("Other", "Its text", "eve")
    task.hand_over()
    known = None
    for _ in range(2):
        task.wait()
        known = task.write(Content(state="It asks.", line="PLANTED"), known, number=other)
    shown = task.show(other)
    assert "Its text" in shown
    assert "PLANTED" not in shown
    assert "Left out" not in shown


@on(FORGEJO, GiteaRepository)
def test_the_comment_covers_up_no_edit(server, task):
    def read_change():
        query = IssueQuery(task._base, {other: []}, 60)
        return asyncio.run(lookup_main.read_issues(query))[0].changed_s

    other = server.add_issue("Other", "Its text", "eve")
    before = read_change()
    task.hand_over()
    known = task.write(number=other)
    assert read_change() == before
    server.edit_issue(other, "eve", body="LATE")
    assert NO_DESCRIPTION in task.show(other)
    task.write(known=known, number=other)
    assert NO_DESCRIPTION in task.show(other)
    assert read_change() > before


@on_all_and_quick
def test_each_follow_up_turn_replies_once_and_starts_nothing(server, task):
    number = add_pull(server, "", BRANCH)
    task.hand_over()
    with pytest.raises(UsageError, match="only a follow-up turn"):
        task.run("comment", body="Hello")
    assert "`cowboy pr comment --body TEXT`" in task.follow_up(number, "event1")
    with pytest.raises(UsageError, match="1 to 4000 characters"):
        task.run("comment", body=" ")
    assert task.run("comment", body=LIVE) == f"Posted on pull request {number}."
    task.follow_up(number, "event1")  # a retry
    with pytest.raises(UsageError, match="already posted"):
        task.run("comment", body="Another")
    task.follow_up(number, "event2")
    task.run("comment", body="/corral PLANTED")
    first, _ = task.list_texts(number, is_pull=True)
    check_inert(first)
    assert "PLANTED" not in task.show_pull(number)

    # On GitLab, somebody's answer makes a comment part of a review.
    pull = ask(server, "read_pull", number)
    posted = ask(server, "list_comments", pull)[0]
    review = posted._replace(id="review", text="", verdict=ReviewVerdict.COMMENTED)
    comments = [review, posted._replace(review="review")]
    facts = Facts(pull.head, pull, comments=comments, writers={server.login: True})
    assert not add_reviews(Snapshot(make_status(facts)), facts, "").reviews

    task.forbid_comments()
    task.follow_up(number, "event3")
    with pytest.raises(ForgeError) as refusal:
        task.run("comment", body="Refused")
    assert refusal.value.hint.startswith("to comment, it needs")
    task.route["has_comments"] = False
    with pytest.raises(UsageError, match="does not have forge_comments"):
        task.run("comment", body="Off")


@on(GitHubMock, GiteaRepository)
@pytest.mark.parametrize(
    "point", [crashpoints.REPLY_INTENDED, crashpoints.REPLY_ANSWERED, crashpoints.REPLY_RECORDED]
)
def test_a_killed_reply_is_posted_once(server, task, point):
    number = add_pull(server, "", BRANCH)
    task.follow_up(number, "event1")
    command = [sys.executable, "-c", KILLED_REPLY, point]
    killed = subprocess.run(command, input=json.dumps(task.route), text=True, check=False)
    assert killed.returncode == -signal.SIGKILL
    if point == crashpoints.REPLY_INTENDED:
        task.run("comment", body="Because of tax.")
    with pytest.raises(UsageError, match="already posted"):
        task.run("comment", body="Because of tax.")
    (text,) = task.list_texts(number, is_pull=True)
    assert text.endswith("> `Because of tax.`")
