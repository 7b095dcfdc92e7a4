"""`python -m tests.nix.render HOST.nix`: the rendering of a host, as JSON."""

import argparse
import sys
import tempfile
from pathlib import Path

from tests.nix import nix, render
from tests.nix.render.system import MODULES


def check(host: Path, more: list[Path]) -> str:
    """Evaluate a host without rendering it, so its packages need no counterpart on Debian."""
    with tempfile.TemporaryDirectory(prefix="corral-render-") as root:
        evaluated = render.evaluate(host, Path(root), modules=[*MODULES, *more])
    if evaluated["assertions"]:
        raise render.HostError(evaluated["assertions"])
    warnings = "".join(f"warning: {one}\n" for one in evaluated["warnings"])
    return f"{warnings}{host} evaluates, with {len(evaluated['units'])} units\n"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.nix.render", allow_abbrev=False)
    parser.add_argument("host", type=Path, help="a NixOS module, as in examples/")
    parser.add_argument("--check", action="store_true", help="only evaluate it, and print errors")
    parser.add_argument("--out", type=Path, help="write there instead of standard output")
    parser.add_argument(
        "--with", type=Path, action="append", default=[], dest="more", metavar="MODULE.nix",
        help="a module that the host has, too",
    )  # fmt: skip
    given = parser.parse_args()
    try:
        more = [one.resolve() for one in given.more]
        host = given.host.resolve()
        text = check(host, more) if given.check else render.host(host, more=more).as_text()
    except (nix.NixError, render.HostError, render.BuildError, render.UnknownPackageError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    if given.out:
        given.out.write_text(text, encoding="utf-8")
    else:
        sys.stdout.write(text)
    return 0


if __name__ == "__main__":
    sys.exit(main())
