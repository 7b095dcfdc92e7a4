"""The checks that GitHub requires before a merge, by branch protection or rulesets. No I/O."""

from typing import Any, Final, NamedTuple

from corral.runner.forge.facts import Check, CheckState

ACTIONS_APP: Final = 15368
_ANY_APP: Final = -1


class Requirement(NamedTuple):
    """A check that must report. `app` is the id of the only app that may report it, if any."""

    name: str
    app: int | None

    def is_met(self, checks: list[Check]) -> bool:
        """Whether one of these checks is the required one, whatever its result."""
        for check in checks:
            is_from_app = self.app is None or check.app in (None, self.app)
            if check.name == self.name and is_from_app and check.state != CheckState.SUPERSEDED:
                return True
        return False


def parse_requirements(branch: Any, rules: list[Any]) -> list[Requirement]:
    """Return the required checks from the JSON of a branch and of its active rules."""
    pairs: list[tuple[str, int | None]] = []
    protection = (branch.get("protection") or {}).get("required_status_checks") or {}
    if protection.get("enforcement_level") != "off":
        apps = {item["context"]: item.get("app_id") for item in protection.get("checks") or []}
        pairs += apps.items()
        pairs += [(name, None) for name in protection.get("contexts") or [] if name not in apps]
    for rule in rules:
        if rule["type"] == "required_status_checks":
            items = rule["parameters"]["required_status_checks"]
            pairs += [(item["context"], item.get("integration_id")) for item in items]
    return [Requirement(name, None if app == _ANY_APP else app) for name, app in pairs]
