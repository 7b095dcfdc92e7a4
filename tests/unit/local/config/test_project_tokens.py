"""A project's token in a local deployment: its settings, the start and the rehearsal."""

import shutil
import socket

import pytest

from corral.core.errors import CorralError
from corral.local.config import description, isolation, key_copies, sandboxes
from corral.local.sandbox.push_access import parse_server
from corral.local.service import main as service
from corral.local.stack import unit_file
from corral.local.starting import options as up_options
from corral.local.starting.reporting import print_finding, report_checks
from corral.runner.environment import Inheritance
from corral.runner.forge.setup.remotes import plan_forge
from corral.runner.network.hosts import Host, parse_url
from corral.runner.prerequisites import find_forks
from corral.runner.protocol.forge_route import find_upstream
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from tests.harness import conda
from tests.harness.agents.lab import write
from tests.harness.forge.gitea import run_gitea
from tests.harness.forge.mocks import GitHubMock
from tests.unit.local.config.test_sandbox import configure as configure  # noqa: PLC0414
from tests.unit.local.sandbox.test_rehearsal import REPOSITORIES
from tests.unit.local.sandbox.test_rehearsal import rehearse as rehearse  # noqa: PLC0414
from tests.unit.runner.turns.test_clones import run_script

TOKEN = GitHubMock.token
FLAGS = "--isolate --project=shop=~/shop --project-token=shop=SHOP_TOKEN"
AGENT = "--acp -- cat"


@pytest.fixture
def shop(configure, tmp_path, monkeypatch):
    """Nothing here connects to its remote."""
    run_script(f"{REPOSITORIES}; git remote set-url origin git@github.com:acme/shop.git", tmp_path)
    monkeypatch.setenv("SHOP_TOKEN", TOKEN)
    return tmp_path / "shop"


@pytest.mark.parametrize(
    ("remote", "settings", "expected"),
    [
        ("ssh://git@ssh.github.com:443/a/b.git", {}, "github https://github.com a/b"),
        ("https://me:pw@gitlab.com/a/b/c.git/", {}, "gitlab https://gitlab.com a/b/c"),
        ("https://x.test:8443/git/a/b", {"forge": "gitea"}, "gitea https://x.test:8443/git a/b"),
        ("https://x.test/l/a/b", {"forge": "gitlab", "forge_url": "https://x.test/l/"}, "/l a/b"),
        ("git@x.test:a/b", {}, "set forge"),
        ("http://x.test/a/b", {"forge": "gitea"}, "only to localhost"),
        ("git@github.com:a/b", {"forge_url": "http://x.test"}, "only to localhost"),
        ("git@github.com:a/b", {"forge_url": "https://me:pw@x.test"}, "without a login"),
        ("git@github.com:a/../b", {}, "OWNER/NAME"),
    ],
)
def test_the_remote_tells_where_the_token_goes(remote, settings, expected):
    server = parse_url(remote) or Host(parse_server(remote).host, 22)
    try:
        forge = plan_forge({"token_env": "T", **settings}, remote, server)
        found = f"{forge.kind} {forge.url} {forge.repository}"
    except CorralError as error:
        found = str(error)
    assert expected in found


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("flags", "error"),
    [
        (FLAGS.replace("--isolate", "--sandbox"), "needs isolate"),
        (FLAGS.replace("--project=", "--shared-project="), 'needs checkout = "clone"'),
        (f"{FLAGS} --project-token=other=T", "no project 'other'"),
        (f"{FLAGS} --project-token=shop={TOKEN}", "takes NAME=VARIABLE"),
        (f"{FLAGS} --project-token=shop=UNSET", "UNSET is not set"),
        ("--isolate --project=shop=~/shop --follow=fix", "needs a project with a token"),
        (f"{FLAGS} --issue-label=a,b", "must be one label"),
        (f"{FLAGS} --issue-label=\u200d", "must be one label"),
        (f"{FLAGS} --issue-label=corral --issue-owner=ann", "must be a user id"),
        (f"{FLAGS} --project-forge=gitea", "takes NAME=KIND"),
        (f"{FLAGS} --project-forge=other=gitea", "--project-forge: there is no project"),
        (f"{FLAGS} --project-forge-url=shop=https://{TOKEN}@x.test", "without a login"),
    ],
)
def test_a_wrong_setting_is_named(configure, shop, flags, error):
    with pytest.raises(CorralError, match=error) as raised:
        report_checks(configure(f"{flags} {AGENT}"))
    assert TOKEN not in str(raised.value)


@pytest.mark.suite("ci")
@pytest.mark.parametrize("remote", ["git@x.test:a/b", "http://x.test/a/b"])
def test_one_command_names_your_own_server(configure, shop, remote):
    run_script(f"git remote set-url origin {remote}", shop)
    with pytest.raises(CorralError) as raised:
        report_checks(configure(f"{FLAGS} {AGENT}"))
    assert "--project-forge shop=KIND" in str(raised.value)
    assert "--project-forge-url shop=URL" in str(raised.value)
    flags = "--project-forge=shop=gitea --project-forge-url=shop=https://x.test:3000/"
    configuration = configure(f"{FLAGS} {flags} {AGENT}")
    forge = configuration.description.agents["scout"].forges["shop"]
    assert (forge.kind, forge.url, forge.repository) == ("gitea", "https://x.test:3000", "a/b")
    assert 'forge = "gitea"' in configuration.text


@pytest.mark.parametrize("flag", ["--unattended", "--follow=fix"])
def test_only_its_flag_lets_writers_start_turns(configure, shop, capsys, flag):
    configuration = configure(f"{FLAGS} {flag} {AGENT}")
    agent = configuration.description.agents["scout"]
    for finding in isolation.explain_limits("scout", agent, shop):
        print_finding(finding)
    is_warned = "can steer it and spend money" in " ".join(capsys.readouterr().err.split())
    assert is_warned == ('follow = "fix"' in configuration.text) == (flag == "--follow=fix")


@pytest.mark.suite("ci")
def test_a_label_is_announced_and_needs_one_owner(configure, shop, capsys):
    label = "\U0001f469\u200d\U0001f4bbcorral"
    agent = configure(f"{FLAGS} --issue-label={label} {AGENT}").description.agents["scout"]
    assert agent.runner["projects"]["shop"]["issue_label"] == label
    for finding in isolation.explain_limits("scout", agent, shop):
        print_finding(finding)
    assert "unprompted_budget limits that" in " ".join(capsys.readouterr().err.split())
    allowed = {"allowed_senders": ["@ann:x.test", "@bob:x.test"]}
    shared = description.Description({"scout": agent}, "scout", bridge=allowed)
    with pytest.raises(CorralError, match="issue_owner: must be set"):
        description._check_issue_owners(shared)
    agent.runner["projects"]["shop"]["issue_owner"] = "@bob:x.test"
    description._check_issue_owners(shared)


FORK = """git remote add upstream https://github.com/big/shop
git update-ref refs/remotes/upstream/main HEAD"""
FOLLOW = "git branch -qu upstream/main"
PUSH_URL = "git config remote.origin.pushurl git@github.com:acme/shop"


@pytest.mark.parametrize(
    ("script", "base_branch", "is_refused"),
    [
        (FOLLOW, "", True),
        ("git branch -qt old upstream/main", "", False),
        *[
            pytest.param(*case, marks=pytest.mark.suite("ci"))
            for case in [
                (f"{FOLLOW}; git switch -qc wip", "", True),
                ("git switch -qc wip upstream/main", "", True),
                ("git remote set-url origin git@github.com:big/shop; " + PUSH_URL, "", True),
                (f"{FOLLOW}; git remote set-url upstream https://mirror.test/big/shop", "", False),
                (f"{FOLLOW}; git remote set-url upstream https://github.com/Acme/shop", "", False),
                (":", "upstream/main", True),
                (FOLLOW, "main", True),
                (FOLLOW, "origin/main", False),
            ]
        ],
    ],
)
def test_the_start_names_a_base_in_another_repository(
    configure, shop, tmp_path, capsys, script, base_branch, is_refused
):
    run_script(f"set -e; {FORK}; {script}", shop)
    project = f'path = "~/shop", token_env = "SHOP_TOKEN", base_branch = "{base_branch}"'
    table = f'kind = "acp"\ncommand = ["cat"]\nisolate = true\nprojects.shop = {{ {project} }}'
    write(tmp_path / "up/corral.toml", f"[agents.scout]\n{table}\n")
    configuration = configure("")
    report_checks(configuration)
    told = " ".join(capsys.readouterr().err.split())
    assert ("/main in big/shop, and the token is for the fork acme/shop" in told) == is_refused
    stored = configuration.description.agents["scout"].sandbox_plan.format_json()
    runner = Inheritance({}, sandbox=Sandbox(SandboxPlan.parse_json(stored)))
    assert bool(find_upstream(runner.forges["shop"], "main")) == is_refused
    assert bool(find_forks(runner)) == is_refused


def test_a_remote_that_an_agent_can_change_gets_no_token(configure, shop, tmp_path):
    write(tmp_path / "work/settings", "[user]\nname = Agent")
    run_script(f"git config include.path {tmp_path}/work/settings", shop)
    configuration = configure(f"{FLAGS} {AGENT}")
    assert not configuration.description.agents["scout"].forges["shop"].url
    with pytest.raises(CorralError, match="an agent can write its git settings"):
        report_checks(configuration)


def test_the_start_keeps_ssh_closed_and_names_other_ways(configure, shop, tmp_path, capsys):
    run_script("git remote add mirror git@mirror.test:shop", shop)
    write(tmp_path / "up/homes/scout/.ssh/id_ed25519", "")
    write(shop / ".env", f"COPY={TOKEN}")
    write(tmp_path / "up/corral.toml", '[agents.other]\ncommand = ["cat"]\nenv = ["SHOP_TOKEN"]')
    configuration = configure(f"{FLAGS} --sandbox-readable=~/shop {AGENT}")
    report_checks(configuration)
    told = " ".join(capsys.readouterr().err.split())
    assert "Allowed hosts: none." in told
    assert "Its remote mirror is closed. To open it: --add --allow-host mirror.test:22" in told
    assert "SHOP_TOKEN stays outside, and goes only to https://github.com/acme/shop." in told
    assert f".ssh/id_ed25519; a copy of SHOP_TOKEN in {shop}/.env" in told
    assert "the agent other can read the token of shop" in told
    assert TOKEN not in told + configuration.text


def read_start(configure, capsys, flags=""):
    configuration = configure(f"{FLAGS} {flags} {AGENT}")
    report_checks(configuration)
    told = " ".join(capsys.readouterr().err.split())
    return configuration.description.agents["scout"].sandbox_plan, told


def test_a_token_opens_no_host_and_reads_only_upstreams(configure, shop, capsys):
    script = """git remote set-url origin https://github.com/acme/shop
        git remote add again ssh://git@ssh.github.com:443/Acme/shop.git
        git remote add upstream git@github.com:big/shop
        git remote add base https://me:pw@github.com/old/shop.git
        git update-ref refs/remotes/base/next HEAD; git branch -qt next base/next
        git remote add private https://github.com/me/secrets"""
    run_script(script, shop)
    plan, told = read_start(configure, capsys)
    assert plan.network.hosts == ()
    assert "ssh://git@ssh.github.com:443/Acme/shop.git" in plan.forges["shop"].remotes
    urls = plan.forges["shop"].upstream_urls
    assert sorted(urls) == ["big/shop", "old/shop"]
    assert "git@github.com:big/shop" in urls["big/shop"]
    assert "me:pw" not in plan.format_json() + told
    assert "shop opens no host. Git reads acme/shop, the upstream big/shop," in told
    assert told.count("is closed") == told.count("Its remote private is closed") == 1
    assert "any account" not in told


@pytest.mark.suite("ci")
@pytest.mark.parametrize("host", ["github.com", "ssh.github.com", "*.github.com", "github.com:22"])
def test_the_start_warns_of_an_allowed_forge(configure, shop, capsys, host):
    _, told = read_start(configure, capsys, f"--allow-host={host} --allow-host=docs.github.com")
    assert f"It reaches {host} directly, so it can copy shop to any account there" in told


def test_a_remote_without_a_token_opens_its_host_only_elsewhere(configure, shop, capsys):
    plan, told = read_start(configure, capsys, "--project=plain=~/shop")
    assert plan.network.hosts == ("github.com:22",)
    assert plan.network.narrow_for_token().hosts == ()
    assert "plain has no token, so its remotes open github.com:22, except in projects" in told


def test_a_shared_token_has_one_line_with_all_its_places(configure, shop, capsys):
    script = "git clone -q . ../cart; git -C ../cart remote set-url origin git@github.com:acme/cart"
    run_script(script, shop)
    _, told = read_start(configure, capsys, "--project=cart=~/cart --project-token=cart=SHOP_TOKEN")
    assert told.count("SHOP_TOKEN stays outside") == 1
    assert "only to https://github.com/acme/shop and https://github.com/acme/cart." in told


def test_the_flag_sets_a_check_with_its_own_equals_signs(configure, shop):
    flags = f"{FLAGS} --project-check=shop=CI=1&&./test {AGENT}"
    agent = configure(flags).description.agents["scout"]
    assert agent.runner["projects"]["shop"]["check"] == "CI=1&&./test"


def test_the_stored_plan_has_no_key_that_a_rollback_refuses(configure, shop):
    run_script("git remote add upstream git@github.com:big/shop", shop)
    agent = configure(f"{FLAGS} --project=plain=~/shop {AGENT}").description.agents["scout"]
    stored = sandboxes.complete_plan(agent).format_json()
    for key in ("of_remotes", "upstream_urls"):
        assert key in agent.sandbox_plan.format_json()
        assert key not in stored


@pytest.mark.suite("ci")
def test_the_service_keeps_the_token_until_the_flag_names_it(shop, tmp_path, monkeypatch):
    def collect(flags):
        given = up_options.parse([f"--dir={tmp_path}/up", *flags.split()], check_agents=False)
        service._keep_saved_values(given)
        service._recall_variables(given.configuration)
        variables = service._collect_variables(given.configuration)
        write(tmp_path / "up/corral.toml", given.configuration.text)
        write(tmp_path / "up/service.env", unit_file.format_variables(variables))
        return variables["SHOP_TOKEN"]

    assert collect(f"{FLAGS} {AGENT}") == TOKEN
    flag = "--project-token=shop=SHOP_TOKEN"
    for value, flags, saved in [("renewed-1", "", TOKEN), ("", flag, TOKEN)]:
        monkeypatch.setenv("SHOP_TOKEN", value)
        assert collect(flags) == saved
    monkeypatch.setenv("SHOP_TOKEN", "renewed-1")
    assert collect(flag) == "renewed-1"


def name_forge(kind, url):
    settings = {"token_env": "SHOP_TOKEN", "forge": kind, "forge_url": url}
    return [f'projects.shop.{key} = "{value}"' for key, value in settings.items()]


@pytest.mark.suite("ci")
def test_the_rehearsal_offers_a_token_and_names_its_faults(rehearse, tmp_path):
    with GitHubMock(tmp_path / "forge") as forge:
        run_script(f"cd shop; git remote set-url origin {forge.clone_url}", tmp_path)
        assert "--project-token shop=FORGE_TOKEN" in rehearse(":")
        write(tmp_path / "secrets", f"SHOP_TOKEN={TOKEN}")
        settings = [*name_forge("github", forge.url), 'env_files = ["~/secrets"]']
        report = rehearse('git fetch; test -z "$SHOP_TOKEN"', *settings, as_agent=True)
        assert "All passed" in report
        assert f"Anything else on {parse_url(forge.url)} needs an allowed host, or a yes" in report
        forge.may_read_issues = False
        forge.intercept = lambda one: forge.forbidden if one.path.endswith("/permission") else None
        report = " ".join(rehearse(":", *settings).split())
        assert "warning the token in SHOP_TOKEN" in report
        assert "may not read issues: it needs read access to Issues" in report
        assert "give the token's account admin rights" in report
        assert "Nothing failed" in report
        forge.is_expired = True
        script = "echo '*.bin filter=lfs' >.gitattributes; git add .; git commit -qm LFS"
        report = rehearse(script, *settings, as_agent=True)
    assert "FAILED  the token in SHOP_TOKEN" in report
    assert "expired" in report
    assert "FAILED  Git LFS" in report


@pytest.mark.suite("ci")
def test_the_rehearsal_names_a_fork_signing_and_a_private_submodule(
    rehearse, tmp_path, monkeypatch
):
    monkeypatch.setenv("SHOP_TOKEN", TOKEN)
    with GitHubMock(tmp_path / "forge") as forge:
        script = f"""set -e; cd shop; git remote set-url origin {forge.clone_url}
            for pair in private:../lib.git itself:../shop.git; do
                name=${{pair%:*}}; git config -f .gitmodules submodule.$name.url ${{pair#*:}}
                git config -f .gitmodules submodule.$name.path $name
                git update-index --add --cacheinfo 160000,$(git rev-parse HEAD),$name
            done
            git add .gitmodules; git commit -qm Submodules; git push -qf {forge.bare} main
            git config commit.gpgSign yes"""
        run_script(script, tmp_path)
        report = rehearse(":", *name_forge("github", forge.url))
        assert "warning signed commits" in report
        assert "warning submodules\n        The agent cannot fetch private. The project's" in report
        assert "Nothing failed, but read the warnings." in report
        script = f"{FORK}; {FOLLOW}; git remote set-url upstream {forge.url}/big/shop"
        run_script(script, tmp_path / "shop")
        report = rehearse(":", *name_forge("github", forge.url))
    assert "The agent cannot fetch from upstream." in report
    assert "FAILED  the base of pull requests" in report
    assert "follows upstream/main in big/shop" in report


@pytest.mark.suite("full")
def test_a_clone_with_an_ssh_remote_pushes_to_gitea(rehearse, tmp_path, monkeypatch):
    with run_gitea(tmp_path / "gitea") as gitea:
        repository = gitea.create_repository("shop")
        monkeypatch.setenv("SHOP_TOKEN", gitea.create_token())
        run_script(f"cd shop; git remote set-url origin git@x.test:{repository}.git", tmp_path)
        script = """test -e README.md; git fetch
            head -c 3000000 /dev/urandom >large; git add large; git commit -qm Add
            git push origin HEAD:main 2>&1 | grep 'may push only'; git push"""
        assert "All passed" in rehearse(script, *name_forge("gitea", gitea.url), as_agent=True)
        refs = gitea.call("GET", f"/repos/{repository}/git/refs")
        assert [ref["ref"].split("/")[2] for ref in refs] == ["corral", "main"]
        assert refs[0]["object"] != refs[1]["object"]
        monkeypatch.setenv("SHOP_TOKEN", gitea.create_token(["read:repository"]))
        assert "scope" in rehearse(":", *name_forge("gitea", gitea.url))


@pytest.mark.suite("full")
def test_large_files_come_from_gitea_through_the_proxy(rehearse, tmp_path, monkeypatch):
    conda.add_git_lfs(monkeypatch)
    with run_gitea(tmp_path / "gitea") as gitea:
        repository = gitea.create_repository("shop")
        monkeypatch.setenv("SHOP_TOKEN", gitea.create_token())
        script = f"""set -e; git clone -q {gitea.locate_with_login(repository)} other; cd other
            git lfs install --local; git lfs track '*.bin'; seq 500000 >a.bin; git add .
            git -c user.name=Me -c user.email=me@example.org commit -qm Large; git push -q
            git -C ../shop remote set-url origin git@x.test:{repository}.git"""
        run_script(script, tmp_path)
        script = """git lfs install --local; git lfs pull; seq 500000 | cmp - a.bin
            git commit -q --allow-empty -m Small; git push
            echo new >b.bin; git add b.bin; git commit -qm Large
            git push 2>&1 | grep 'cannot upload'"""
        readable = f'sandbox_readable = ["{shutil.which("git-lfs")}"]'
        report = rehearse(script, *name_forge("gitea", gitea.url), readable, as_agent=True)
    assert "warning Git LFS\n        With a project's token, the agent can download" in report
    assert "Nothing failed" in report


def test_an_unfinished_search_names_no_deploy_key(configure, shop, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(key_copies, "SEARCH_MAX_S", -1)
    write(tmp_path / "up/homes/scout/notes", "")
    report_checks(configure(f"{FLAGS} {AGENT}"))
    told = capsys.readouterr().err
    assert "deploy key" not in told
    assert "did not search all of its files for copies of SHOP_TOKEN." in told


@pytest.mark.suite("ci")
def test_a_failed_rehearsal_does_not_advise_the_forges_port(rehearse, tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_TOKEN", TOKEN)
    with socket.create_server(("127.0.0.1", 0)) as ssh, GitHubMock(tmp_path / "forge") as forge:
        remote = f"ssh://git@localhost:{ssh.getsockname()[1]}/acme/shop.git"
        run_script(f"cd shop; git remote set-url origin {remote}", tmp_path)
        report = rehearse("false", *name_forge("github", forge.url))
    assert "FAILED  sh" in report
    assert "--allow-host" not in report
