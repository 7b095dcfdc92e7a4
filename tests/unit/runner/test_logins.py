"""An API key never replaces the login that a person has saved."""

import json
import os
import subprocess
from unittest.mock import AsyncMock

import pytest

from corral.runner.acp.errors import ErrorSigns, LoginRequiredError
from corral.runner.acp.session.opening import SessionOpener
from corral.runner.storage.directories import Channel
from corral.runner.vendors.codex import Codex


@pytest.mark.parametrize(
    ("program", "key", "is_ephemeral"),
    [("codex-acp", b"dummy", True), ("codex-acp", b"", False), ("opencode", b"dummy", False)],
)
def test_codex_keeps_a_given_key_in_memory(tmp_path, program, key, is_ephemeral):
    environment = {b"OPENAI_API_KEY": key, b"CODEX_PATH": b"echo", b"PATH": os.environb[b"PATH"]}
    Codex().prepare_launch([program], environment, tmp_path)
    arguments = subprocess.check_output([environment[b"CODEX_PATH"], "app-server"], env=environment)
    assert (b"cli_auth_credentials_store=ephemeral" in arguments) == is_ephemeral


def launch_codex(folder, command, **variables):
    environment = {b"OPENAI_API_KEY": b"dummy", b"PATH": bytes(folder)}
    environment |= {name.encode(): value.encode() for name, value in variables.items()}
    Codex().prepare_launch(command, environment, folder)
    script = '"$CODEX_PATH" app-server; exit'  # the launcher inspects its parent
    return subprocess.run(
        ["/bin/sh", "-c", script], env=environment, capture_output=True, text=True
    )


@pytest.mark.parametrize(
    ("program", "variables", "expected"),
    [
        ("codex-acp", {}, "packaged"),
        ("codex-acp", {"CODEX_PATH": "own"}, "own"),
        ("my codex's script", {}, "packaged"),
    ],
)
def test_codex_is_the_operators_or_the_wrappers_default(tmp_path, program, variables, expected):
    scripts = {name: f'echo {name} "$@"' for name in ("packaged", "own", "codex")}
    scripts[program] = 'printf %s "${CODEX_PATH-packaged}" >&3'  # as Node.js is told to
    for name, text in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    printed = launch_codex(tmp_path, [program], **variables).stdout
    assert printed == f"{expected} app-server -c cli_auth_credentials_store=ephemeral\n"


@pytest.mark.parametrize("variables", [{}, {"CODEX_PATH": "/absent/codex"}])
def test_a_missing_codex_names_its_variable(tmp_path, variables):
    error = launch_codex(tmp_path, ["codex-acp"], **variables).stderr
    assert "CODEX_PATH" in ErrorSigns().explain(error, None, "")[0]


@pytest.mark.parametrize(
    ("saved", "logs_in"), [("oauth-personal", False), ("gemini-api-key", True)]
)
async def test_gemini_is_not_made_to_delete_a_google_login(tmp_path, blockbuster, saved, logs_in):
    blockbuster.deactivate()  # the runner has no threads
    (tmp_path / ".gemini").mkdir()
    (tmp_path / ".gemini/settings.json").write_text(
        json.dumps({"security": {"auth": {"selectedType": saved}}})
    )
    call = AsyncMock(side_effect=LoginRequiredError("start_failed"))
    opener = SessionOpener(
        call=call, channel=Channel(tmp_path, "one"), selectors=None, params={}, count_replayed=int
    )
    environment = {"HOME": str(tmp_path), "GEMINI_API_KEY": "dummy"}
    with pytest.raises(LoginRequiredError):
        await opener.open({"authMethods": [{"id": "gemini-api-key"}]}, environment)
    assert (call.call_args.args == ("authenticate",)) == logs_in


@pytest.mark.parametrize(
    ("variables", "files", "selects"),
    [
        ({}, {"settings.json": "{} // mine"}, True),
        ({"GOOGLE_GEMINI_BASE_URL": "https://llm.test"}, {}, False),
        ({}, {"settings.json": '{"security": {"auth": {"selectedType": "vertex-ai"}}}'}, False),
        ({}, {"oauth_creds.json": "{}"}, False),
    ],
)
async def test_gemini_does_not_take_the_proxy_for_a_gateway(
    tmp_path, blockbuster, variables, files, selects
):
    blockbuster.deactivate()
    (tmp_path / ".gemini").mkdir()
    for name, text in files.items():
        (tmp_path / ".gemini" / name).write_text(text)
    call = AsyncMock(side_effect=ConnectionError)
    opener = SessionOpener(
        call=call, channel=Channel(tmp_path, "one"), selectors=None, params={}, count_replayed=int
    )
    environment = {"HOME": str(tmp_path), "GEMINI_API_KEY": "dummy", "CORRAL_ISOLATED": "1"}
    with pytest.raises(ConnectionError):
        await opener.open({"authMethods": [{"id": "gemini-api-key"}]}, environment | variables)
    assert (call.call_args.args == ("authenticate",)) == selects
