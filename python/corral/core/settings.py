"""Load a service's settings from five sources, with errors that name the key.

The first source that has a value wins:

1. arguments of `load` (command-line options);
2. the environment: `<PREFIX><FIELD>`;
3. a file named by `<PREFIX><FIELD>_FILE`;
4. systemd credentials: `$CREDENTIALS_DIRECTORY/<field>`, with `-` for `_`;
5. the TOML or JSON file named by `<PREFIX>CONFIG`. Unknown keys are refused.

Secrets are `SecretStr` fields and belong in 3 or 4, where white space around a value is ignored.
Lists and objects are written as JSON in 2, 3 and 4.
"""

import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, Final, get_args

from pydantic import BeforeValidator, SecretStr, ValidationError, ValidationInfo, field_validator
from pydantic.fields import FieldInfo
from pydantic_settings import (
    BaseSettings,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
    SettingsError,
)

from corral.core import files
from corral.core.errors import ConfigError

FILE_MAX_BYTES: Final = files.FILE_MAX_BYTES


def _file_mode(value: object) -> int:
    """Read `0660` and `0o660` as octal. A bare number is decimal unless that is out of range.

    JSON has no octal, so generated files say 432. People type 660, which can only be octal.
    """
    text = str(value).strip().lower().removesuffix(".0")
    if re.fullmatch("[1-9][0-9]{0,2}", text) and int(text) <= 0o777:
        return int(text)
    if re.fullmatch("(0o?)?[0-7]{1,3}", text):
        return int(text, 8)
    raise ValueError("must be permission bits in octal, such as 0660")


FileMode = Annotated[int, BeforeValidator(_file_mode)]


class ServiceSettings(BaseSettings):
    """Base class of a service's immutable settings. Subclasses set `env_prefix` (`"COWBOY_"`).

    Build instances with `load`, which turns validation errors into messages for the operator.
    """

    model_config = SettingsConfigDict(
        extra="forbid", frozen=True, validate_default=True, hide_input_in_errors=True
    )

    @field_validator("*", mode="before")
    @classmethod
    def _blank_path_is_unset(cls, value: object, info: ValidationInfo) -> object:
        """`NAME=` turns an optional path off. `Path("")` would be the working directory."""
        optional_path = cls.model_fields[str(info.field_name)].annotation == Path | None
        return None if optional_path and value == "" else value

    @field_validator("*")
    @classmethod
    def _secret_is_not_empty(cls, value: object, info: ValidationInfo) -> object:
        empty = isinstance(value, SecretStr) and not value.get_secret_value().strip()
        if empty and value != cls.model_fields[str(info.field_name)].default:
            raise ValueError("is empty")
        return value

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,
        file_secret_settings: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        return (
            init_settings,
            env_settings,
            _FieldFiles(settings_cls, _named_file),
            _FieldFiles(settings_cls, _find_credential),
            _ConfigFile(settings_cls),
        )


def load[Settings: "ServiceSettings"](cls: type[Settings], **overrides: Any) -> Settings:
    """Read the settings. Overrides that are `None` are ignored.

    Raises `ConfigError` for a missing, invalid or unknown value, or an unreadable file. The message
    starts with the key's path and never contains a value.
    """
    explicit = {key: value for key, value in overrides.items() if value is not None}
    try:
        return cls(**explicit)
    except ValidationError as error:
        raise _config_error(cls, explicit, error) from None
    except SettingsError as error:
        # The environment source could not read the JSON of a list or an object.
        quoted = re.search(r'field "(\w+)"', str(error))
        field = quoted[1] if quoted else "settings"
        raise ConfigError(
            f"{field}: not valid JSON",
            hint=_describe_origin(cls, explicit, field),
            ids={"key": field},
        ) from None


_UNKNOWN: Final = {"extra_forbidden": "there is no such setting"}  # replaces pydantic's text


def key_path(location: tuple[int | str, ...]) -> str:
    """Format a key's path for error messages: `sources.a2a.read_count`."""
    return ".".join(str(part) for part in location) or "settings"


def _config_error(
    cls: type[ServiceSettings], explicit: dict[str, Any], error: ValidationError
) -> ConfigError:
    errors = error.errors(include_url=False, include_input=False, include_context=False)
    problems = []
    for item in errors:
        text = _UNKNOWN.get(item["type"], item["msg"])
        problems.append(f"{key_path(item['loc'])}: {text}")
    location = errors[0]["loc"]
    field = str(location[0]) if location else ""
    return ConfigError(
        "; ".join(problems),
        hint=_describe_origin(cls, explicit, field),
        ids={"key": key_path(location)},
    )


def _env_prefix(cls: type[BaseSettings]) -> str:
    return str(cls.model_config.get("env_prefix", ""))


def _describe_origin(cls: type[BaseSettings], explicit: dict[str, Any], field: str) -> str:
    """Name the source of an invalid value, for the hint. Sources are checked by priority."""
    if field in explicit:
        return "given as an argument"
    variable = f"{_env_prefix(cls)}{field}".upper()
    if field in cls.model_fields:
        if any(name.upper() == variable for name in os.environ):
            return f"set by the environment variable {variable}"
        for source, locate in (("the file", _named_file), ("the credential", _find_credential)):
            located = locate(cls, field)
            if located is not None:
                _, path = located
                return f"set by {source} {path}"
    config = os.environ.get(f"{_env_prefix(cls)}CONFIG")
    if config:
        return f"set in, or missing from, {config}"
    return f"set {variable}, or name a file in {_env_prefix(cls)}CONFIG"


# A locator returns the variable that names a field's file (for messages) and the path, or None.
_Locator = Callable[[type[BaseSettings], str], tuple[str, Path] | None]


def _named_file(cls: type[BaseSettings], field: str) -> tuple[str, Path] | None:
    if f"{field}_file" in cls.model_fields:  # the variable sets that field instead
        return None
    variable = f"{_env_prefix(cls)}{field}_FILE".upper()
    path = os.environ.get(variable)
    return (variable, Path(path)) if path else None


def _find_credential(cls: type[BaseSettings], field: str) -> tuple[str, Path] | None:
    directory = os.environ.get("CREDENTIALS_DIRECTORY")
    if not directory or field not in cls.model_fields:
        return None
    path = Path(directory) / field.replace("_", "-")
    return ("CREDENTIALS_DIRECTORY", path) if path.exists() else None


class _FieldFiles(PydanticBaseSettingsSource):
    """Reads each field's value from a separate file."""

    def __init__(self, settings_cls: type[BaseSettings], locate: _Locator) -> None:
        super().__init__(settings_cls)
        self._locate = locate

    def get_field_value(self, field: FieldInfo, field_name: str) -> tuple[Any, str, bool]:
        located = self._locate(self.settings_cls, field_name)
        if located is None:
            return None, field_name, False
        variable, path = located
        with _name_setting_in_errors(field_name, variable):
            if SecretStr in (field.annotation, *get_args(field.annotation)):
                text = files.read_secret(path, allow_empty=True)
            else:
                text = files.read_text(path).strip(files.PADDING)
        try:
            return self.prepare_field_value(field_name, field, text, False), field_name, False
        except ValueError:
            raise ConfigError(
                f"{field_name}: not valid JSON", hint=f"set by {path}", ids={"key": field_name}
            ) from None

    def __call__(self) -> dict[str, Any]:
        values = {}
        for name, field in self.settings_cls.model_fields.items():
            value, key, _ = self.get_field_value(field, name)
            if value is not None:
                values[key] = value
        return values


class _ConfigFile(PydanticBaseSettingsSource):
    """Reads the whole configuration file, so that the model sees and rejects unknown keys."""

    def get_field_value(self, field: FieldInfo, field_name: str) -> tuple[Any, str, bool]:
        return None, field_name, False  # unused: __call__ returns the whole file

    def __call__(self) -> dict[str, Any]:
        variable = f"{_env_prefix(self.settings_cls)}CONFIG"
        name = os.environ.get(variable)
        with _name_setting_in_errors(variable, variable):
            return files.read_config(Path(name)) if name else {}


@contextmanager
def _name_setting_in_errors(key: str, variable: str) -> Iterator[None]:
    """Add the setting, and the variable that named the file, to a file error."""
    try:
        yield
    except files.FileError as error:
        hint = f"named by {variable}"
        if error.hint:
            hint += f"; {error.hint}"
        raise ConfigError(f"{key}: {error.message}", hint=hint, ids={"key": key}) from None
