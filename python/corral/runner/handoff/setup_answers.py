"""Make a terminal program use the agent's login. This runs inside the sandbox."""

import contextlib
import os
import sys
from pathlib import Path
from typing import Final

import corral
from corral.runner.storage.directories import write_durably
from corral.runner.vendors.default import Vendor
from corral.runner.vendors.registry import find_vendor

_PROGRAM: Final = (
    f"import sys; sys.path.append({str(Path(corral.__file__).parents[1])!r}); "
    f"from {__name__} import store_answers; store_answers(sys.argv[1])"
)
_SCRIPT: Final = '"$0" -Ic "$1" "$2"; shift 2; exec "$@"'


def build_prefix(vendor: Vendor) -> list[str]:
    """Return the words that go before the terminal's command."""
    if not vendor.setup_file:
        return []
    return ["/bin/sh", "-c", _SCRIPT, sys.executable, _PROGRAM, vendor.keyword]


def store_answers(keyword: str) -> None:
    vendor = find_vendor(keyword)
    file = Path.home() / vendor.setup_file
    os.umask(0o077)
    with contextlib.suppress(OSError, UnicodeError):  # the program then asks
        if text := vendor.answer_setup(file.read_text(encoding="utf-8"), os.environ):
            write_durably(file, text.encode())
