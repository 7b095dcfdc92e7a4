"""Give a host's settings to the rules that isolate an agent's runs."""

from pathlib import Path

from corral.cowboy.settings import CowboySettings
from corral.runner.environment import Inheritance
from corral.runner.planning.host import isolate_runs
from corral.runner.planning.host_facts import read_facts


def isolate_agent(
    agent: str, settings: CowboySettings, file: Path, unit: Inheritance
) -> Inheritance:
    """Return what runs get in place of the `unit`'s own. Raises `CorralError`."""
    sources = settings.load_sources(agent).sources.values()
    runners = [source.runner.model_dump(exclude_none=True) for source in sources]
    return isolate_runs(
        agent,
        read_facts(file),
        [runner for runner in runners if "command" in runner],
        unit,
        channels=settings.channels_path(agent),
        runtime=settings.runtime_path(agent).absolute(),
    )
