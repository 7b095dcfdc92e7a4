"""opencode's free model gets a prompt only if somebody chose it, or there is no key."""

from unittest.mock import AsyncMock, Mock

import pytest

from corral.runner.acp.session.settings import SessionSettings
from corral.runner.replies.outcome import AgentError
from corral.runner.vendors.opencode import Opencode

FREE = "opencode/big-pickle"
CLAUDE = ["anthropic/claude-sonnet-5", "anthropic/claude-sonnet-4-6", "github-copilot/gpt-5"]


@pytest.fixture
def open_session(tmp_path, blockbuster):
    blockbuster.deactivate()  # the runner has no threads

    def open_session(others, config):
        (tmp_path / "opencode.jsonc").write_text(config)
        plan = Mock(environment={"HOME": str(tmp_path)})
        settings = SessionSettings(plan, Mock(), AsyncMock(return_value={}), Opencode)
        models = [{"modelId": model} for model in (FREE, *others)]
        settings.selectors.apply({"models": {"currentModelId": FREE, "availableModels": models}})
        return settings

    return open_session


@pytest.mark.parametrize(
    ("others", "config", "expected"),
    [
        ([], "", FREE),
        (CLAUDE, f'{{/* "model": "{FREE}" */}}', CLAUDE[0]),
        (CLAUDE, f'{{"url": "https://a", "model": "{FREE}", // mine\n}}', FREE),
        (CLAUDE, f'{{"model": "{CLAUDE[1]}"}}', CLAUDE[1]),
    ],
)
async def test_the_settings_or_the_key_decide(open_session, tmp_path, others, config, expected):
    settings = open_session(others, config)
    await settings.leave_unchosen_model(tmp_path)
    assert settings.selectors["model"].current == expected


@pytest.mark.parametrize(
    ("others", "config"),
    [(["openrouter/a", "openrouter/b"], ""), ([], '{"model": "opencode/paid"}')],
)
async def test_otherwise_a_person_chooses(open_session, tmp_path, others, config):
    settings = open_session(others, config)
    with pytest.raises(AgentError) as refusal:
        await settings.leave_unchosen_model(tmp_path)
    assert "!model" in refusal.value.detail
    await settings.choose("model", FREE)
    await settings.leave_unchosen_model(tmp_path)
    assert settings.selectors["model"].current == FREE
