"""`corral.toml`: what it accepts, how flags are saved to it, and deployments that it describes."""

import re
import shlex
import tomllib

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from corral.core.errors import CorralError
from corral.local import up
from corral.local.backups.create import _resolve_paths
from corral.local.config import agents, toml_text
from corral.local.config.write import store
from corral.local.stack.bridge import BridgeStack
from corral.local.starting import options as up_options
from corral.local.starting.reporting import print_finding
from tests import suites
from tests.contract.agents import scripted
from tests.contract.compat.test_stores import release  # noqa: F401
from tests.contract.local.kit import Shell
from tests.harness.bridge.homeserver import ready_to_start

TWO_AGENTS = """\
[agents.mirror]
command = ["rev"]

# The loud one.
[agents.pilot]
command = ["sh", "-c", "tr a-z A-Z; echo $WORD"]  # shouts
env = ["WORD"]
"""


@pytest.fixture
def folder(reachable, monkeypatch):
    (reachable / "project").mkdir()
    monkeypatch.chdir(reachable / "project")
    monkeypatch.setenv("XDG_STATE_HOME", str(reachable))
    monkeypatch.setenv("WORD", "s3cret")
    return reachable / "project"


def start(line):
    """Do what a start does before it runs any process."""
    options = up_options.parse(shlex.split(line))
    options.dir.mkdir(parents=True, exist_ok=True)
    store(options.configuration, print_finding, save=options.save)
    return options


def bridge_settings(line):
    return BridgeStack(up.options_from(start(line))).settings


@pytest.mark.suite("quick")
def test_no_key_of_an_agent_has_two_meanings():
    groups = (agents.LOCAL_KEYS | agents.RUNNER_KEYS, agents.SOURCE_KEYS, agents.BRIDGE_KEYS)
    assert sum(map(len, groups)) == len(frozenset().union(*groups))


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    "flags",
    [
        "--env WORD --late-output -- rev",
        "--model-url http://127.0.0.1:1 --model 'a \"b\"'",
        "--model-url http://127.0.0.1:1 --model m --system '-Be \"brief\".\n- Rhyme.'",
        "--preset claude --project a=. --default-project a --shared-memory -- cat",
        "--preset claude --permissions deny --mode auto --auto-continue --allow-mode x -- cat",
        "--a2a http://127.0.0.1:1 --a2a-setting history_messages=3 --webhook 'ci=Why?' -- rev",
        "--schedule 'news=every day at 08:00 Summarise' --bridge-setting schedules.news.owner=null",
        "--bridge-setting unprompted_budget.runs=5 --bridge-setting agents.scout.budget.runs=1",
        "--bridge-setting unprompted_budget=null --synapse-database postgres",
    ],
)
def test_saved_flags_give_the_same_deployment(folder, flags):
    first = start(f"--bridge --save {flags}").configuration
    again = start("--bridge").configuration
    assert again.description.agents == first.description.agents
    assert again.description.bridge == first.description.bridge
    assert again.description.synapse_database == first.description.synapse_database
    assert "s3cret" not in first.file.path.read_text()


@pytest.mark.suite("quick")
@pytest.mark.parametrize("save", ["", "--save"])
def test_the_system_prompt_is_kept_until_it_is_changed(folder, save):
    def last_word(flags):
        return start(f"{save} {flags}").own.runner["command"][-1]

    first = "--model-url http://127.0.0.1:1 --model m --system -terse"
    assert last_word(first) == last_word("") == "--system=-terse"
    assert last_word("--system=Rhyme.") == last_word("") == "--system=Rhyme."
    assert last_word("--system ''") == last_word("") == "m"


@pytest.mark.suite("quick")
def test_a_repository_is_cloned_and_any_other_project_is_shared(folder):
    (folder / "shop/.git").mkdir(parents=True)
    flags = "--acp --project shop=shop --project notes=. --shared-project live=shop -- cat"
    assert start(flags).configuration.description.agents["scout"].runner["projects"] == {
        "shop": {"path": str(folder / "shop"), "checkout": "clone"},
        "notes": {"path": str(folder), "checkout": "shared"},
        "live": {"path": str(folder / "shop"), "checkout": "shared"},
    }


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ("--acp --project shop", "NAME=PATH"),
        ("--acp --project Shop=.", "projects.Shop"),
        ("--acp --project a=. --shared-project a=..", "named twice"),
        ("--acp --project a=missing", "is not a directory"),
        ("--acp --default-project a", "must be one of projects"),
        ("--project a=.", "needs --acp"),
        ("--mode auto", "needs --acp"),
        ("--auto-continue", "needs --acp"),
    ],
)
def test_a_wrong_project_stops_the_start(folder, flags, error):
    with pytest.raises(CorralError, match=error):
        start(f"{flags} -- cat")


def test_only_the_agent_is_remembered_without_save(folder, capsys):
    assert bridge_settings("--bridge --webhook ci=Why? -- rev").webhooks["ci"].agent == "scout"
    assert "--save writes them" in capsys.readouterr().err
    again = start("--bridge")
    assert tomllib.loads(again.configuration.file.path.read_text()) == {
        "bridge": {},
        "agents": {"scout": {"command": ["rev"], "working_directory": str(folder)}},
    }
    assert not bridge_settings("--bridge").webhooks


@pytest.mark.parametrize(
    ("setting", "budget"),
    [
        ("unprompted_budget.runs=5", {"runs": 5, "run_time_s": 7_200, "cost": 10}),
        ("""'unprompted_budget={"runs": 5}'""", {"runs": 5, "run_time_s": None, "cost": None}),
        ("unprompted_budget=null", {}),
    ],
)
def test_a_setting_changes_replaces_or_removes_its_default(folder, setting, budget):
    found = bridge_settings(f"--bridge --bridge-setting {setting}").unprompted_budget
    assert dict(found or {}) == budget


def test_only_a_deployment_that_had_the_demo_agent_has_it(folder):
    assert list(bridge_settings("--bridge --dir ../new -- rev").agents) == ["scout"]
    assert list(bridge_settings("--a2a http://127.0.0.1:1 --dir ../a2a").agents) == ["agent"]
    assert list(bridge_settings("--bridge --dir ../old").agents) == ["echo", "scout"]
    assert list(bridge_settings("--dir ../old -- rev").agents) == ["echo", "scout"]


@pytest.mark.suite("quick")
def test_flags_change_a_persons_file_only_with_save_and_keep_its_comments(folder):
    file = folder / "corral.toml"
    file.write_text(TWO_AGENTS)
    assert list(start("--config corral.toml -- cat").configuration.description.agents) == [
        "mirror", "pilot", "scout",
    ]  # fmt: skip
    assert file.read_text() == TWO_AGENTS
    start("--save --env WORD")
    assert file.read_text() == TWO_AGENTS.replace('["rev"]\n', '["rev"]\nenv = ["WORD"]\n')


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    "text",
    suites.sample_cases(
        [
            (
                "# top\n\n[agents.scout] # mine\n# why\ncommand = ['rev'] # how\n\n"
                "# next\n[bridge]\n# end"
            ),
            "[bridge]\nlease_s = 7 # slow\nunprompted_budget.cost = 1 # cheap\n",
            "[agents.scout]\ncommand = ['cat']\nenv = [\n  'WORD', # a word\n]\n",
            "[agents.a] # 1\ncommand = ['rev']\n[bridge] # 2\n[agents.b] # 3\ncommand = ['rev']\n",
            "agents.a.command = ['rev'] # dotted\nbridge.lease_s = 7 # too\n",
            "agents = { a = { command = ['rev'] } } # inline\nbridge = { lease_s = 7 }\n",
            "[bridge.unprompted_budget] # only a child\ncost = 1\n",
            "[agents.scout]\ncommand = ['rev'] # 1\n\n# 2\n[agents.scout.budget]\nruns = 1 # 3\n",
            "# nothing yet",
        ],
        every=4,
    ),
)
def test_save_keeps_the_comments_of_a_table_that_it_changes(folder, text):
    file = folder / "c.toml"
    file.write_text(text)
    bridge = "--bridge --bridge-setting lease_s=9 --bridge-setting unprompted_budget.runs=5"
    flags = f"{bridge} --synapse-database sqlite --webhook ci=Why? --env WORD --env PATH -- cat"
    saved = start(f"--config c.toml --save {flags}").configuration
    assert re.findall("#.*", file.read_text()) == re.findall("#.*", text)
    again = start("--config c.toml").configuration
    assert again.tables == saved.tables
    assert again.description.default_agent == next(iter(saved.tables["agents"]))
    assert not (folder / "c.toml.old").exists()


PATH_SETTINGS = """\
bridge.watched_disks = ["PLACE/data"]
gateway.metrics_dir = "PLACE/metrics"
synapse.log_config = "PLACE/logging"
synapse.modules = [{ module = "m", config.url_path = "not/a/file" }]
webhooks.ci = { prompt = "Why?", secret_file = "PLACE/secret" }
agents.far = { url = "http://127.0.0.1:1", avatar = "PLACE/face" }
agents.live = { kind = "tamq", repo = "shop", socket = "PLACE/socket" }
"""


@pytest.mark.suite("quick")
@pytest.mark.parametrize("place", ["~", "home"])
def test_every_path_setting_expands_and_a_missing_path_is_named(folder, monkeypatch, capsys, place):
    home = folder / "etc/home"
    home.mkdir(parents=True)
    monkeypatch.setenv("HOME", str(home))
    (folder / "etc/c.toml").write_text(PATH_SETTINGS.replace("PLACE", place))
    described = start("--config etc/c.toml").configuration.description
    assert described.agents["live"].runner["socket"] == f"{home}/socket"
    missing = dict(re.findall(r"warning: (\S+): (\S+) does not exist", capsys.readouterr().err))
    assert missing == {
        "bridge.watched_disks": f"{home}/data",
        "gateway.metrics_dir": f"{home}/metrics",
        "synapse.log_config": f"{home}/logging",
        "webhooks.ci.secret_file": f"{home}/secret",
        "agents.far.avatar": f"{home}/face",
    }
    for path in missing.values():
        (home / path).touch()
    again = start("--config etc/c.toml")
    assert "warning" not in capsys.readouterr().err
    in_backup = _resolve_paths(again.configuration.file, again.dir)
    assert in_backup["bridge"]["watched_disks"] == [f"{home}/data"]


@pytest.mark.suite("ci")
@pytest.mark.parametrize("place", ["~", "home"])
@pytest.mark.parametrize(
    "flags",
    [
        """--bridge --bridge-setting 'watched_disks=["FILE"]'""",
        """--bridge --bridge-setting 'agents.scout={"avatar": "FILE"}'""",
        "--a2a http://127.0.0.1:1 --a2a-token-file=FILE",
        "--a2a http://127.0.0.1:1 --a2a-setting api_key_file=FILE",
        "--account @a:corral.test --allow @b:corral.test --password-file=FILE",
        "--env-file=FILE -- cat",
        "-- FILE",
    ],
)
def test_a_path_in_a_flag_is_relative_to_the_current_directory(folder, monkeypatch, flags, place):
    monkeypatch.setenv("HOME", str(folder / "home"))
    argv = shlex.split(flags.replace("FILE", f"{place}/file"))
    assert f'"{folder}/home/file"' in up_options.parse(argv, check_agents=False).configuration.text


@pytest.mark.suite("quick")
def test_paths_are_relative_to_the_file(folder, monkeypatch):
    monkeypatch.setenv("HOME", str(folder))
    (folder / "etc").mkdir()
    (folder / "etc/c.toml").write_text(
        '[agents.a]\ncommand = ["./a"]\nenv_files = ["~/keys"]\n'
        '[agents.b]\nurl = "http://127.0.0.1:1"\ntoken_file = "token"\n'
    )
    options = up_options.parse(["--config", "etc/c.toml"], check_agents=False)
    described = options.configuration.description
    agent = described.agents["a"]
    assert (agent.runner["command"], agent.directory) == ([f"{folder}/etc/a"], f"{folder}/etc")
    assert agent.env_files == [f"{folder}/keys"]
    assert described.bridge["agents"]["b"]["token_file"] == f"{folder}/etc/token"


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("text", "error"),
    suites.sample_cases(
        [
            ("[agent.a]", "agent: there is no such setting; did you mean agents?"),
            ("[[agents]]", "agents: must be a table, written [agents.NAME]"),
            ("[agents]\ncommand = ['rev']", "agents.command: must be in a table"),
            ("[agents.a]", "agents.a: needs command, preset, model_url or url"),
            ("[agents.a]\ncommand = ['rev']\nsystem = 'x'", "agents.a.system: needs model_url"),
            ("[agents.A]\ncommand = ['rev']", "agents.A: a name is"),
            ("[agents.you]\ncommand = ['rev']", "your own account"),
            ("[agents.a]\ncommand = 'rev'", "agents.a.command: must be a list"),
            ("[agents.a]\ncomand = ['rev']", "agents.a.comand: there is no such setting; did you"),
            ("[agents.a]\ncommand = ['rev']\npermissions = 'deny'", 'needs kind = "acp"'),
            ("[agents.a]\ncommand = ['rev']\non_interrupt = 'x'", "agents.a.on_interrupt: "),
            ("[agents.a]\ncommand = ['rev']\nenv = ['K=s3cret']", "agents.a.env: takes names"),
            ("[agents.a]\ncommand = ['rev']\nenv = {K = 's3cret'}", "agents.a.env: must be a list"),
            ("[agents.a]\nurl = 'http://a'\nhistory_messages = -1", "agents.a.history_messages: "),
            ("[schedules.s]\nwhen = 'soon'\nprompt = 'p'", "schedules.s.when: "),
            ("[webhooks.w]\nprompt = 'p'\nagent = 'a'", "webhooks.w.agent: must be one of"),
            ("[bridge]\nconcurrency = 0", "bridge.concurrency: "),
            ("[bridge]\nas_token = 's3cret'", "bridge.as_token: `corral up` sets this itself"),
            ("[gateway]\ntasks_max = 0", "gateway.tasks_max: "),
            ("[synapse]\nserver_name = 'a'", "synapse.server_name: `corral up` sets this itself"),
            ("[agents.a\n", "not valid TOML"),
        ],
        every=4,
    ),
)
def test_a_mistake_names_its_key_and_file_before_anything_starts(folder, capsys, text, error):
    (folder / "c.toml").write_text(text)
    assert up.main(["--config", "c.toml", "--dir", "state"]) == 78
    printed = capsys.readouterr().err
    assert error in printed
    assert "c.toml" in printed
    assert "s3cret" not in printed
    assert not (folder / "state").exists()


@pytest.mark.suite("quick")
@pytest.mark.parametrize("setting", ["server_name=example.org", "homeserver_url=http://a"])
def test_a_setting_that_cannot_work_is_refused_at_once(folder, capsys, setting):
    assert up.main(["--bridge", "--save", "--dir", "state", "--bridge-setting", setting]) == 78
    assert "`corral up` sets this itself" in capsys.readouterr().err
    assert not (folder / "state").exists()


VALUES = st.recursive(
    st.text() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(), inner, max_size=2),
    max_leaves=4,
)
TABLES = st.dictionaries(st.text(), st.dictionaries(st.text(), VALUES, max_size=2), max_size=2)


@pytest.mark.suite("ci")
@settings(max_examples=40, deadline=None)
@given(TABLES, TABLES)
@example({}, {"\x1b": {"": ["\x1b\\e\x7f", {"a": [{}]}]}})
def test_written_toml_reads_back(old, new):
    text = toml_text.format_tables({"a": old}, ["a"])
    updated = toml_text.update_text(text, {"a": old | new}, ["a"])
    assert tomllib.loads(updated).get("a", {}) == old | new


def test_agents_run_side_by_side_without_matrix(reachable):
    shell = Shell(reachable)
    shell.env["WORD"] = "!"
    (reachable / "corral.toml").write_text(TWO_AGENTS)
    with shell.up("--config", "corral.toml"):
        assert shell.say("stressed") == "desserts"
        assert shell.say("--agent", "pilot", "hi") == "HI!"
        assert shell.run("status").stdout.endswith("2 ok, 0 with warnings, 0 failed\n")
    logins = {file.name for file in shell.deployment().glob("credentials/redis-agent-*")}
    assert logins == {"redis-agent-mirror", "redis-agent-pilot"}


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", ["0.3"], indirect=True)
def test_a_deployment_of_0_3_gets_its_file_and_a_second_agent(release, reachable):  # noqa: F811
    ready_to_start()
    new = Shell(reachable)
    old = Shell(reachable, new.env | {"PYTHONPATH": release})
    with old.up("--bridge", "--", "rev"):
        assert old.say("stressed") == "desserts"
    file = new.deployment("--bridge") / "corral.toml"
    assert not file.exists()
    with new.up("--bridge"):
        assert new.say("live") == "evil"
        assert new.say("--agent", "echo", "still here") == "still here"
    assert tomllib.loads(file.read_text())["agents"]["scout"]["command"] == ["rev"]
    added = '[agents.where]\ncommand = ["pwd"]\ndisplay_name = "Where"\n'
    file.write_text(file.read_text().replace("demo = true", "") + added)
    with new.up("--bridge"):
        assert "agents: @scout:corral.test, @where:corral.test\n" in new.printed
        assert new.say("--agent", "where", "?") == str(file.parent / "work/where")
        assert new.say("drawer") == "reward"
        assert new.run("doctor").stdout.endswith(" 0 failed\n")


def test_the_doctor_warns_of_an_expanded_preset_and_a_read_only_project(reachable):
    table = agents.read_preset("gemini") | scripted(reachable) | {"default_project": "kernel"}
    table["projects"] = {"kernel": {"path": "/proc/sys", "checkout": "shared"}}  # even for root
    text = toml_text.format_tables({"agents": {"scout": table}}, ["agents"])
    (reachable / "corral.toml").write_text(text)
    shell = Shell(reachable)
    with shell.up("--config", "corral.toml"):
        assert "/proc/sys cannot be written" in shell.printed
        assert shell.say("sh pwd") == "/proc/sys"
        found = shell.run("doctor").stdout
        assert re.search("warn .* /proc/sys cannot be written", found)
        assert 'write preset = "gemini"' in found
        shell.run("status")
