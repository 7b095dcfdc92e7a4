"""Who hands over an issue by its label, on a real Gitea and the mocks of GitHub and GitLab."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from corral.core import codec
from corral.core.clock import wall_ms
from corral.core.wire import run_facts
from corral.local.servers.wait import until
from corral.runner.follow import poll_failures
from corral.runner.follow.labels import poll_main, poller
from corral.runner.follow.labels.rules import LabelRequest
from corral.runner.follow.request_budget import RequestBudgets
from corral.runner.forge.child_messages import IdentityQuery
from corral.runner.forge.setup import account_main
from tests.contract.forge.test_forge_facts import GITHUB, GITLAB, ask, gitea, on, on_all, server
from tests.harness.forge.mocks import Response

__all__ = ["gitea", "server"]
pytestmark = pytest.mark.suite("ci")


@pytest.fixture(autouse=True)
def blockbuster():
    """The runner has no threads, and so writes its files on the loop."""


class Watch:
    """A runner's label poller. Each poll is made by a new one, as after a restart."""

    def __init__(self, server, folder):
        self.folder = folder
        self.label = "corral"
        self.ids = []
        self.sightings = []
        self.texts = []
        self.titles = []
        self._events = []
        route = {name: getattr(server, name) for name in ("kind", "url", "repository", "token")}
        route |= {"branch": "", "journal": ""}
        self.route = route | {"variable": "SHOP_TOKEN", "base": "", "secrets": []}
        server.has_real_times = True
        server.page_size = 100  # the response cache relies on the size that it asks for
        for login, role in (("ann", "write"), ("bob", "write"), ("eve", "read")):
            server.set_role(login, role)

    def poll(self):
        """Return the kind and number of each event."""
        projects = {"shop": {"issue_label": self.label}}
        plan = SimpleNamespace(projects=projects, forges={"shop": self.route}, late_output=True)
        context = SimpleNamespace(plan=plan, git=self, budgets=RequestBudgets(self.folder))
        self.poller = poller.LabelPoller(self.folder / "labels", context, self)
        self._events = []
        asyncio.run(self.poller.poll("shop"))
        return self._events

    async def read_output(self, _command, _environment, _confinement, question):
        request = codec.convert(json.loads(question), LabelRequest)
        return codec.encode(await poll_main.run_poll(request))

    def new_id(self):
        return f"turn-{len(self.ids)}"

    def add(self, late):
        event = run_facts.read(late.result.facts).label_event
        self._events.append((event.kind, event.number))
        self.ids.append(event.id)
        self.sightings.append(event.sighting)
        self.titles.append(event.title)
        self.handed_over_s = event.handed_over_s
        self.texts.append(late.result.reply.decode())
        return True


def add_labelled(server, author="ann", by="bob", label="corral"):
    number = server.add_issue("Fix the cart", "It is empty.", author)
    server.set_label(number, label, by)
    return number


def wait_for_next_second():
    """A forge's times have whole seconds."""
    second = wall_ms() // 1000
    until(lambda: wall_ms() // 1000 > second, 5, "the next second")


@on_all
def test_a_writers_label_on_a_writers_issue_is_one_event(server, tmp_path):
    watch = Watch(server, tmp_path)
    add_labelled(server, label="bug")
    assert watch.poll() == []  # Gitea lists every issue for a label that it does not know
    ours = add_labelled(server)
    theirs = add_labelled(server, author="eve")
    assert watch.poll() == [("added", ours), ("notice", theirs)]
    assert f"`!issue {theirs}`" in watch.texts[-1]
    assert watch.titles == ["Fix the cart", ""]
    server.add_issue_comment(ours, "ann", "Thanks.")
    assert watch.poll() == []

    server.set_label(ours, "corral", "bob", is_added=False)
    server.set_label(theirs, "corral", "bob", is_added=False)
    assert watch.poll() == [("removed", ours)]
    server.set_label(ours, "corral", "ann")
    assert watch.poll() == [("added", ours)]
    server.set_label(ours, "corral", "bob", is_added=False)
    server.set_label(ours, "corral", "bob")
    assert watch.poll() == [("removed", ours), ("added", ours)]
    assert len(set(watch.ids)) == len(watch.ids)

    server.set_issue_state(ours, "closed")
    assert watch.poll() == []
    server.set_issue_state(ours, "open")
    assert watch.poll() == [("added", ours)]
    assert watch.ids[-1] == watch.ids[-2]  # so the bridge ignores it
    assert watch.poller.list_faults() == []


@on_all
def test_a_label_matches_as_people_read_it(server, tmp_path):
    watch = Watch(server, tmp_path)
    watch.label = "\U0001f469\u200d\U0001f4bb\u00a0for corral \u2764"
    watch.poll()
    spellings = ("\U0001f469\u200d\U0001f4bb For Corral \u2764\ufe0f", watch.label, "for corral")
    first, second, _ = (add_labelled(server, label=label) for label in spellings)
    assert watch.poll() == [("added", first), ("added", second)]


@on_all
def test_a_renamed_label_is_sighted_anew_each_time(server, tmp_path):
    watch = Watch(server, tmp_path)
    watch.poll()
    number = add_labelled(server)
    assert watch.poll() == [("added", number)]
    for _ in range(2):
        server.rename_label("corral", "later")
        assert watch.poll() == [("removed", number)]
        server.rename_label("later", "corral")
        assert watch.poll() == [("added", number)]
    watch.poller.record_miss("shop", number)  # it was renamed and renamed back between two polls
    assert watch.poll() == [("added", number)]
    assert watch.poll() == []
    assert (len(set(watch.ids)), len(set(watch.sightings))) == (2, 6)


@on_all
def test_a_token_has_an_identity_for_commits(server, tmp_path):
    query = IdentityQuery(Watch(server, tmp_path).route, 60)
    name, email = asyncio.run(account_main.read_identity(query))
    assert name == ask(server, "read_own_login")
    assert f"{name}@" in email


@on_all
def test_labels_from_before_the_setting_are_one_notice(server, tmp_path):
    watch = Watch(server, tmp_path)
    closed = add_labelled(server)
    server.set_issue_state(closed, "closed")
    wait_for_next_second()
    first, second = add_labelled(server), add_labelled(server)
    assert watch.poll() == [("notice", 0)]
    assert f"`!issue {first} {second}`" in watch.texts[0]
    server.set_issue_state(closed, "open")
    assert watch.poll() == []
    wait_for_next_second()
    server.set_label(first, "corral", "bob", is_added=False)
    server.set_label(first, "corral", "bob")
    assert watch.poll() == [("added", first)]


@on(GITHUB, GITLAB)
def test_a_readers_or_bots_label_starts_nothing(server, tmp_path):
    watch = Watch(server, tmp_path)
    server.set_role("helper", "bot")
    watch.poll()
    add_labelled(server, by="eve")
    add_labelled(server, by="helper")
    by_bot = add_labelled(server, author="helper")
    assert watch.poll() == [("notice", by_bot)]


@on(GITHUB)
def test_a_kill_before_the_record_repeats_the_same_event(server, tmp_path, monkeypatch):
    watch = Watch(server, tmp_path)
    watch.poll()
    number = add_labelled(server)
    with monkeypatch.context() as patched:
        patched.setattr(poller, "crashpoint", lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            watch.poll()
    assert watch.poll() == [("added", number)]
    assert watch.ids == [watch.ids[0]] * 2


@on(GITHUB)
def test_a_lasting_rate_limit_is_a_fault(server, tmp_path, monkeypatch):
    monkeypatch.setattr(poll_failures, "ALERT_AFTER_S", 0)
    watch = Watch(server, tmp_path)
    server.intercept = lambda _: Response(429)
    assert watch.poll() == []
    assert [fault.code for fault in watch.poller.list_faults()] == ["forge_polls_failing"]


@on(GITHUB)
def test_a_refused_token_is_a_fault_and_loses_no_label(server, tmp_path):
    watch = Watch(server, tmp_path)
    watch.poll()
    number = add_labelled(server)
    server.may_read_issues = False
    assert watch.poll() == []
    assert [fault.code for fault in watch.poller.list_faults()] == ["forge_token_refused"]
    server.may_read_issues = True
    assert watch.poll() == [("added", number)]
