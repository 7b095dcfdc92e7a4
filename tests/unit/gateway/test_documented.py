"""Every error of the gateway is in its reference page."""

from corral.gateway import errors
from tests.lint.repository import ROOT

PAGE = ROOT / "docs" / "reference" / "gateway.md"


def test_errors_are_documented() -> None:
    page = PAGE.read_text()
    rows = [line.split("|") for line in page.splitlines() if line.startswith("| −32")]
    documented = {
        (int(row[1].replace("−", "-")), reason.strip(" `"))
        for row in rows
        for reason in row[2].split(",")
        if reason.strip()
    }
    found = [
        one
        for one in vars(errors).values()
        if isinstance(one, type)
        and issubclass(one, errors.GatewayError)
        and one is not errors.GatewayError
    ]
    assert documented == {(one.rpc_code, one.code) for one in found}
