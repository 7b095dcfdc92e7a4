"""The command `create-users`."""

from pathlib import Path

import click

from corral.bridge.cli.jobs import load_settings
from corral.core.cli import Output, json_option
from corral.core.errors import ConfigError


@click.command("create-users")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--timeout", default=180.0, help="Seconds to retry while Synapse is unavailable.")
@json_option
@click.pass_obj
def create_users(output: Output, file: Path, timeout: float) -> None:
    """Create users and their direct chats.

    Registers the users in FILE on Synapse, and gives each a direct chat with every agent that they
    may use. Existing users and chats stay as they are. The bridge must have started once.

    \b
    FILE is TOML or JSON:
      registration_secret_file = "/var/lib/matrix-synapse/registration-secret"
      users.alice = { password_file = "/run/secrets/alice", admin = false }

    \b
    Example:
      a2a-bridge create-users users.toml
    """
    import asyncio

    from pydantic import ValidationError

    from corral.bridge.matrix import provisioning
    from corral.core.files import read_config

    try:
        declared = provisioning.DeclaredUsers.model_validate(read_config(file))
    except ValidationError as error:
        first = error.errors(include_input=False)[0]
        where = ".".join(str(key) for key in first["loc"])
        raise ConfigError(f"{file}: {where}: {first['msg']}") from None
    changes = asyncio.run(provisioning.create_users(load_settings(), declared, timeout))
    output.show({"ok": True, "changes": changes}, "\n".join(changes) or "nothing to create")
