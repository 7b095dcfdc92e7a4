"""Commands that connect a coding agent to TAMQ: mcp and setup."""

import os
from typing import Final

import click

from corral.core.cli import Output
from corral.core.errors import UsageError
from corral.tamq.cli.connect import Target, client_command


@click.command()
@click.pass_context
def mcp(context: click.Context) -> None:
    """Run the MCP server for an agent.

    It serves the tools ack, reply, send and history on standard input and output. The agent starts
    it; see 'tamq setup'.

    \b
    Example:
      tamq mcp
    """
    import asyncio
    import logging

    from corral.tamq.agents.mcp_server import serve

    logging.disable()  # the SDK's log lines quote requests
    asyncio.run(serve(Target.of(context).become_owner()))


@click.command()
@click.argument("agent", type=click.Choice(["codex", "claude", "gemini", "opencode"]))
@click.option("--write", is_flag=True, help="Merge it into the agent's files.")
@client_command
def setup(context: click.Context, output: Output, agent: str, write: bool) -> None:
    """Print or write an agent's configuration.

    AGENT is codex, claude, gemini or opencode. The configuration adds the MCP server and lets the
    agent use its tools ack and reply without asking. Quit the agent before you use --write.

    \b
    Examples:
      tamq setup codex
      tamq setup gemini --write
    """
    from corral.tamq.agents import commands, config_files
    from corral.tamq.agents.setup import FRAGMENTS

    place = Target.of(context)
    if write and place.user is not None:
        raise UsageError("--write cannot be used with --user", hint="run it as that user")
    fragments = FRAGMENTS[agent](commands.mcp_command(place.path), os.environ)
    files = {str(fragment.path): fragment.merged_into("") for fragment in fragments}
    if write:
        written = [str(path) for path in config_files.write(fragments)]
        lines = [f"{'wrote' if path in written else 'unchanged'} {path}" for path in files]
    else:
        written = []
        lines = [f"# Add to {path}\n{text}" for path, text in files.items()]
    output.show({"files": files, "written": written}, "\n".join(lines).rstrip())


COMMANDS: Final = (mcp, setup)
