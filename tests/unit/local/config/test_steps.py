"""In local/config nothing talks to the user, and only the write step changes files."""

import ast
from pathlib import Path

from corral.local import config
from corral.local.config import check
from corral.local.config.write import store
from corral.local.starting import options

TALKING = {"print", "input", "stdout", "stderr", "print_note", "print_warning", "ask_yes_or_no"}
WRITING = {
    *("write", "write_text", "write_bytes", "write_private", "write_generated", "write_record"),
    *("mkdir", "touch", "unlink", "rename", "hand_over", "make_private", "copy_identity"),
}
READING = {
    *("read_toml", "read_config", "read_last", "read_flag_lists"),
    *("last_start", "is_generated", "unit_file"),
}


def list_users(names):
    """Return the modules that use a function or an attribute with one of these names."""
    users = set()
    for path in Path(config.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_bytes())):
            if getattr(node, "id", None) in names or getattr(node, "attr", None) in names:
                users.add(path.stem)
    return users


def test_no_module_talks_to_the_user():
    assert list_users(TALKING) == set()


def test_only_the_write_step_changes_files():
    assert list_users(WRITING) == {"write"}


def test_no_patch_rule_reads_what_a_start_has_left():
    checks = {"configuration", "credentials", "edited", "sandboxes"}
    assert list_users(READING) == {"read", "last_start", *checks, "write"}


def test_a_deleted_generated_file_is_made_again_from_the_last_agent(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (directory := tmp_path / "up").mkdir()
    first = options.parse([f"--dir={directory}", "--", "rev"]).configuration
    store(first, print, save=False)
    first.file.path.unlink()
    assert options.parse([f"--dir={directory}"]).configuration.tables == first.tables


def test_the_checks_yield_their_warnings_and_leave_no_trace(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    flags = f"--dir={tmp_path}/up --acp --mode=bypassPermissions --transcriber=./absent -- cat"
    configuration = options.parse(flags.split(), check_agents=False).configuration
    capsys.readouterr()
    mode, transcriber, limits = check.check_agents(configuration)
    assert mode.code == "mode_unconfined"
    assert transcriber.text.startswith("transcriber: ")
    assert "no default limit" in limits.text
    assert capsys.readouterr() == ("", "")
    assert not list(tmp_path.iterdir())
