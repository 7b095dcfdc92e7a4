"""The model and mode that a chat passes on to its issue tasks. Functions raise `OSError`."""

from collections.abc import Sequence
from typing import Final

from corral.core.wire.issue_terms import Terms, TermsQuery
from corral.core.wire.issues import Model
from corral.runner.acp.session.selectors import MODEL, Selector
from corral.runner.protocol.plan import AcpPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.vendors import modes
from corral.runner.vendors.default import Vendor
from corral.runner.vendors.registry import find_command_vendor

REACHES_TASKS: Final = (
    "It also applies to this chat's issue tasks, even those handed over earlier. "
    "A running one gets it with its next turn."
)
NO_MODE: Final = "it has no mode that is as strict as that of the agent that took this task"
ORDINARY_MODE: Final = "default"  # stands for an agent's own default, in which it asks


def name_key(model: str) -> str:
    """Return the key under which the `choices` record has a model's name. "" is the default."""
    return f"name of {model}"


def name_model(selector: Selector) -> str:
    """Return the current model's name. Claude's entry `default` has that as its description."""
    if selector.current == "default":
        for choice in selector.choices:
            if choice.value == selector.current and choice.description:
                return choice.description.partition(" · ")[0]
    return selector.current_name if selector.current else ""


def read_model(channel: Channel) -> Model:
    """Return a conversation's model. The default has a name once an agent has run there."""
    choices = channel.read_record(records.CHOICES)
    value = choices.get(MODEL, "")
    return Model(value, choices.get(name_key(value), value))


def read_terms(plan: AcpPlan, channel: Channel, place: Channel, query: TermsQuery) -> Terms:
    from corral.runner.forge.setup.identity import identify_repository

    mode = plan.mode or _assume_mode(plan)
    for locked in place.read_record(records.LOCKS).values():
        if not modes.is_as_strict(mode, locked, Vendor()):
            mode = locked
    able = [
        name
        for name, route in plan.forges.items()
        if route["token"] and identify_repository(route) == query.repository
    ]
    if not able or plan.checkouts_max < 2:
        return Terms(model=read_model(channel), mode=mode)
    project = query.project if query.project in able else able[0]
    label = plan.projects[project].get("issue_label") or ""
    return Terms(model=read_model(channel), mode=mode, project=project, label=label)


def _assume_mode(plan: AcpPlan) -> str:
    """Return the mode of an agent for which the operator sets none. At most, it asks."""
    default = find_command_vendor(plan.command).find_default_mode(plan.environment)
    return default if modes.is_read_only(default) else ORDINARY_MODE


def find_mode_within(limit: str, offered: Sequence[str], vendor: Vendor) -> str:
    """Return the offered mode that allows the most within another agent's mode, if there is one."""
    within = [mode for mode in offered if modes.is_within(mode, limit, vendor)]
    return max(within, key=lambda mode: modes.find_freedom(mode, vendor) or 0, default="")
