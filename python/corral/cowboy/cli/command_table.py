"""Import a command's module when the command is needed. The services then load none of them."""

import importlib
from collections.abc import Iterator, Mapping, MutableMapping

import click


class CommandTable(MutableMapping[str, click.Command]):
    """A click group's commands by name. `modules` names the module that defines each of some."""

    def __init__(self, modules: Mapping[str, str]) -> None:
        self._entries: dict[str, click.Command | str] = dict(modules)

    def __getitem__(self, name: str) -> click.Command:
        entry = self._entries[name]
        if not isinstance(entry, str):
            return entry
        command: click.Command = getattr(importlib.import_module(entry), name)
        return command

    def __setitem__(self, name: str, command: click.Command) -> None:
        self._entries[name] = command

    def __delitem__(self, name: str) -> None:
        del self._entries[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)
