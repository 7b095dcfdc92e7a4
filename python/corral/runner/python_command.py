"""The command line for one of Corral's own small programs."""

import sys


def build_python_command(module: str) -> list[str]:
    """Run the module's `main`, whatever the variables and the current directory are."""
    path = [entry for entry in sys.path if entry.startswith("/")]
    statements = (
        "import sys",
        f"sys.path[:0] = {path!a}",
        "from corral.core.imports import import_quickly",
        f"import_quickly({module!a}).main()",
    )
    return [sys.executable, "-I", "-c", "; ".join(statements)]
