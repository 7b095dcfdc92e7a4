"""`cowboy runner` passes its environment on only if told to, and never its own settings."""

import pytest
from click.testing import CliRunner

from corral.cowboy.main import runner
from tests.unit.runner.test_plan import sources


@pytest.mark.parametrize(("inherit", "expected"), [(None, set()), ("true", {"API_KEY"})])
def test_a_run_never_gets_the_redis_password(tmp_path, monkeypatch, inherit, expected):
    (tmp_path / "scout").mkdir()
    config = sources(kind="exec", command=["cat"])
    (tmp_path / "scout/sources.json").write_text(config.model_dump_json(exclude_unset=True))
    started = []
    monkeypatch.setattr("corral.runner.main.main", started.append)
    monkeypatch.setattr("corral.core.logs.configure", lambda *_, **__: None)
    variables = {
        "COWBOY_CONFIG_DIR": str(tmp_path),
        "COWBOY_RUNS_INHERIT": inherit,
        "COWBOY_REDIS_PASSWORD": "the daemon's",
        "API_KEY": "the agent's",
    }
    CliRunner().invoke(runner, ["scout"], env=variables, catch_exceptions=False)
    assert started[0].plans["a2a"].environment.keys() & variables.keys() == expected
