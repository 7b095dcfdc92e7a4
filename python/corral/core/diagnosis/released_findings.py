"""The constructors that cowboy's and the agent card's findings had in releases 0.1 and 0.2."""

from corral.core.diagnosis.findings import Finding, Level, Result, Severity

_LEVELS = {"failed": Level.FAULT, "error": Level.FAULT, "note": Level.OK}


class CowboyFinding(Finding):
    def __init__(self, check: str, result: Result, text: str, fix: str = "") -> None:
        super().__init__(check, _LEVELS.get(result) or Level(result), str(result), text, fix)

    @classmethod
    def of(cls, shared: Finding) -> "CowboyFinding":
        return cls(shared.check, shared.result, shared.text, shared.hint)


class CardFinding(Finding):
    def __init__(self, code: str, severity: Severity, text: str, hint: str = "") -> None:
        super().__init__("card", _LEVELS.get(severity) or Level(severity), code, text, hint)
