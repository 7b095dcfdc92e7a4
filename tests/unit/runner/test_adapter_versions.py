"""An old adapter or Node.js is named, however the adapter was installed."""

import pytest

from corral.cowboy import presets
from corral.runner.adapter_versions import check_adapter, check_retries
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from tests.harness.agents.lab import write, write_script

CLAUDE = presets.load()["claude"]
PROGRAM = "claude-agent-acp"


def install(prefix, version=CLAUDE.version, node="22.1.0"):
    """Lay the adapter out as npm does. Return its manifest."""
    package = prefix / "lib/node_modules" / CLAUDE.npm
    manifest = {"name": CLAUDE.npm, "version": version}
    if version != "0.49.0":
        manifest["engines"] = {"node": ">=22"}
    write(package / "package.json", manifest)
    write_script(package / "dist/index.js")
    write_script(prefix / "bin/node", f"echo >> {prefix}/node-runs", f"echo v{node}")
    (prefix / "bin" / PROGRAM).symlink_to(package / "dist/index.js")
    return package / "package.json"


def check(prefix, command=(PROGRAM,), sandbox=None):
    return list(check_adapter(command, str(prefix / "bin"), sandbox))


@pytest.mark.parametrize("version", [CLAUDE.version, "1.0.0-beta.1"])
def test_a_current_installation_has_no_warning_and_node_runs_once(tmp_path, version):
    install(tmp_path, version)
    assert check(tmp_path) == check(tmp_path) == []
    assert (tmp_path / "node-runs").read_text() == "\n"


def test_the_failures_that_an_agent_does_not_survive_are_named(tmp_path):
    def warn(*command):
        return "".join(found.text for found in check_retries(command, str(tmp_path / "bin")))

    install(tmp_path)
    assert not warn(PROGRAM)
    assert warn("npx", f"{CLAUDE.npm}@0.49.0").endswith("0.49.0 after a kill or a restart")
    assert warn("gemini", "--acp").endswith("after a usage limit, a kill or a restart")
    assert "unless it runs" in warn("wrapper")


def test_an_old_or_missing_node_is_named(tmp_path):
    install(tmp_path, node="18.19.0")
    [found] = check(tmp_path)
    assert f"needs Node.js 22 or newer, but {tmp_path}/bin/node is Node.js 18.19.0" in found.text
    write_script(tmp_path / "new/node", "echo v24.0.0")
    assert check(tmp_path, [f"{tmp_path}/new/node", f"{tmp_path}/bin/{PROGRAM}"]) == []
    (tmp_path / "bin/node").unlink()
    assert "node is not on the agent's PATH" in check(tmp_path)[0].text


@pytest.mark.parametrize(
    "command", [[PROGRAM], ["env", "A=b", PROGRAM], ["npx", "-y", f"{CLAUDE.npm}@0.49.0"]]
)
def test_the_oldest_adapter_may_use_node_20_and_lacks_models(tmp_path, command):
    install(tmp_path, "0.49.0", node="20.0.0")
    [found] = check(tmp_path, command)
    assert "Opus 4.8" in found.text
    assert found.hint.endswith(f"{CLAUDE.npm}@{CLAUDE.version}  # needs Node.js 22 or newer")


@pytest.mark.parametrize(
    ("package", "program", "lack"),
    [
        ("claude-agent-acp-0.107.0", PROGRAM, "newest models"),
        ("codex-acp-2.9.0", "codex-acp", "newest models"),
        ("gemini-cli-0.47.0", "gemini", "cannot restore"),
        ("opencode-1.19.0", "opencode", "newest models"),
    ],
)
def test_a_nix_package_is_known_by_its_store_path(tmp_path, package, program, lack):
    prefix = tmp_path / f"{'a' * 32}-{package}"
    write_script(prefix / "bin" / program)
    [found] = check(prefix, [program])
    assert lack in found.text
    assert "nixpkgs" in found.hint


@pytest.mark.parametrize(
    "manifest", ["{", "[]", {"name": "other", "version": "0.1.0", "engines": []}]
)
def test_an_unknown_package_has_no_warning(tmp_path, manifest):
    write(install(tmp_path, node="18.0.0"), manifest)
    assert check(tmp_path) == []


def test_a_node_that_a_sandboxed_agent_can_replace_is_not_run(tmp_path):
    install(tmp_path, node="18.0.0")
    homes = {"home": tmp_path / "home", "user_home": tmp_path}
    assert check(tmp_path, sandbox=Sandbox(SandboxPlan(**homes, workplaces=[tmp_path]))) == []
    assert not (tmp_path / "node-runs").exists()
    assert check(tmp_path, sandbox=Sandbox(SandboxPlan(**homes)))
