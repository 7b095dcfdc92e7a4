"""opencode's free model gets a prompt only if somebody chose it."""

from unittest.mock import AsyncMock, Mock

import pytest

from corral.cowboy.engine.machine import DETAIL_MAX_CHARS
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
        ([], f'{{"model": "{FREE}"}}', FREE),
        ([], f'{{"agent": {{"build": {{"model": "{FREE}"}}}}}}', FREE),
        ([], '{"enabled_providers": ["opencode"]}', FREE),
        ([], '{"provider": {"opencode": {"options": {"apiKey": "k"}}}}', FREE),
        (["ollama/coder"], '{"provider": {"ollama": {}}}', "ollama/coder"),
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
    ("others", "config", "problem"),
    [
        (["openrouter/a", "openrouter/b"], "", 'names no "model"'),
        ([], '{"model": "opencode/paid"}', "lacks its key"),
        ([], "", "neither a key nor a login"),
        ([], f'{{"small_model": "{FREE}", "provider": {{"a": {{}}}}}}', "neither a key"),
        ([], f'{{"agent": {{"plan": {{"model": "{FREE}"}}}}}}', "neither a key"),
    ],
)
async def test_otherwise_a_person_chooses(open_session, tmp_path, others, config, problem):
    settings = open_session(others, config)
    with pytest.raises(AgentError) as refusal:
        await settings.leave_unchosen_model(tmp_path)
    assert problem in refusal.value.detail
    assert "!model" in refusal.value.detail
    assert len(refusal.value.detail) <= DETAIL_MAX_CHARS
    await settings.choose("model", FREE)
    await settings.leave_unchosen_model(tmp_path)
    assert settings.selectors["model"].current == FREE
