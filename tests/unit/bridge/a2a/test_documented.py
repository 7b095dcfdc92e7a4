"""Every error code of the A2A client is in its reference page."""

import re

from corral.bridge.a2a import errors
from tests.lint.repository import ROOT

PAGE = ROOT / "docs" / "reference" / "bridge-a2a.md"
SOURCES = ROOT / "python" / "corral" / "bridge" / "a2a"
CODE = re.compile(r'"((?:a2a|card|url|token|agent)_[a-z_]+[a-z])"')
RPC_CODES = {f"a2a_rpc_{name}" for _, name in errors._RPC.values()} | {
    errors.FULL_CODE,
    "a2a_rpc_other",
}


def test_codes_are_documented() -> None:
    codes = {
        found[1] for path in SOURCES.glob("*.py") for found in CODE.finditer(path.read_text())
    } | RPC_CODES
    page = PAGE.read_text()
    missing = sorted(code for code in codes if f"`{code}`" not in page)
    assert len(codes) > 30
    assert missing == []


def test_documented_error_codes_exist() -> None:
    source = "".join(path.read_text() for path in SOURCES.glob("*.py"))
    documented = re.findall(r"`(a2a_[a-z_]+[a-z]|card_[a-z_]+)`", PAGE.read_text())
    assert [
        code for code in documented if f'"{code}"' not in source and code not in RPC_CODES
    ] == []
