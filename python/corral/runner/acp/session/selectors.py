"""A session's model, reasoning effort and mode, as its agent reports them."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from corral.core.shapes import as_list, as_object
from corral.runner.replies.choices import Choice

# The categories. Each has a chat command of the same name.
MODEL: Final = "model"
EFFORT: Final = "effort"
MODE: Final = "mode"


@dataclass(slots=True)
class Selector:
    """One setting. `config_id` is empty if the agent has only the older methods."""

    config_id: str = ""
    current: str = ""
    choices: list[Choice] = field(default_factory=list)

    @property
    def current_name(self) -> str:
        names = {choice.value: choice.name for choice in self.choices}
        return names.get(self.current) or self.current or "unknown"


class Selectors(dict[str, Selector]):
    """The selectors by category, as the agent last reported them."""

    def __init__(self) -> None:
        # In the order in which they are restored: the model decides which efforts there are.
        super().__init__({MODEL: Selector(), EFFORT: Selector(), MODE: Selector()})
        self.others: dict[str, str] = {}  # the values of further config options, by id

    def apply(self, report: Mapping[str, Any]) -> None:
        """Apply a response or an update. Config options replace the older fields."""
        modes = as_object(report.get("modes"))
        if modes and not self[MODE].config_id:
            self[MODE] = Selector(
                current=str(modes.get("currentModeId") or ""),
                choices=_list_choices(modes.get("availableModes"), "id"),
            )
        models = as_object(report.get("models"))
        if models and not self[MODEL].config_id:
            self[MODEL] = Selector(
                current=str(models.get("currentModelId") or ""),
                choices=_list_choices(models.get("availableModels"), "modelId"),
            )
        options = as_list(report.get("configOptions"))
        if options:  # the list is complete, and a model may have no effort
            self[EFFORT] = Selector()
        for option in reversed(options):  # so that the first option of a category wins
            self._apply_option(as_object(option))
        mode = report.get("currentModeId")
        if isinstance(mode, str):
            self[MODE].current = mode

    def _apply_option(self, option: dict[str, Any]) -> None:
        config_id = str(option.get("id"))
        category = str(option.get("category") or config_id)
        if category in ("thought_level", "reasoning_effort"):
            category = EFFORT
        if category in self and option.get("type", "select") == "select":
            choices = _list_choices(option.get("options"), "value")
            current = str(option.get("currentValue") or "")
            self[category] = Selector(config_id, current, choices)
        else:
            self.others[config_id] = str(option.get("currentValue"))

    def build_request(self, category: str, value: str) -> tuple[str, dict[str, str]]:
        """Return the method and the parameters that select a value."""
        if config_id := self[category].config_id:
            return "session/set_config_option", {"configId": config_id, "value": value}
        return f"session/set_{category}", {f"{category}Id": value}


def _list_choices(options: object, key: str) -> list[Choice]:
    """Each entry is an option, or a group of options. `key` names an option's value."""
    choices = []
    for entry in as_list(options):
        members = as_list(as_object(entry).get("options")) or [entry]
        for option in map(as_object, members):
            value = option.get(key)
            if isinstance(value, str):
                name = str(option.get("name") or value)
                choices.append(Choice(value, name, str(option.get("description") or "")))
    return choices
