"""What an issue task reads after its hand-over, on a real Gitea and on each forge's mock."""

import asyncio
import json
from dataclasses import replace

import pytest

from corral.core.errors import UsageError
from corral.core.wire.issues import Assignment
from corral.runner.forge import conversations
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.child_messages import IssueQuery
from corral.runner.forge.commands import command_handlers
from corral.runner.forge.commands.command_requests import parse_command_request
from corral.runner.issues import lookup_main
from corral.runner.issues.tasks import IssueTasks
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from tests.contract.forge.test_forge_facts import CI, GITHUB, GITLAB, gitea, on, server
from tests.contract.forge.test_labels import wait_for_next_second
from tests.harness.forge.gitea import GiteaRepository
from tests.harness.forge.mocks import ForgejoMock, GitHubMock, Response

__all__ = ["gitea", "server"]
FORGEJO = pytest.param(ForgejoMock, marks=CI)
QUICK_GITHUB = pytest.param(GitHubMock, marks=pytest.mark.suite("quick"))
on_all = on(GITHUB, GITLAB, FORGEJO, GiteaRepository)
on_all_and_quick = on(QUICK_GITHUB, GITLAB, FORGEJO, GiteaRepository)
HIDDEN = "a non-writer may have written or edited them after the hand-over"
NO_DESCRIPTION = f"The title and description are left out: {HIDDEN}."
BRANCH = "corral/1a2b3c4d"


class Task:
    """The conversation for an issue by Eve, who may only read. Ann may write.

    A mock's clock is a day behind ours. The route is built once, as for a proxy that keeps running.
    """

    def __init__(self, server, folder):
        self.server = server
        self.channel = Channel(folder, "task")
        self.route = None
        self._tasks = IssueTasks("scout", None, folder, None, None)
        base = {name: getattr(server, name) for name in ("kind", "url", "repository", "token")}
        self._base = base | {"variable": "SHOP_TOKEN", "base": "", "secrets": []}
        server.has_real_times = True
        server.clock_ahead_s = -86_400
        if server.kind == "gitea":
            server.page_size = 100  # it sends all comments at once
        server.set_role("ann", "write")
        server.set_role("eve", "read")
        self.number = server.add_issue("Add a coupon", "Ten per cent.", "eve")

    def wait(self):
        if isinstance(self.server, GiteaRepository):
            wait_for_next_second()
        self.server.clock_ahead_s += 60

    def hand_over(self, **fields):
        self.wait()
        query = IssueQuery(self._base, {self.number: []}, 60)
        (facts,) = asyncio.run(lookup_main.read_issues(query))
        digest = "" if facts.is_by_writer else facts.digest
        fields = {"digest": digest, "handed_over_s": facts.forge_time_s, "starts": True} | fields
        assignment = Assignment(project="shop", repository="r", number=self.number, **fields)
        self.receive(assignment)
        return assignment

    def receive(self, assignment):
        self._tasks.prepare_conversation(self.channel, self.channel, assignment)
        self.route = self.route or self.build_route()

    def build_route(self):
        return conversations.build_route(self._base, "scout", self.channel, BRANCH)

    def run(self, command, **fields):
        async def call():
            request = parse_command_request(self.route, [BRANCH], json.dumps(fields).encode())
            async with open_forge(self.route) as forge:
                return await command_handlers._COMMANDS[f"/pr/{command}"](forge, request)

        return asyncio.run(call())["text"]

    def show(self, number=None):
        return self.run("issue", reference=str(number or self.number))

    def show_pull(self, number):
        return self.run("show", reference=str(number))


@pytest.fixture
def task(server, tmp_path):
    return Task(server, tmp_path)


def add_pull(server, author, branch="fix"):
    server.add_commit(branch, {"cart.py": "ours\n"})
    return server.add_pull(branch, "Old title", "Old description", author)


@on_all_and_quick
def test_a_strangers_later_comments_and_edits_are_hidden_and_counted(server, task):
    server.add_issue_comment(task.number, "eve", "Early remark")
    edited = server.add_issue_comment(task.number, "eve", "Harmless")
    task.hand_over()
    server.add_issue_comment(task.number, "eve", "LATE remark")
    server.edit_comment(edited, "eve", "LATE edit")
    server.add_issue_comment(task.number, "ann", "Use Decimal")
    shown = task.show()
    assert "LATE" not in shown
    assert f"Left out, as {HIDDEN}: 2 more." in shown
    for text in ("Add a coupon", "Ten per cent.", "Early remark", "Use Decimal"):
        assert text in shown


@on_all
def test_a_strangers_issues_are_hidden_once_they_are_edited_or_new(server, task):
    same, retitled, rewritten = (server.add_issue("Old", "Old text", "eve") for _ in range(3))
    writers = server.add_issue("Old", "Old text", "ann")
    task.hand_over()
    server.edit_issue(task.number, "eve", body="LATE")
    server.edit_issue(retitled, "eve", title="LATE")
    server.edit_issue(rewritten, "eve", body="LATE")
    server.edit_issue(writers, "ann", title="New", body="New text")
    new = server.add_issue("LATE", "LATE", "eve")
    for number in (task.number, retitled, rewritten, new):
        shown = task.show(number)
        assert NO_DESCRIPTION in shown
        assert "LATE" not in shown
    assert "Old text" in task.show(same)
    assert "New text" in task.show(writers)


@on_all
def test_a_pull_requests_later_reviews_and_edits_are_hidden(server, task):
    ours = add_pull(server, "ann")
    theirs = add_pull(server, "eve", "other")
    server.add_review(ours, "eve", "commented", "Early review", [("cart.py", "Early line")])
    task.hand_over()
    server.add_comment(ours, "eve", "LATE remark")
    server.add_review(ours, "eve", "commented", "LATE review", [("cart.py", "LATE line")])
    server.add_review(ours, "ann", "commented", "Her review", [("cart.py", "Her line")])
    shown = task.show_pull(ours)
    assert "LATE" not in shown
    assert f"{HIDDEN}: 3 more." in shown
    for text in ("Old description", "Early review", "Early line", "Her review", "Her line"):
        assert text in shown
    assert "Old description" in task.show_pull(theirs)
    server.edit_pull(theirs, "eve", body="LATE")
    assert NO_DESCRIPTION in task.show_pull(theirs)


@on(GITHUB, GITLAB, FORGEJO)
def test_an_edited_review_or_line_comment_is_hidden(server, task):
    number = add_pull(server, "ann")
    review = server.add_review(number, "eve", "commented", "Harmless")
    line = server.add_comment(number, "eve", "Harmless", "cart.py")
    task.hand_over()
    for note in (review, line):
        server.edit_comment(note, "eve", "LATE")
    for server.has_graphql in (True, False):
        shown = task.show_pull(number)
        assert "LATE" not in shown
        assert f"{HIDDEN}: 2 more." in shown


@on(GITHUB, GiteaRepository)
def test_a_draft_review_counts_from_its_submission(server, task):
    number = add_pull(server, "ann")
    review = server.add_review(number, "eve", "pending", "LATE", [("cart.py", "LATE line")])
    task.hand_over()
    if isinstance(server, GiteaRepository):
        path = f"/pulls/{number}/reviews/{review['id']}"
        server.call("POST", path, {"event": "COMMENT", "body": "LATE"}, "eve")
    else:
        review.verdict = "commented"
        review.time = server._tick()
    shown = task.show_pull(number)
    assert "LATE" not in shown
    assert f"{HIDDEN}: 2 more." in shown


@on(GITHUB, GITLAB)
@pytest.mark.parametrize("by_label", [False, True])
@pytest.mark.parametrize("text", ["title", "body"])
def test_a_writers_issue_is_hidden_once_a_non_writer_edits_it(server, task, text, by_label):
    task.number = server.add_issue("Old", "Old text", "ann")
    server.edit_issue(task.number, "eve", **{text: "Corrected"})
    task.hand_over(by_label=by_label)
    assert "Corrected" in task.show()
    server.edit_issue(task.number, "eve", **{text: "LATE"})
    assert "LATE" not in task.show()
    server.intercept = lambda request: Response(502) if "graphql" in request.path else None
    assert "left out: the forge did not say who has written them" in task.show()


@on(GITHUB, GITLAB, FORGEJO)
def test_without_edit_times_only_the_tasks_issue_outlasts_a_comment(server, task):
    other = server.add_issue("Old", "Old text", "eve")
    task.hand_over()
    for number in (task.number, other):
        server.add_issue_comment(number, "ann", "Thanks")
    assert ("Old text" in task.show(other)) is (server.kind != "gitea")
    server.has_graphql = False
    assert NO_DESCRIPTION in task.show(other)
    assert "Ten per cent." in task.show()


@on(GITHUB)
def test_an_edit_between_the_command_and_its_query_is_hidden(server, task):
    written_s = task.hand_over().handed_over_s
    server.edit_issue(task.number, "eve", body="LATE")
    task.hand_over(handed_over_s=written_s)  # the agent was offline, so the digest is the new one
    assert NO_DESCRIPTION in task.show()


@on(GITHUB, FORGEJO, GiteaRepository)
def test_without_edit_times_the_query_tells_of_a_strangers_last_change(server, task):
    def look_up(number):
        query = IssueQuery(task.route, {number: []}, 60)
        (facts,) = asyncio.run(lookup_main.read_issues(query))
        return facts.changed_s

    written_s = task.hand_over().handed_over_s
    assert look_up(task.number) < written_s
    task.wait()
    server.edit_issue(task.number, "eve", body="LATE")
    assert (look_up(task.number) > written_s) is (server.kind == "gitea")
    assert look_up(server.add_issue("New", "New text", "ann")) == 0


@on(GITHUB)
def test_other_places_hold_no_strangers_text(server, task):
    task.hand_over()
    server.set_role("relay", "bot")
    server.add_issue_comment(task.number, "relay", "LATE")
    server.edit_comment(server.add_issue_comment(task.number, "ann", "Fine"), "eve", "LATE")
    assert f"{HIDDEN}: 2 more." in task.show()

    fork = add_pull(server, "eve")
    server.get_pull(fork).is_fork = True
    server.set_check(server.read_branch("fix"), "LATE check", "failure", "LATE log")
    server.add_comment(fork, "ann", "Why this file?", "LATE.py")
    shown = task.show_pull(fork)
    assert "LATE" not in shown
    assert "Its checks are left out" in shown
    assert "Why this file?" in shown
    with pytest.raises(UsageError, match="cannot read the checks"):
        task.run("checks", reference=str(fork))
    server.get_pull(fork).author = "ann"
    assert "LATE log" in task.show_pull(fork)

    server.edit_pull(add_pull(server, "eve", BRANCH), "eve", title="LATE")
    opened = task.run("open", branches=[BRANCH], pushed_to=[BRANCH], title="Coupons")
    assert opened.endswith("The old title was:\n(left out)")


@on(GITLAB)
def test_a_task_reads_its_own_pull_request_though_its_account_is_a_bot(server, task):
    task.hand_over()
    server.set_role(server.login, "bot")
    assert "Old description" in task.show_pull(add_pull(server, server.login, BRANCH))


@on(QUICK_GITHUB)
def test_only_a_new_command_moves_the_hand_over(server, task):
    first = task.hand_over()
    server.add_issue_comment(task.number, "eve", "Second remark")
    task.wait()
    for message in (first, replace(first, starts=False)):  # after a pause; a retry or a reply
        task.receive(message)
        assert "Second remark" not in task.show()
    task.hand_over(continues=True)
    task.receive(replace(first, starts=False))  # a reply to the stopped task
    assert "Second remark" in task.show()


@on(QUICK_GITHUB)
def test_an_unknown_hand_over_leaves_only_writers_text(server, task):
    server.add_issue_comment(task.number, "eve", "Early remark")
    server.add_issue_comment(task.number, "ann", "Use Decimal")
    assignment = task.hand_over()
    path = task.channel.locate_record(records.ISSUE)
    stored = json.loads(path.read_text())
    of_0_11 = {"number": task.number, "by_label": False, "task": "start"}
    damaged = [stored | {"handed_over_s": value} for value in (None, "9", 1e300, True)]
    running = task.route
    for text in ("", "[]", *map(json.dumps, [*damaged, of_0_11])):
        path.write_text(text)
        for route in (running, task.build_route()):  # before and after a restart
            task.route = route
            shown = task.show()
            assert "Early remark" not in shown
            assert "Use Decimal" in shown
    task.receive(replace(assignment, starts=False, handed_over_s=0))  # 0.11 has stored no time
    shown = task.show()
    assert "Early remark" not in shown
    assert "Ten per cent." in shown
    path.unlink()
    assert "Ten per cent." not in task.show()
