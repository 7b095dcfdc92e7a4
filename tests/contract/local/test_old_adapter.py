"""`corral up` and `corral doctor` name an old adapter and an old Node.js."""

import pytest

from tests.contract.local.kit import Shell
from tests.unit.runner.test_adapter_versions import install


@pytest.mark.suite("ci")
def test_an_old_adapter_on_an_old_node_starts_with_warnings(reachable):
    install(reachable, "0.48.0", node="20.1.0")
    shell = Shell(reachable)
    shell.env["PATH"] = f"{reachable}/bin:{shell.env['PATH']}"
    shell.env["ANTHROPIC_API_KEY"] = "dummy-key"
    with shell.up("--preset", "claude", "--auto-continue", "--env", "ANTHROPIC_API_KEY"):
        for printed in (shell.printed, shell.run("doctor").stdout):
            assert "no model after Opus 4.8" in printed
            assert "0.48.0 after a kill or a restart" in printed
            assert f"{reachable}/bin/node is Node.js 20.1.0" in printed
