"""The settings of agents and projects that have a `Flag`, collected from their models."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from types import UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

from pydantic.fields import FieldInfo

from corral.core.flag import Flag
from corral.cowboy.config import Project, SourceConfig
from corral.local.config.agents import LOCAL_FIELDS, RUNNERS


@dataclass(frozen=True)
class Setting:
    """A key of `corral.toml`, its flag, and the field that has its type and default."""

    key: str
    flag: Flag
    field: FieldInfo

    @property
    def destination(self) -> str:
        """Its name in the parsed arguments. A project's `check` is not that of `--check`."""
        return f"project_{self.key}" if self.flag.names_project else self.key

    @property
    def value_type(self) -> Any:
        """The field's type, without None and without its constraints."""
        annotation = self.field.annotation
        while get_origin(annotation) in (Annotated, Union, UnionType):
            annotation = get_args(annotation)[0]
        return annotation

    @property
    def limits(self) -> list[Any]:
        """The constraints of the field, and of the first alternative of its type."""
        limits = list(self.field.metadata)
        first: Any = next(iter(get_args(self.field.annotation)), None)
        if get_origin(first) is Annotated:
            limits += FieldInfo.from_annotation(first).metadata
        return limits

    @property
    def choices(self) -> tuple[str, ...]:
        return get_args(self.value_type) if get_origin(self.value_type) is Literal else ()

    @property
    def is_list(self) -> bool:
        """Whether each use of the flag adds an entry."""
        return get_origin(self.value_type) in (tuple, Sequence) and not self.flag.takes_command


def _collect(*models: Mapping[str, FieldInfo]) -> Iterator[tuple[str, Setting]]:
    for fields in models:
        for key, field in fields.items():
            for marker in field.metadata:
                if isinstance(marker, Flag):
                    yield key, Setting(key, marker, field)


_RUNNER_FIELDS: Final = [model.model_fields for model in RUNNERS.values()]
AGENT_SETTINGS: Final = dict(_collect(LOCAL_FIELDS, SourceConfig.model_fields, *_RUNNER_FIELDS))
PROJECT_SETTINGS: Final = dict(_collect(Project.model_fields))
