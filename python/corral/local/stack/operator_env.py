"""The environment and files that let `cowboy` commands inspect a local deployment."""

import shlex
from contextlib import suppress
from pathlib import Path

from corral.local.servers import config_files
from corral.local.servers.redis import write_private
from corral.local.stack.cowboy import AgentStack
from corral.local.stack.topology import Topology

OPERATOR = "operator"


def operator_variables(deployment: AgentStack) -> dict[str, str]:
    """The environment for `cowboy`'s operator commands. It holds no secret."""
    topology = deployment.topology
    credential = topology.rendered["identities"][OPERATOR]["credential"]
    return {
        "COWBOY_CONFIG_DIR": str(topology.config_dir),
        "COWBOY_STATE_DIR": str(topology.state_dir),
        "COWBOY_RUNTIME_DIR": str(topology.runtime_dir),
        "COWBOY_REDIS_URL": topology.redis_url,
        "COWBOY_REDIS_USERNAME": OPERATOR,
        "COWBOY_REDIS_PASSWORD_FILE": str(topology.credential_file(credential)),
    }


def write_environment(deployment: AgentStack) -> Path:
    """Write the operator's environment, without secrets, to source before `./corral cowboy`."""
    return write_exports(deployment.base / "env", operator_variables(deployment))


def write_exports(path: Path, variables: dict[str, str]) -> Path:
    lines = [f"export {name}={shlex.quote(value)}\n" for name, value in variables.items()]
    write_private(path, "".join(lines))
    return path


def leave_only(agent: str, topology: Topology, *others: str) -> None:
    """Delete other agents' configuration, so that status and doctor do not report them down."""
    for file in topology.config_dir.glob("*/sources.json"):
        is_unused = file.parent.name not in (agent, *others)
        if is_unused and config_files.is_generated(file):
            file.unlink(missing_ok=True)
            config_files.locate_copy(file).unlink()
            with suppress(OSError):  # it has the user's files too
                file.parent.rmdir()
