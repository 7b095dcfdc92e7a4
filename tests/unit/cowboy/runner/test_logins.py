"""An API key never replaces the login that a person has saved."""

import json
import os
import subprocess
from unittest.mock import AsyncMock

import pytest

from corral.cowboy.runner.acp.errors import LoginRequiredError
from corral.cowboy.runner.acp.session.opening import SessionOpener
from corral.cowboy.runner.directories import Channel
from corral.cowboy.vendors.codex import Codex


@pytest.mark.parametrize(
    ("program", "key", "is_ephemeral"),
    [("codex-acp", b"dummy", True), ("codex-acp", b"", False), ("opencode", b"dummy", False)],
)
def test_codex_keeps_a_given_key_in_memory(tmp_path, program, key, is_ephemeral):
    environment = {b"OPENAI_API_KEY": key, b"CODEX_PATH": b"echo", b"PATH": os.environb[b"PATH"]}
    Codex().prepare_launch([program], environment, tmp_path)
    arguments = subprocess.check_output([environment[b"CODEX_PATH"], "app-server"], env=environment)
    assert (b"cli_auth_credentials_store=ephemeral" in arguments) == is_ephemeral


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
