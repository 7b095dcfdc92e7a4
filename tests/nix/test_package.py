"""The Nix package's programs, and the children that they start, find their libraries."""

import os
import re
import subprocess
import sys
import sysconfig

import pytest

from corral.local.servers.wait import until
from tests.harness.console import Console
from tests.nix import hosts, nix

SERVICES = nix.ROOT / "services"
FIXUP = f"(pkgs.callPackage {SERVICES}/corral/package.nix {{ }}).postFixup"
SCRIPT = "#!/build/python\nimport sys\nfrom corral.overview.main import cli\nsys.exit(cli())\n"
# The nixpkgs hook that lists the libraries. The interpreter itself has none of them.
HOOK = 'buildPythonPath() { program_PYTHONPATH="$LIBRARIES"; }'


@pytest.mark.full
def test_corral_up_answers(tmp_path):
    program, version = tmp_path / "out/bin/corral", sysconfig.get_python_version()
    program.parent.mkdir(parents=True)
    program.write_text(SCRIPT)
    program.chmod(0o755)
    fixup = re.sub(r"/nix/store/[^/]+", sys.base_prefix, hosts.one("[ ]", FIXUP))
    libraries = f"{nix.ROOT}/python:{sysconfig.get_path('purelib')}"
    subprocess.run(
        ["bash", "-euc", f"{HOOK}\n{fixup.replace('python3.13', f'python{version}')}"],
        env={"PATH": os.defpath, "out": tmp_path / "out", "LIBRARIES": libraries},
        check=True,
    )

    env, log = {"PATH": os.defpath, "HOME": str(tmp_path)}, tmp_path / "up.log"
    folder = ["--dir", tmp_path / "up"]
    with log.open("w") as output:
        up = subprocess.Popen([program, "up", *folder, "--", "rev"], env=env, stdout=output)
    try:
        until(lambda: up.poll() is not None or "up:" in log.read_text(), 90, "corral up")
        reply = subprocess.check_output([program, "say", *folder, "stressed"], env=env, text=True)
        assert "desserts" in reply
        assert len(Console(log.read_text()).get("messages")["messages"]) == 1
    finally:
        up.terminate()
        up.wait()
