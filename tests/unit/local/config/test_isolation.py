"""The settings of `--isolate`, what its start says, and what `corral sandbox` offers."""

from unittest.mock import Mock

import pytest

from corral.core.errors import CorralError
from corral.local import terminal, up
from corral.local.config import isolation
from corral.local.config.write import store
from corral.local.sandbox import host_offers
from corral.local.sandbox import main as sandbox
from corral.local.stack import lifecycle
from corral.local.stack.mode import Mode
from corral.local.stack.own_agent import OwnAgent
from corral.local.starting import doctor
from corral.local.starting.reporting import print_finding, report_checks
from corral.runner.network.hosts import Host, parse_hosts
from corral.runner.network.refusals import append_refusal
from corral.runner.network.relays import assign_addresses
from tests.harness.agents.lab import write
from tests.unit.local.config.test_sandbox import configure as configure  # noqa: PLC0414
from tests.unit.runner.turns.test_clones import run_script


@pytest.fixture
def start(configure, tmp_path):
    (tmp_path / "up").mkdir()

    def start(line):
        configuration = configure(line)
        store(configuration, print_finding, save="--save" in line)
        return configuration.description.agents["scout"]

    return start


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("--isolate --no-sandbox -- cat", "cannot be combined"),
        ("--sandbox --allow-host=a.org -- cat", "needs --isolate"),
        ("--isolate --allow-host=https://a.org -- cat", "is not like"),
        ("--isolate --allow-host=* -- cat", "is not like"),
    ],
)
def test_unclear_settings_are_refused(configure, line, error):
    with pytest.raises(CorralError, match=error):
        configure(line)


@pytest.mark.parametrize("is_written", [False, True])
def test_isolation_lasts_until_it_is_turned_off(start, tmp_path, is_written):
    if is_written:
        table = 'command = ["cat"]\nisolate = true\nallowed_hosts = ["a.org"]'
        write(tmp_path / "up/corral.toml", f"[agents.scout]\n{table}")
    else:
        start("--isolate --allow-host=a.org -- cat")
    for line in ("", "-- rev", "--sandbox -- cat"):
        assert start(line).sandbox_plan.network.hosts == ("a.org",)
    assert "network" not in start("--no-isolate").sandbox_plan.format_json()
    assert start("--no-sandbox").sandbox_plan is None


def test_ask_for_hosts_reaches_the_sandbox(start, tmp_path):
    table = 'command = ["cat"]\nisolate = true\nask_for_hosts = false'
    write(tmp_path / "up/corral.toml", f"[agents.scout]\n{table}")
    assert not start("").sandbox_plan.network.may_ask


def test_only_remotes_that_no_agent_can_write_are_allowed(start, tmp_path, capsys):
    script = f"""for name in work/clone shared including; do
            git init -q $name; git -C $name remote add origin https://${{name#*/}}.test/a; done
        git -C work/clone remote add fork ssh://git@fork.test:2222/a
        git config -f work/more remote.own.url git@planted.test:a
        git -C including config include.path {tmp_path}/work/more"""
    run_script(script, tmp_path)
    write(tmp_path / "mcp.json", {"docs": {"url": "https://mcp.test:8443/mcp"}})
    projects = "--project=a=clone --shared-project=b=~/shared --project=c=~/including"
    agent = start(f"--isolate {projects} --mcp-config=~/mcp.json --acp -- cat")
    assert agent.sandbox_plan.network.hosts == ("mcp.test:8443", "fork.test:2222", "clone.test")
    assert list(assign_addresses(agent.sandbox_plan.network)) == [Host("clone.test")]
    assert "does not get shared.test" in capsys.readouterr().err


def test_the_start_names_what_the_agent_can_still_read(start, tmp_path, capsys):
    write(tmp_path / "keys", "OPENAI_API_KEY=the-real-key\nGH_TOKEN=another-secret")
    agent = start("--isolate --allow-host=a.org --env-file=~/keys --preset=codex")
    for name in (".codex/auth.json", ".ssh/id_ed25519"):
        write(agent.sandbox_plan.home / name, "{}")
    write(agent.sandbox_plan.home / "a/history", "export KEY=the-real-key")
    capsys.readouterr()
    for finding in isolation.explain_limits("scout", agent, tmp_path / "up"):
        print_finding(finding)
    assert capsys.readouterr().err.replace(str(agent.sandbox_plan.home), "~").splitlines()[1:] == [
        "  Allowed hosts: a.org. It can ask in the chat for others.",
        "  OPENAI_API_KEY stays outside, and goes only to api.openai.com.",
        (
            "  It can still read: the login in ~/.codex/auth.json; its SSH key; GH_TOKEN; "
            "a copy of OPENAI_API_KEY in ~/a/history."
        ),
    ]


@pytest.mark.parametrize("url", ["", "https://llm.test"])
def test_the_start_names_hidden_headers_and_lapsed_rules(start, tmp_path, capsys, url):
    keys = 'ANTHROPIC_AUTH_TOKEN=lmstudio\nANTHROPIC_CUSTOM_HEADERS="X-Gate: open"'
    write(tmp_path / "keys", f"{keys}\nANTHROPIC_BASE_URL={url}")
    agent = start("--isolate --env-file=~/keys --preset=claude")
    write(agent.sandbox_plan.home / "history", "lmstudio-community/coder")
    for finding in isolation.explain_limits("scout", agent, tmp_path / "up"):
        print_finding(finding)
    printed = capsys.readouterr().err
    assert "So does the header X-Gate from ANTHROPIC_CUSTOM_HEADERS." in printed
    assert "can still read" not in printed
    assert ("server-managed settings for Claude do not apply" in printed) == (not url)


@pytest.mark.suite("ci")
def test_a_restart_repeats_only_warnings_and_changes(configure, tmp_path, capsys, monkeypatch):
    def read_start(line):
        configuration = report_checks(configure(line), explains_all=line == "--check")
        store(configuration, print_finding, save=False)
        return capsys.readouterr().err

    monkeypatch.setattr(OwnAgent, "check", lambda _: [])
    monkeypatch.setenv("GH_TOKEN", "secret")
    (tmp_path / "up").mkdir()
    assert "has a home for" in read_start("--unattended --env=GH_TOKEN --acp -- cat")
    again = read_start("")
    assert "It can still read: GH_TOKEN" in again
    assert "cannot count its calls" in again
    assert "has a home for" not in again
    assert "Allowed hosts" not in again
    assert "Allowed hosts: none" in read_start("--check")
    assert "Allowed hosts: a.org" in read_start("--allow-host=a.org")


def test_no_line_of_a_start_has_a_control_character(start, tmp_path, capsys, monkeypatch):
    folder = tmp_path / "a\x1b[2J"
    folder.mkdir()
    monkeypatch.setenv("HOME", str(folder))
    start("--sandbox -- cat")
    assert up.main([f"--config={folder}/missing"])
    lifecycle.run_to_exit_status(folder, Mock(side_effect=KeyboardInterrupt), "")
    printed = capsys.readouterr().err + Mode().choose_greeting(folder, str(folder), str(folder))
    assert "a\\x1b[2J" in printed
    assert "\x1b" not in printed


@pytest.mark.parametrize("save", ["", "--save"])
def test_only_public_hosts_are_offered_and_a_yes_is_saved(start, tmp_path, monkeypatch, save):
    monkeypatch.setenv("OPENAI_API_KEY", "the-real-key")
    plan = start(f"{save} --isolate --env=OPENAI_API_KEY -- cat").sandbox_plan
    names = {"lan.test": ["192.168.0.2"], "own.test": ["127.0.0.1"], "unknown.test": []}
    monkeypatch.setattr(host_offers, "resolve_host", lambda h: names.get(h.name, ["192.88.99.7"]))
    monkeypatch.setattr(terminal, "has_terminal", lambda: True)
    monkeypatch.setattr(terminal, "discard_input", lambda: None)
    monkeypatch.setattr(terminal, "ask_yes_or_no", lambda question: "no.test" not in question)
    refused = parse_hosts([*names, "localhost:22", "api.openai.com", "no.test", "yes.test"])
    host_offers.offer_hosts(plan, plan.network, refused)
    assert sandbox.read_plan(tmp_path / "up", None).network.hosts == ("yes.test",)
    assert start("").allowed_hosts == ["yes.test"]

    for name in ("yes.test", "no.test", "no.test"):
        append_refusal(tmp_path / "up/homes/scout.refused", Host(name))
    texts = [finding.text for finding in doctor.check_stored(tmp_path / "up")]
    assert "denied in 24 hours: no.test (2)" in texts


@pytest.mark.parametrize(("first", "later"), [("", ""), ("", "--save"), ("--save", "")])
def test_a_yes_outlasts_ctrl_c_and_the_flags_of_later_starts(start, monkeypatch, first, later):
    plan = start(f"{first} --isolate --allow-host=a.org -- cat").sandbox_plan
    monkeypatch.setattr(host_offers, "find_objection", lambda *_: "")
    monkeypatch.setattr(host_offers, "terminal", typist := Mock())
    typist.ask_yes_or_no.side_effect = [True, KeyboardInterrupt]
    host_offers.offer_hosts(plan, plan.network, [Host("yes.test"), Host("no.test")])
    for host in ("a.org", "b.org"):
        agent = start(f"{later} --isolate --allow-host={host} -- cat")
        assert agent.allowed_hosts == [host, "yes.test"]


def test_the_start_names_a_port_that_cannot_be_relayed(start, tmp_path, capsys):
    agent = start("--isolate --allow-host=*.db.test:5432 --allow-host=a.test:3000 -- cat")
    for finding in isolation.explain_limits("scout", agent, tmp_path / "up"):
        print_finding(finding)
    printed = capsys.readouterr().err
    assert "Only tools that use the proxy reach *.db.test:5432." in printed
    assert "reach a.test:3000" not in printed
