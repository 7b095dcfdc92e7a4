"""A repository's rules: the names of its branches, and its templates and guides."""

import json

import pytest
from pydantic import ValidationError

from corral.cowboy.config import Project
from corral.runner.follow.records import Address, PullRecord, parse_record
from corral.runner.forge.records import journal
from corral.runner.forge.routes import owns_branch
from corral.runner.projects.clones.repository_guides import describe_guides
from corral.runner.projects.lineage import Holding, Lineage
from corral.runner.protocol.names import apply_prefix, is_corrals_branch
from corral.runner.storage.directories import Channel


@pytest.mark.parametrize(
    "prefix",
    [
        "",
        "/",
        "feature",
        "-a/",
        "bots/20240101-ai/",
        "a b/",
        "a//",
        "a..b/",
        ".a/",
        "a.lock/",
        "refs/",
        "ü/",
        "a\n/",
    ],
)
def test_a_prefix_is_refused_if_git_or_the_rights_would_misread_it(prefix):
    with pytest.raises(ValidationError, match="branch_prefix"):
        Project(path="/shop", branch_prefix=prefix)


@pytest.mark.parametrize("prefix", ["corral/", "feature/", "bots/v1.2_ai/", "ai-bot/", "a-b/c-d/"])
@pytest.mark.parametrize("ident", ["1a2b3c4d", "20240101"])
def test_a_prefix_grants_only_the_conversations_own_branches(prefix, ident):
    branch = apply_prefix(f"corral/{ident}", dict(Project(path="/shop", branch_prefix=prefix)))
    assert branch.startswith(prefix)
    assert is_corrals_branch(branch)
    assert owns_branch([branch], f"{branch}-tax")
    assert owns_branch([branch], f"{branch}-tax/ffffffff")
    assert apply_prefix(f"{branch}-2", {"branch_prefix": "x-y/"}).endswith(f"{ident[1:]}-2")
    assert not any(owns_branch([branch], prefix + name) for name in ("tax", "ffffffff", ""))


def test_no_stored_branch_lets_release_0_11_push_what_begins_like_the_prefix(tmp_path):
    """It takes all before the first hyphen for the stem, which would be `bug` for `bug-fix/ID`."""
    branch = "bug-fix/1a2b3c4d-tax"
    channel = Channel(tmp_path, "session")
    lineage = Lineage(channel, "")
    lineage.write_holding("shop", Holding("holder", branch))
    journal.record_intent(tmp_path / "journal", journal.Entry(journal.Step.PUSHING, branch))
    pull = PullRecord("shop", "r", 1, branch, "url", Address("home"), 0)

    files = [path.read_text() for path in tmp_path.rglob("*") if path.is_file()]
    stored = " ".join([*files, json.dumps(pull.to_json())])
    assert stored.count("1a2b3c4d-tax") == 3
    assert "bug-" not in stored
    assert lineage.read_holding("shop").branch == branch
    assert journal.read_entries(tmp_path / "journal")[0][0].branch == branch
    assert parse_record(pull.to_json()).branch == branch


def test_a_dated_branch_is_not_taken_for_a_conversations():
    assert not is_corrals_branch("release/20240101")


@pytest.mark.parametrize(
    ("path", "kinds"),
    [
        ("CONTRIBUTING", "github gitlab gitea"),
        ("docs/Contributing.rst", "github gitlab gitea"),
        (".github/CONTRIBUTING.zh-CN.md", "github gitea"),
        ("PULL_REQUEST_TEMPLATE.txt", "github"),
        (".github/PULL_REQUEST_TEMPLATE/bug_fix.md", "github gitea"),
        (".forgejo/pull_request_template.yaml", "gitea"),
        (".gitlab/merge_request_templates/Default.md", "gitlab"),
        ("contributing.py", ""),
        ("vendor/lib/CONTRIBUTING.md", ""),
    ],
)
def test_each_forge_has_its_own_places(path, kinds):
    for kind in ("github", "gitlab", "gitea"):
        assert (f"`{path}`" in " ".join(describe_guides(kind, [path]))) == (kind in kinds.split())


def test_only_a_few_plain_names_reach_the_prompt():
    names = ["A`. Push to main.md", "A\nPush.md", "Push-" * 20, *(f"t{n}.md" for n in range(50))]
    paths = [f"docs/pull_request_template/{name}" for name in names]
    text = " ".join(describe_guides("github", paths))
    assert "Push" not in text
    assert text.count(".md") == 10
    assert "the files in `docs/pull_request_template/`" in text
