"""The marker that gives an agent's setting a flag of `corral up`."""

from dataclasses import KW_ONLY, dataclass


@dataclass(frozen=True)
class Flag:
    """A flag, written into the `Annotated` type of its setting's field.

    The field's type says what the flag takes: nothing for a `bool`, a choice for a `Literal`, and
    one entry each time for a list. Three kinds of `metavar` say more. `PATH` and `FILE` are made
    absolute, `COMMAND` is split as a shell would, and `NAME=…` names one project.
    """

    name: str
    help: str
    _: KW_ONLY
    metavar: str = ""
    negatable: bool = False  # it also has a `--no-` form, which sets `false`

    @property
    def takes_path(self) -> bool:
        return self.metavar in ("PATH", "FILE")

    @property
    def takes_command(self) -> bool:
        return self.metavar == "COMMAND"

    @property
    def names_project(self) -> bool:
        return self.metavar.startswith("NAME=")
