"""The Nix package picks a Python and libraries, and its programs and their children find them."""

import os
import re
import subprocess
import sys
import sysconfig
import tomllib
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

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
SELECT = """
  let
    builders = import SHIM/pkgs/builders.nix { inherit lib; system = "x86_64-linux"; };
    describe = one: {
      name = one.pname;
      inherit (one) version;
      abi = one.src.abi or null;
      needs = map describe one.dependencies or [ ];
    };
    select = default: changed:
      let
        set = version:
          (import SHIM/pkgs/python.nix { inherit lib builders pkgs version changed; }).pkgs;
        corral = pkgs.callPackage SERVICES/corral/package.nix {
          python3Packages = set default;
          python314Packages = set "3.14";
        };
      in
      describe corral // { python = corral.python.pythonVersion; };
  in
""".replace("SHIM", str(nix.SHIM)).replace("SERVICES", str(SERVICES))
# The stub has the oldest libraries that 26.11 may have, and no vodozemac.
OUTDATED = {"chardet", "genai-prices", "mautrix", "vodozemac"}
# What else 26.11 may have, and the wheels that it then takes. Its `mcp` may still be version 1.
VARIANTS = {
    "": OUTDATED,
    'mcp.version = "2.3.0"; mcp-types.version = "2.3.0";': OUTDATED,
    'vodozemac.version = "0.10.0";': OUTDATED - {"vodozemac"},
    'mcp.version = "1.27.0"; mcp-types.version = "2.2.0";': OUTDATED | {"mcp", "mcp-types"},
    'mcp.version = "1.27.0"; mcp-types.version = "2.3.0";': OUTDATED | {"mcp", "mcp-types"},
    'mcp.version = "1.27.0"; mcp-types.version = "2.4.1";': OUTDATED | {"mcp"},
    'mcp.version = "3.0.0"; mcp-types.version = "3.0.0";': OUTDATED | {"mcp", "mcp-types"},
    'tinytag.version = "2.2.1";': OUTDATED | {"tinytag"},
}


def select(default, *changes):
    """Return the package's tree of dependencies for each change of nixpkgs' libraries."""
    calls = " ".join(f'(select "{default}" {{ {changed} }})' for changed in changes)
    return hosts.one("[ ]", f"{SELECT} [ {calls} ]")


def walk(package):
    for library in package["needs"]:
        yield library
        yield from walk(library)


def list_wheels(package):
    return {library["name"]: library for library in walk(package) if library["abi"]}


def find_unmet(package, requirements, python):
    """Yield each requirement that a package's dependencies do not meet, as nixpkgs' hook would."""
    given = {library["name"]: library["version"] for library in package["needs"]}
    environment = {"python_version": python, "python_full_version": f"{python}.0", "extra": ""}
    for required in map(Requirement, requirements):
        if required.marker and not required.marker.evaluate(environment):
            continue
        version = given.get(canonicalize_name(required.name))
        if version is None or version not in required.specifier:
            yield f"{package['name']} needs {required}, and gets {version}"


def check_dependencies(corral):
    """Compare Corral and each wheel with its metadata. The wheels are those installed here."""
    project = tomllib.loads((nix.ROOT / "python/pyproject.toml").read_text())["project"]
    unmet = list(find_unmet(corral, project["dependencies"], corral["python"]))
    for name, wheel in list_wheels(corral).items():
        assert wheel["version"] == metadata.version(name)
        unmet += find_unmet(wheel, metadata.requires(name) or [], corral["python"])
    assert unmet == []
    versions = {(library["name"], library["version"]) for library in walk(corral)}
    assert len(versions) == len(dict(versions))


@pytest.mark.parametrize(
    ("default", "picked"), [("3.14", "3.14"), ("3.15", "3.15"), ("3.16", "3.14")]
)
def test_the_default_python_is_used_if_it_is_supported(default, picked):
    with_wheel, without = select(default, "", 'vodozemac.version = "0.10.0";')
    assert with_wheel["python"] == without["python"] == picked
    assert list_wheels(with_wheel)["vodozemac"]["abi"] == f"cp{picked.replace('.', '')}"


def test_an_older_nixpkgs_is_refused():
    older = 'lib = lib // { trivial.release = "26.05"; };'
    with pytest.raises(nix.NixError, match=r"needs nixpkgs 26\.11 or later, not 26\.05"):
        hosts.one("[ ]", f"(pkgs.callPackage {SERVICES}/corral/package.nix {{ {older} }}).pname")


@pytest.mark.suite("quick")
def test_each_wheel_gets_what_its_metadata_requires_on_26_11():
    for (changed, wheels), corral in zip(VARIANTS.items(), select("3.14", *VARIANTS), strict=True):
        check_dependencies(corral)
        assert set(list_wheels(corral)) == wheels, changed


@pytest.mark.parametrize("python", ["3.14", "3.15"])
def test_a_wheel_replaces_each_library_that_is_old_new_broken_or_removed(python):
    names = hosts.one("[ ]", f"lib.attrNames (import {SERVICES}/python/wheels.nix)")
    faults = (
        'version = "0.0.1"',
        'version = "999"',
        'version = throw "removed"',
        "meta.broken = true",
        "meta.problems.broken = { }",
        "meta.problems.unsupportedPython = { }",
    )
    changes = [" ".join(f"{name}.{fault};" for name in names) for fault in faults]
    for corral in select(python, *changes):
        check_dependencies(corral)
        assert set(list_wheels(corral)) == set(names)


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
        ["bash", "-euc", f"{HOOK}\n{fixup.replace('python3.14', f'python{version}')}"],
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
