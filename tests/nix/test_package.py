"""The Nix package picks a Python and libraries, and its programs and their children find them."""

import os
import re
import subprocess
import sys
import sysconfig
import tomllib

import pytest

from corral.local.servers.wait import until
from tests.harness.console import Console
from tests.nix import hosts, nix
from tests.vm.payload import WRAPPER

SERVICES = nix.ROOT / "services"
PACKAGE = f"(pkgs.callPackage {SERVICES}/corral/package.nix {{ }})"
CHECK = SERVICES / "python/check_libraries.py"
SUBSTITUTE = 'substituteInPlace() { t=$(<"$1"); [[ $t = *"$3"* ]]; echo "${t//"$3"/"$4"}" >"$1"; }'
SCRIPT = "#!/build/python\nimport sys\nfrom corral.main import cli\nsys.exit(cli())\n"
# The nixpkgs hook that lists the libraries. The interpreter itself has none of them.
HOOK = 'buildPythonPath() { program_PYTHONPATH="$LIBRARIES"; }'
PICKED = """
  let
    builders = import SHIM/pkgs/builders.nix { inherit lib; system = "x86_64-linux"; };
    set = version: (import SHIM/pkgs/python.nix {
      inherit lib builders pkgs version;
      changed = { CHANGED };
    }).pkgs;
    corral = pkgs.callPackage SERVICES/corral/package.nix {
      python3Packages = set "DEFAULT";
      python314Packages = set "3.14";
    };
    wheels = lib.filter (library: library ? src) corral.dependencies;
  in {
    python = corral.python.pythonVersion;
    wheels = lib.listToAttrs (map (one: lib.nameValuePair one.src.pname one.src.abi) wheels);
  }
"""


def pick(default, changed=""):
    text = PICKED.replace("SHIM", str(nix.SHIM)).replace("SERVICES", str(SERVICES))
    return hosts.one("[ ]", text.replace("DEFAULT", default).replace("CHANGED", changed))


@pytest.mark.parametrize(
    ("default", "picked"), [("3.13", "3.13"), ("3.14", "3.14"), ("3.15", "3.15"), ("3.16", "3.14")]
)
def test_the_default_python_is_used_if_it_has_wheels(default, picked):
    wheels = dict.fromkeys(("chardet", "genai_prices", "mautrix", "mcp", "tinytag"), "none")
    wheels["vodozemac"] = f"cp{picked.replace('.', '')}"
    assert pick(default) == {"python": picked, "wheels": wheels}


def test_a_wheel_replaces_each_library_that_is_old_new_broken_or_removed():
    changed = """
      mautrix.version = "0.20.8"; mcp.version = "3.0.0"; redis.disabled = true;
      pyte.meta.broken = true; cronsim.version = throw "removed";
    """
    assert set(pick("3.14", changed)["wheels"]) == {
        *("mautrix", "mcp", "redis", "pyte", "cronsim"),
        *("chardet", "genai_prices", "tinytag", "vodozemac"),
    }


@pytest.mark.parametrize(
    ("added", "wheels"),
    [
        ("", {"httpx2", "httpcore2", "mcp_types"}),
        ('httpx2 = packages.httpx // { version = "2.3"; };', {"mcp_types"}),
    ],
)
def test_a_wheel_gets_further_wheels_only_where_nixpkgs_lacks_them(added, wheels):
    text = f"""
      let
        packages = pkgs.python3Packages;
        libraries = pkgs.callPackage {SERVICES}/python/libraries.nix {{
          packages = packages // {{ {added} }};
        }};
        below = one:
          lib.concatMap (need: [ need.src.pname ] ++ below need)
            (lib.filter (need: need ? src) one.dependencies);
      in
      lib.concatMap below (lib.filter (one: one ? src) libraries.all)
    """
    assert set(hosts.one("[ ]", text)) == wheels


def read_package(attribute):
    return hosts.one("[ ]", f"{PACKAGE}.{attribute}")


def test_only_upper_bounds_are_removed_and_each_such_library_is_checked(tmp_path):
    original = (nix.ROOT / "python/pyproject.toml").read_text()
    (tmp_path / "pyproject.toml").write_text(original)
    libraries = f"pkgs.callPackage {SERVICES}/python/libraries.nix"
    relax = hosts.one("[ ]", f"({libraries} {{ packages = pkgs.python3Packages; }}).relaxBounds")
    script = f"{SUBSTITUTE}\n{relax}"
    subprocess.run(["bash", "-euc", script], cwd=tmp_path, check=True)
    texts = (original, (tmp_path / "pyproject.toml").read_text())
    before, after = (tomllib.loads(text)["project"]["dependencies"] for text in texts)
    assert [one.partition(",")[0] for one in after] == [one.partition(",")[0] for one in before]
    relaxed = {one.partition(">")[0] for one in after if "<" not in one}
    assert "cryptography" in relaxed
    assert not relaxed & {"aiohttp", "pydantic", "mautrix", "mcp"}
    checked = re.findall(r"(?m)^def check_(\w+)", CHECK.read_text())
    assert {name.replace("_", "-") for name in checked} == relaxed | {"chardet", "genai-prices"}


def test_the_builds_check_fails_if_a_library_has_changed(tmp_path):
    install_program(tmp_path)
    phase = re.sub(r"/nix/store/\S+check_libraries.py", str(CHECK), read_package("checkPhase"))
    argv = ["bash", "-euc", f"runHook() {{ :; }}\n{phase}"]
    env = {"PATH": os.defpath, "out": tmp_path / "out", "HOME": "/homeless-shelter"}
    subprocess.run(argv, env=env, check=True)
    (tmp_path / "cryptography.py").touch()
    done = subprocess.run(argv, env=env | {"PYTHONPATH": tmp_path}, capture_output=True, text=True)
    assert done.returncode != 0
    assert "cannot import name 'x509'" in done.stderr


def install_program(tmp_path):
    """Run the package's `postFixup` on a program whose libraries are this environment's."""
    program, version = tmp_path / "out/bin/corral", sysconfig.get_python_version()
    program.parent.mkdir(parents=True)
    program.write_text(SCRIPT)
    program.chmod(0o755)
    fixup = re.sub(r"/nix/store/[^/]+", sys.base_prefix, read_package("postFixup"))
    libraries = f"{nix.ROOT}/python:{sysconfig.get_path('purelib')}"
    subprocess.run(
        ["bash", "-euc", f"{HOOK}\n{fixup.replace('python3.13', f'python{version}')}"],
        env={"PATH": os.defpath, "out": tmp_path / "out", "LIBRARIES": libraries},
        check=True,
    )
    return program


def test_the_test_guest_starts_programs_as_the_package_does(tmp_path):
    shebang = install_program(tmp_path).read_text().splitlines()[0]
    assert shebang.split()[1:] == WRAPPER.splitlines()[0].split()[1:]


def test_the_packages_service_ignores_pythonpath_too(tmp_path):
    interpreter = install_program(tmp_path).read_text().splitlines()[0].removeprefix("#!").split()
    code = (
        "from corral.local.stack.unit_file import *; print(format_unit(Path('/up'), bridge=False))"
    )
    unit = subprocess.check_output([*interpreter, "-c", code], text=True)
    assert re.search(r'(?m)^ExecStart=\S+ "?-I"? ', unit)


def test_a_compiled_wheel_declares_that_it_is_binary():
    declared = f"lib.filter (one: one.meta or {{ }} ? sourceProvenance) {PACKAGE}.dependencies"
    assert hosts.one("[ ]", f"map (one: one.src.pname) ({declared})") == ["vodozemac"]


def test_corral_up_answers_beside_another_pythons_libraries(tmp_path):
    program = install_program(tmp_path)
    libraries = tmp_path / "libraries"
    libraries.mkdir()
    (libraries / "click.py").write_text("raise ImportError('built for another Python')")
    env = {"PATH": os.defpath, "HOME": str(tmp_path), "PYTHONPATH": str(libraries)}
    log = tmp_path / "up.log"
    agent = ["--env", "PYTHONPATH", "--", "sh", "-c", "rev; echo $PYTHONPATH"]
    folder = ["--dir", tmp_path / "up"]
    with log.open("w") as output:
        up = subprocess.Popen([program, "up", *folder, *agent], env=env, stdout=output)
    try:
        until(lambda: up.poll() is not None or "up:" in log.read_text(), 90, "corral up")
        reply = subprocess.check_output([program, "say", *folder, "stressed"], env=env, text=True)
        assert "desserts" in reply
        assert str(libraries) in reply
        assert len(Console(log.read_text()).get("messages")["messages"]) == 1
    finally:
        up.terminate()
        up.wait()
