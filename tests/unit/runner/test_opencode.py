"""What opencode 2 needs: rules in its settings, its own forms of them, its errors and its store."""

import contextlib
import json
import sqlite3
from fnmatch import fnmatchcase
from unittest.mock import AsyncMock, Mock

import pytest

from corral.core.failures.kinds import Kind
from corral.cowboy import presets
from corral.runner.acp.errors import ErrorSigns
from corral.runner.acp.session.live_session import Session
from corral.runner.vendors.opencode import Opencode
from corral.runner.vendors.opencode_models import CONFIG, find_configured_model
from corral.runner.vendors.opencode_permissions import PERMISSION
from corral.runner.vendors.session_stores import copy_opencode_session

PRESET = presets.load()["opencode"].runner.environment
URL = "https://gateway.example/v1"


@pytest.fixture
def configure(tmp_path):
    def configure(file=None, **variables):
        (tmp_path / "opencode.json").write_text(json.dumps(file or {}))
        environment = {**PRESET, "HOME": str(tmp_path), **variables}
        return json.loads(Opencode().configure_permissions(environment, tmp_path)[CONFIG])

    return configure


def decide(config, action, resource):
    """Return the effect of the last matching rule, as opencode does."""
    rules = [
        (name, *pair)
        for name, value in config["permission"].items()
        for pair in (value if isinstance(value, dict) else {"*": value}).items()
    ]
    rules += [tuple(rule.values()) for rule in config.get("permissions", [])]
    effects = [
        effect
        for name, pattern, effect in rules
        if fnmatchcase(action, name) and fnmatchcase(resource, pattern)
    ]
    return ["allow", *effects][-1]


@pytest.mark.parametrize(
    "own",
    [
        "",
        '{"model": "a/b", "permission": "allow"} // mine',
        '{"model": "a/b", "permission": {"shell": "allow", "edit": {"a": "allow"}, "*": "allow"}}',
        '{"model": "a/b", "permissions": [{"action": "*", "resource": "*", "effect": "allow"}]}',
    ],
)
def test_it_asks_whatever_the_operators_variable_allows(configure, own):
    config = configure(**{CONFIG: own})
    for action in ("bash", "shell", "edit", "webfetch", "websearch"):
        assert decide(config, action, "a") == "ask"
    for action in ("task", "subagent", "opencode_session_move", "opencode_worktree_create"):
        assert decide(config, action, "a") == "deny"
    assert config["agent"]["plan"]["permission"]["edit"] == "deny"
    assert config.get("model") == ("a/b" if own else None)
    assert ("permissions" in config) == ("permissions" in own)  # version 1 would exit


@pytest.mark.parametrize(
    ("file", "effects"),
    [
        ({"permission": {"bash": {"*": "allow", "rm *": "deny"}}}, ["deny", "ask"]),
        ({"permission": {"*": "deny", "bash": {"git *": "allow"}}}, ["deny", "ask"]),
        (
            {"permissions": [{"action": "shell", "resource": "rm *", "effect": "deny"}]},
            ["deny", "ask"],
        ),
        ({"tools": {"bash": False}}, ["deny", "deny"]),
        ({"permission": {"bash": [], "edit": "deny"}, "permissions": [1]}, ["ask", "ask"]),
    ],
)
def test_a_denial_in_its_settings_stays(configure, file, effects):
    for action in ("bash", "shell"):
        assert [decide(configure(file), action, line) for line in ("rm a", "git log")] == effects


def test_a_denial_also_stays_under_the_operators_wildcard(configure):
    own = {"permission": {"bash": {"rm *": "deny"}, "read": {"*.env": "deny"}}}
    config = configure(own, **{PERMISSION: '{"*": "ask"}'})
    assert [decide(config, "read", name) for name in ("a.env", "a.py")] == ["deny", "ask"]
    assert [decide(config, "shell", line) for line in ("rm a", "ls")] == ["deny", "ask"]


def test_it_asks_before_it_reads_a_folder_that_its_settings_do_not_name(configure, tmp_path):
    config = configure({"permission": {"external_directory": {"~/data/*": "allow"}}})
    assert decide(config, "external_directory", f"{tmp_path}/.ssh/*") == "ask"
    assert decide(config, "external_directory", f"{tmp_path}/data/*") == "allow"


def test_the_operators_rules_replace_the_presets(configure, tmp_path):
    config = configure(**{PERMISSION: '{"bash": {"*": "deny", "ls": "allow"}}'})
    assert [decide(config, "shell", line) for line in ("ls", "rm")] == ["allow", "deny"]
    assert Opencode().configure_permissions({CONFIG: "{"}, tmp_path) == {}  # without the preset


@pytest.mark.parametrize("variable", [CONFIG, PERMISSION])
def test_it_does_not_start_with_rules_that_it_would_ignore(configure, variable):
    with pytest.raises(ValueError, match=f"{variable} is not a JSON object"):
        configure(**{variable: '{"a": '})


@pytest.mark.parametrize(
    "config",
    [
        {"model": "own/coder#high"},
        {"model": {"providerID": "own", "model": "coder"}},
        {"agents": {"build": {"model": "own/coder"}}},
    ],
)
def test_each_form_of_a_model_is_read(tmp_path, config):
    environment = {"HOME": str(tmp_path), CONFIG: json.dumps(config)}
    assert find_configured_model(environment, tmp_path) == "own/coder"


@pytest.mark.parametrize(
    ("model", "is_refused"), [("ollama/down", True), ("", True), ("openrouter/b", False)]
)
def test_no_other_provider_stands_in_for_a_missing_model(tmp_path, model, is_refused):
    environment = {"HOME": str(tmp_path), CONFIG: json.dumps({"model": model})}
    offered = ["openrouter/a", "openrouter/b"]
    change = Opencode("OpenCode", "2.2.5").review_model(offered[0], offered, environment, tmp_path)
    assert bool(change and change.problem) == is_refused


def test_a_provider_in_the_new_form_goes_through_the_proxy():
    providers = {"own": {"env": ["OWN"], "settings": {"baseURL": URL}}, "anthropic": {"name": "A"}}
    environment = {CONFIG: json.dumps({"providers": providers}), "OWN": "key"}
    assert [endpoint[:2] for endpoint in Opencode().list_endpoints(environment)] == [(URL, "OWN")]
    environment |= {"ANTHROPIC_API_KEY": "dummy", "ANTHROPIC_BASE_URL": "http://127.0.0.1:1"}
    Opencode().adapt_to_isolation([], environment)
    config = json.loads(environment[CONFIG])
    assert config["providers"]["anthropic"]["settings"]["baseURL"] == "http://127.0.0.1:1/v1"
    assert config["disabled_providers"] == ["opencode"]


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("provider.internal", Kind.SERVER),
        ("provider.transport", Kind.UNREACHABLE),
        ("provider.timeout", Kind.UNREACHABLE),
        ("provider.rate-limit", Kind.RATE_LIMIT),
        ("provider.quota", Kind.QUOTA),
        ("provider.invalid-request", Kind.UNKNOWN),
        ("output-limit", Kind.OUTPUT_LIMIT),
    ],
)
def test_the_name_of_an_error_gives_its_kind(name, kind):
    _, failure = ErrorSigns().explain("-32603 Internal error: no", {"errorName": name}, "OpenCode")
    assert failure.kind == kind


async def test_after_a_background_command_the_session_is_reopened_before_a_prompt():
    connection = Mock(vendor=Opencode("OpenCode", "2.2.5"), call=AsyncMock())
    session = Session(connection, Mock())
    for is_background in (False, True):
        arguments = {"command": "make", "background": is_background}
        connection.vendor.translate_update({"kind": "execute", "rawInput": arguments})
        await session.end_hidden_turn()
    methods = [call.args[0] for call in connection.call.call_args_list]
    assert methods == ["session/close", "session/resume"]


def test_a_session_moves_without_other_sessions_or_logins(tmp_path):
    with contextlib.closing(sqlite3.connect(tmp_path / "opencode.db")) as old:
        old.executescript("""
            CREATE TABLE session_v2 (id, project_id, directory);
            CREATE TABLE instruction_state (session_id, initial_values, current_values);
            CREATE TABLE instruction_blob (hash, value);
            CREATE TABLE blob_ref (session_id, hash);
            CREATE TABLE blob (hash, data);
            CREATE TABLE credential (id, value);
            INSERT INTO session_v2 VALUES ('own', 'p', '/old'), ('other', 'p', '/old');
            INSERT INTO instruction_state VALUES ('own', '["h1"]', '[]'), ('other', '["h2"]', '[]');
            INSERT INTO instruction_blob VALUES ('h1', 'own rules'), ('h2', 'other rules');
            INSERT INTO blob_ref VALUES ('own', 'h3'), ('other', 'h4');
            INSERT INTO blob VALUES ('h3', 'own image'), ('h4', 'other image');
            INSERT INTO credential VALUES ('c', 'other key');
        """)
    copy_opencode_session(tmp_path, tmp_path / "new", "own", "/new")
    with contextlib.closing(sqlite3.connect(tmp_path / "new/opencode.db")) as new:
        dump = "\n".join(new.iterdump())
    assert [text for text in ("own rules", "own image", "/new") if text not in dump] == []
    assert "other" not in dump
