"""Discovering the installed services and validating their responses."""

import json
import os
import stat
import sys
from pathlib import Path

import pytest

from corral.core.errors import ConfigError
from corral.programs import (
    DOCTOR,
    PROGRAMS,
    Answer,
    build_variables,
    environment,
    find_configured,
    of_host,
    parse_answer,
    query,
)
from corral.tamq import host_config

COWBOY = PROGRAMS[0]


def test_services_are_found_from_the_environment() -> None:
    assert find_configured({}) == []
    assert [
        one.name for one in find_configured({"TAMQ_SOCKET": "/s", "COWBOY_CONFIG_DIR": ""})
    ] == ["tamq"]


def test_nixos_services_are_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host_config, "FOLDER", tmp_path / "tamq")
    assert of_host(tmp_path) == {}
    user = host_config.own_name()
    assert user is not None
    files = {
        "cowboy/scout/sources.json": "{}",
        "a2a-bridge/settings.json": "{}",
        "a2a-gateway/settings.json": "{}",
        f"tamq/{user}/settings.json": '{"socket": "/run/tamq/me/tamq.sock"}',
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text, encoding="utf-8")
    found = of_host(tmp_path)
    assert found == {
        "COWBOY_CONFIG_DIR": f"{tmp_path}/cowboy",
        "BRIDGE_CONFIG": f"{tmp_path}/a2a-bridge/settings.json",
        "GATEWAY_CONFIG": f"{tmp_path}/a2a-gateway/settings.json",
        "TAMQ_SOCKET": "/run/tamq/me/tamq.sock",
    }
    assert find_configured(found) == list(PROGRAMS)


def test_the_files_of_deployments_are_read_and_nothing_is_run(tmp_path: Path) -> None:
    (tmp_path / "env").write_text("export A='two words'\nexport B=$(id)\n", encoding="utf-8")
    assert environment([tmp_path], {"A": "old", "C": "kept"}) == {
        "A": "two words", "B": "$(id)", "C": "kept",
    }  # fmt: skip


@pytest.mark.parametrize("text", ["A=1", "export a=1", "echo", ""])
def test_malformed_env_file_is_refused(tmp_path: Path, text: str) -> None:
    (tmp_path / "env").write_text(f"export A=1\n{text}\n", encoding="utf-8")
    with pytest.raises(ConfigError, match="line 2"):
        environment([tmp_path], {})


def test_a_directory_without_a_deployment_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="No such file"):
        environment([tmp_path], {})


@pytest.mark.parametrize("printed", [b"", b"no json", b"[]", b"\xff"])
def test_unparsable_output_is_an_error(printed: bytes) -> None:
    found = parse_answer(COWBOY, DOCTOR, printed, 70)
    assert found.data is None
    assert "`cowboy doctor` exited with 70" in found.trouble


def test_error_keeps_its_message() -> None:
    error = {"code": "unavailable", "message": "nobody listens", "hint": "start it"}
    found = parse_answer(COWBOY, DOCTOR, json.dumps({"ok": False, "error": error}).encode(), 69)
    assert found == Answer("doctor", trouble="nobody listens (start it)")


async def test_a_wrapper_on_the_path_is_asked_before_the_module(tmp_path: Path) -> None:
    program = tmp_path / "cowboy"
    program.write_text('#!/bin/sh\necho "{\\"words\\": \\"$*\\"}"\n', encoding="utf-8")
    program.chmod(stat.S_IRWXU)
    path = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"
    assert await query(COWBOY, [DOCTOR], {"PATH": path}) == [
        Answer("doctor", {"words": "doctor --json"})
    ]


def test_module_is_run_without_a_wrapper(tmp_path: Path) -> None:
    assert COWBOY.argv(str(tmp_path))[0] == sys.executable


def write_program(folder: Path, text: str) -> Path:
    folder.mkdir()
    program = folder / "cowboy"
    program.write_text(text, encoding="utf-8")
    program.chmod(stat.S_IRWXU)
    return program


def test_another_installation_is_passed_over_but_not_a_hosts_wrapper(tmp_path: Path) -> None:
    write_program(tmp_path / "pipx", "#!/old/bin/python\nfrom corral.cowboy.main import cli\n")
    write_program(tmp_path / "shims", '#!/bin/sh\nexec pyenv exec cowboy "$@"\n')
    wrapper = write_program(tmp_path / "host", '#!/bin/sh\nexec systemd-run cowboy "$@"\n')
    installed = f"{tmp_path}/pipx:{tmp_path}/shims"
    assert COWBOY.choose_argv(build_variables([], installed))[0] == sys.executable
    on_host = f"{installed}:{wrapper.parent}"
    assert COWBOY.choose_argv(build_variables([], on_host)) == [str(wrapper)]
    (tmp_path / "env").touch()  # a `corral up` on that host
    assert COWBOY.choose_argv(build_variables([tmp_path], on_host))[0] == sys.executable


async def test_a_program_that_hangs_is_ended(tmp_path: Path) -> None:
    program = tmp_path / "cowboy"
    program.write_text("#!/bin/sh\nexec sleep 600\n", encoding="utf-8")
    program.chmod(stat.S_IRWXU)
    path = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"
    (found,) = await query(COWBOY, [DOCTOR], {"PATH": path}, 0.2)
    assert found.trouble == "no response within 0.2 s (see --timeout)"
