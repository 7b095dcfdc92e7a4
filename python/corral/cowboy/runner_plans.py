"""Convert `sources.json` into the runner's plans."""

from collections import ChainMap
from collections.abc import Mapping
from pathlib import Path

from corral.core.errors import ConfigError
from corral.cowboy.config import AcpRunner, EchoRunner, SourceConfig, SourcesFile, TamqRunner
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.late import POST_SOCKET_VARIABLE
from corral.runner.protocol.messages import REPLY_MAX_BYTES_LIMIT
from corral.runner.protocol.plan import (
    AcpPlan,
    EchoPlan,
    ExecPlan,
    OutputRules,
    Plan,
    TamqPlan,
    VoicePlan,
)
from corral.runner.vendors.system_prompt import move_system_prompt

_VOICE_KEYS = ("transcriber", "transcriber_variables", "transcriber_timeout_s", "audio_max_s")


def build_plans(
    sources: SourcesFile,
    inherited: Mapping[str, str] | None = None,
    post_socket: Path | None = None,
    clones: Path | None = None,
    forges: Mapping[str, ForgeRoute] | None = None,
) -> dict[str, Plan]:
    """Return each source's plan by name. ``inherited`` is added to the runs' environment.

    If it is a dict, the plans follow its later changes. Raises `ConfigError` naming the key.
    """
    if not isinstance(inherited, dict):
        inherited = dict(inherited or {})
    common = ChainMap(inherited)
    posting = common.new_child({POST_SOCKET_VARIABLE: str(post_socket)} if post_socket else {})
    return {
        name: _build_plan(name, source, posting if source.late_output else common, clones, forges)
        for name, source in sources.sources.items()
    }


def _build_plan(
    name: str,
    source: SourceConfig,
    inherited: ChainMap[str, str],
    clones: Path | None,
    forges: Mapping[str, ForgeRoute] | None,
) -> Plan:
    runner = source.runner
    if runner.reply_max_bytes > REPLY_MAX_BYTES_LIMIT:
        raise ConfigError(
            f"sources.{name}.runner.reply_max_bytes: {runner.reply_max_bytes} is more than "
            f"{REPLY_MAX_BYTES_LIMIT}",
            hint="a reply travels in one frame of the runner protocol",
        )
    if isinstance(runner, EchoRunner):
        return EchoPlan(OutputRules(envelope=False, reply_max_bytes=runner.reply_max_bytes))
    if isinstance(runner, TamqRunner):
        return TamqPlan(runner.repo, runner.socket, runner.turn_timeout_s)
    voice = VoicePlan(
        runner.transcriber,
        runner.transcriber_variables,
        runner.transcriber_timeout_s,
        runner.audio_max_s,
    )
    if isinstance(runner, AcpRunner):
        return AcpPlan(
            **runner.model_dump(exclude={"kind", "environment", "reply_max_bytes", *_VOICE_KEYS}),
            voice=voice,
            environment=inherited.new_child(runner.environment),
            output=OutputRules(
                envelope=False,
                reply_max_bytes=runner.reply_max_bytes,
                attachments_max_bytes=source.attachments_max_bytes,
            ),
            clones_directory=clones,
            forges=forges or {},
            progress=source.progress,
            schedule_tool=source.schedule_tool,
            late_output=source.late_output,
            late_per_hour_max=source.late_per_hour_max,
        )
    environment = inherited.new_child(runner.environment)
    command, variables = move_system_prompt(runner.command, environment.get("PATH"))
    return ExecPlan(
        command=command,
        environment=environment.new_child(variables),
        turn_timeout_s=runner.turn_timeout_s,
        output=OutputRules(
            envelope=runner.output == "json",
            reply_max_bytes=runner.reply_max_bytes,
            attachments_max_bytes=source.attachments_max_bytes,
        ),
        redact_secrets=runner.redact_secrets,
        voice=voice,
        task_cost_max=runner.task_cost_max,
        prices={model: price.model_dump() for model, price in runner.prices.items()},
    )
