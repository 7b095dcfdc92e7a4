"""Who is proved to write on each version of Gitea, and who hears if nobody can be."""

import asyncio
import json
from datetime import datetime
from types import SimpleNamespace

import pytest

from corral.local.starting import reachability
from corral.runner.follow.writer_checks import WriterChecks
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.facts import Renderer
from corral.runner.forge.setup import writer_check_main
from corral.runner.network.plan import ForgePlan
from tests.contract.forge.test_forge_facts import CI, GITHUB, GITLAB, gitea, on, server
from tests.contract.forge.test_labels import Watch, add_labelled
from tests.harness.forge.facts import ask
from tests.harness.forge.gitea import GiteaRepository
from tests.harness.forge.mocks import ForgejoMock, Response

__all__ = ["gitea", "server"]
FORGEJO = pytest.param(ForgejoMock, marks=CI)
REMEDY = "give the token's account admin rights"
CLASSIC = ("1.25.5", "1.28.0+dev-356-ge47d0b66ea", "28.5.0", "30.0.1-7-5e0b41b3+gitea-1.22.0")
OTHERS = ("29.0.0", "29.0.0+dev-12-g6773024", "100.1.0", "development", "1234abc", "", None)


@pytest.fixture(autouse=True)
def blockbuster():
    """The runner has no threads, and so writes its files on the loop."""


class Doctor:
    """A runner's check of the project `shop`, without a child process."""

    def __init__(self, route):
        self._checks = WriterChecks(SimpleNamespace(forges={"shop": route}), self)

    async def read_output(self, _command, _environment, _confinement, question):
        return json.dumps(await writer_check_main.check_writers(json.loads(question)))

    def list_hints(self):
        asyncio.run(self._checks.check("shop"))
        return [finding.hint for finding in self._checks.list_faults()]


def read_start(server, capsys):
    """Return the warnings of a start."""
    forge = ForgePlan(
        variable="SHOP_TOKEN", kind=server.kind, url=server.url, repository=server.repository
    )
    variables = {"SHOP_TOKEN": server.token}
    agent = SimpleNamespace(chat=None, forges={"shop": forge}, collect_variables=lambda: variables)
    asyncio.run(reachability.warn_of_unreachable({"scout": agent}))
    return " ".join(capsys.readouterr().err.split())


def hide_writers(server):
    if isinstance(server, GiteaRepository):
        call = server.server.call
        call("POST", "/orgs", {"username": "readers-inc"})
        server.repository = call("POST", "/orgs/readers-inc/repos", {"name": "shop"})["full_name"]
        for login in ("corral", "ann", "bob"):
            server.set_role(login, "write")
        units = {"repo.code": "read", "repo.pulls": "read"}
        fields = {"name": "readers", "units_map": units, "includes_all_repositories": True}
        call("POST", "/orgs/readers-inc/teams", fields | {"permission": "read"})
    elif server.kind == "gitea":
        server.is_admin = False
        server.version = "29.0.0"
    else:
        ends = ("/permission", "/members/all")
        server.intercept = lambda one: server.forbidden if one.path.endswith(ends) else None


def grant_admin_rights(server):
    if isinstance(server, GiteaRepository):
        server.set_role(server.login, "admin")
    server.is_admin = True
    server.intercept = lambda _: None


@on(pytest.param(ForgejoMock, marks=pytest.mark.suite("quick")))
def test_from_gitea_29_only_the_permission_proves_a_writer(server):
    def judge():
        return [ask(server, "may_write", login) for login in ("ann", "eve", "nobody")]

    server.set_role("ann", "write")
    server.set_role("eve", "read")
    server.is_admin = False
    for server.version in CLASSIC:
        assert judge() == [True, False, False], server.version
    server.lists_readers = True
    for server.version in OTHERS:
        assert judge() == [None, None, False], server.version
    server.teams = ["write"]  # it hides the others
    assert judge() == [None, None, False]
    server.is_admin = True
    assert judge() == [True, False, False]


@on(pytest.param(ForgejoMock, marks=pytest.mark.suite("quick")))
def test_a_forgejo_without_its_suffix_is_no_new_gitea(server):
    server.is_admin = False
    for server.version in ("7.0.5", "16.0.2", "27.1.0"):  # as nixpkgs builds it
        assert ask(server, "read_release") == (), server.version
        assert ask(server, "find_renderer") is Renderer.FORGEJO
        assert ask(server, "knows_writers")
    for server.version in ("1.27.3", "28.0.0"):
        assert ask(server, "find_renderer") is Renderer.GITEA


@on(FORGEJO)
def test_an_outage_is_no_unknown_version(server):
    server.is_admin = False
    server.set_role("ann", "write")
    server.intercept = lambda one: Response(503) if one.path.endswith("/version") else None
    with pytest.raises(ForgeError):
        ask(server, "may_write", "ann")


@on(GITHUB, GITLAB, FORGEJO, GiteaRepository)
def test_the_start_the_doctor_and_the_notice_name_the_remedy(server, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(reachability, "TIMEOUT_S", 60)
    watch = Watch(server, tmp_path)
    assert Doctor(watch.route).list_hints() == []
    hide_writers(server)
    watch.route["repository"] = server.repository
    doctor = Doctor(watch.route)
    assert REMEDY in read_start(server, capsys)
    assert REMEDY in doctor.list_hints()[0]
    watch.poll()
    number = add_labelled(server)
    assert watch.poll() == [("notice", number)]
    assert REMEDY in watch.texts[-1]

    grant_admin_rights(server)
    assert doctor.list_hints() == []
    number = add_labelled(server)
    assert watch.poll() == [("added", number)]
    labelling = ask(server, "find_labelling", number, "corral")
    assert watch.handed_over_s == datetime.fromisoformat(labelling.time).timestamp()
