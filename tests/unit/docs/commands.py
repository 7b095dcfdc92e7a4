"""The commands of each program, as the reference prints them."""

import argparse
import contextlib
import inspect
from unittest import mock

import click

from corral.bridge.main import cli as bridge_cli
from corral.cowboy.main import cli as cowboy_cli
from corral.gateway.main import cli as gateway_cli
from corral.local.config.agents import LOCAL_FIELDS
from corral.local.config.declarations import AGENT_SETTINGS, PROJECT_SETTINGS
from corral.main import HELP_SECTIONS, LocalCommand
from corral.main import cli as corral_cli
from corral.tamq.main import cli as tamq_cli

PROGRAMS = {
    "a2a-bridge": bridge_cli,
    "corral-gateway": gateway_cli,
    "cowboy": cowboy_cli,
    "tamq": tamq_cli,
}
# The page of `corral` describes each of these once, for all commands.
SHARED_OPTIONS = frozenset({"--dir", "--json", "--timeout"})
# The key that each flag sets, if settings.md describes that key.
KEY_OF_FLAG = {
    setting.flag.name: key
    for key, setting in (*AGENT_SETTINGS.items(), *PROJECT_SETTINGS.items())
    if key not in LOCAL_FIELDS
}


def leaves(words, command):
    if isinstance(command, click.Group):
        for name, inner in sorted(command.commands.items()):
            yield from leaves((*words, name), inner)
    elif not command.hidden:
        yield words, command


def render_commands(program):
    """List a service's commands with their flags. `--help` has the details."""
    lines = []
    for words, command in leaves((program,), PROGRAMS[program]):
        lines.append(f"- `{spell_usage(words, command)}`: {summarize_command(command)}\n")
        options = list_click_options(command)
        lines += [f"    - `{spell_option(one)}`: {describe_option(one)}\n" for one in options]
    return "".join(lines)


def render_corral():
    """Print the commands in the order of `corral --help`."""
    parts = []
    described = set()
    for names in HELP_SECTIONS.values():
        for name in names:
            command = corral_cli.commands[name]
            if isinstance(command, LocalCommand):
                parts.append(render_parser(find_parser(name), described))
            else:
                parts.append(render_command(("corral", name), command, described))
    # It has the options of `up`, which are described above.
    install = find_parser("service", "install")
    own = [row for row in list_options(install._actions) if row not in described]
    service = list(HELP_SECTIONS["Run an agent"]).index("service")
    parts[service] += "\nOptions of `install` and `restart`:\n\n" + format_options(own, described)
    return "\n".join(parts)


def find_parser(*words):
    """Return the parser that would print this command's help."""
    with (
        mock.patch.object(argparse.ArgumentParser, "print_help", autospec=True) as print_help,
        contextlib.suppress(SystemExit),
    ):
        corral_cli.main([*words, "--help"], standalone_mode=False)
    return print_help.call_args.args[0]


def render_parser(parser, described):
    parts = [f"### `{parser.prog}`\n", join_lines(parser.description.partition("\n\n")[0]) + "\n"]
    ungrouped = [*parser._positionals._group_actions, *parser._optionals._group_actions]
    for group in parser._action_groups:
        if group is parser._positionals or (group is parser._optionals and not ungrouped):
            continue
        if len(parser._action_groups) > 2:
            title = group.title[0].upper() + group.title[1:]
            parts.append(f"**{title}.** {group.description or ''}".rstrip() + "\n")
        actions = ungrouped if group is parser._optionals else group._group_actions
        parts.append(format_options(list_options(actions), described))
    return "\n".join(filter(None, parts))


def list_options(actions):
    """Return how each argument or subcommand is written, and its help."""
    rows = []
    for action in actions:
        if isinstance(action, argparse._SubParsersAction):
            rows += [(one.dest, one.help) for one in action._choices_actions]
        elif action.dest != "help" and action.help != argparse.SUPPRESS:
            meaning = (action.help or "") % vars(action)
            if key := KEY_OF_FLAG.get(next(iter(action.option_strings), "")):
                meaning += f". Sets [`{key}`](settings.md#sourcesjson)."
            rows.append((spell_argument(action), meaning))
    return rows


def spell_argument(action):
    flags = ", ".join(action.option_strings)
    if action.nargs == 0:
        return flags
    value = action.metavar or "|".join(action.choices or [action.dest.upper()])
    if action.nargs in ("?", "*"):
        value = f"[{value}]"
    return f"{flags} {value}".strip()


def format_options(rows, described):
    """List the options. One that an earlier command has described is only named."""
    lines = []
    repeated = []
    for row in rows:
        flags, meaning = row
        if flags.split()[0] in SHARED_OPTIONS:
            continue
        if meaning and row in described:
            repeated.append(f"`{flags.split()[0].rstrip(',')}`")
        else:
            lines.append(f"- `{flags}`: {meaning}\n" if meaning else f"- `{flags}`\n")
        described.add(row)
    if repeated:
        lines.append(f"- {', '.join(repeated)}: as above\n")
    return "".join(lines)


def render_command(words, command, described):
    rows = [(spell_option(one), describe_option(one)) for one in list_click_options(command)]
    parts = [f"### `{spell_usage(words, command)}`\n", f"{summarize_command(command)}\n"]
    parts.append(format_options(rows, described))
    return "\n".join(filter(None, parts))


def summarize_command(command):
    return join_lines(inspect.cleandoc(command.help).partition("\n\n")[0])


def list_click_options(command):
    """Each page says once what --json does."""
    options = [one for one in command.params if isinstance(one, click.Option)]
    return [one for one in options if "--json" not in one.opts and not one.hidden]


def spell_usage(words, command):
    arguments = [one for one in command.params if isinstance(one, click.Argument)]
    return " ".join([*words, *map(spell_click_argument, arguments)])


def spell_click_argument(argument):
    name = argument.metavar or argument.name.upper()
    return name if argument.required or name.startswith("[") else f"[{name}]"


def spell_option(option):
    flags = ", ".join(option.opts)
    if option.is_flag:
        return flags
    if isinstance(option.type, click.Choice):
        return f"{flags} " + "|".join(str(choice) for choice in option.type.choices)
    if isinstance(option.type, click.IntRange):
        if option.type.max is None:
            return f"{flags} N"
        return f"{flags} {option.type.min}..{option.type.max}"
    return f"{flags} {option.metavar or option.type.name.upper()}"


def describe_option(option):
    text = option.help or ""
    if option.required:
        text += " Required."
    elif isinstance(option.show_default, str):
        text += f" Default: {option.show_default}."
    elif option.show_default and not option.is_flag:
        text += f" Default: `{option.default}`."
    return text.strip()


def join_lines(text):
    return " ".join(text.split())
