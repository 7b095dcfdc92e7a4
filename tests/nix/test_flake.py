"""The flake evaluates with Debian's Nix and the stub, and an error anywhere in it is detected."""

import json
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.nix import flake, nix, rendered_hosts

pytestmark = pytest.mark.suite("ci")


@pytest.fixture(scope="module")
def pristine(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("flake")
    flake.copy(folder)
    return folder


@pytest.fixture
def checkout(pristine: Path, tmp_path: Path) -> Path:
    """One to spoil; without the scenarios, each of which is a machine to evaluate."""
    folder = Path(shutil.copytree(pristine, tmp_path / "checkout"))
    shutil.rmtree(folder / "tests" / "vm" / "scenarios", ignore_errors=True)
    return folder


def test_the_flake_checks_evaluate(pristine: Path, tmp_path: Path) -> None:
    flake.check(pristine, tmp_path)


@pytest.mark.suite("quick")
def test_the_shell_has_what_the_tests_require() -> None:
    script = (nix.ROOT / "corral").read_text()
    (function,) = re.findall(r"(?ms)^needs_of_stage\(\).*?^}", script)
    ask = f"{function}; for stage in lint unit nix contract crash; do needs_of_stage $stage; done"
    needs = set(subprocess.check_output(["bash", "-c", ask], text=True).split())
    needs.remove("nix")  # whoever enters the shell has it
    packages = {"postgres": "postgresql", "ip": "iproute2"}
    required = {packages.get(need, need) for need in needs}
    shell = (nix.ROOT / "tests/nix/shell.nix").read_text()
    assert required <= set(shell.partition("packages = [")[2].split())


def edit(file: str, old: str, new: str) -> Callable[[Path], None]:
    def apply(folder: Path) -> None:
        text = (folder / file).read_text(encoding="utf-8")
        assert old in text, f"{old} is not in {file}"
        (folder / file).write_text(text.replace(old, new, 1), encoding="utf-8")

    return apply


@pytest.mark.parametrize(
    ("plant", "reason"),
    [
        pytest.param(
            edit("examples/single-host.nix", "corral.enable", "coral.enable"),
            r"The option `services\.coral' does not exist",
            id="an example's option",
        ),
        pytest.param(
            edit("services/corral/package.nix", "callPackage,", "callPackage,\n  absent,"),
            "absent",
            id="the package's dependencies",
        ),
        pytest.param(
            edit("services/docs/package.nix", "packages.mkdocs-material", "packages.absent"),
            "absent",
            id="the documentation's needs",
        ),
        pytest.param(
            edit("tests/nix/shell.nix", "tmux,", "tmux,\n  absent,"), "absent", id="the shell"
        ),
        pytest.param(
            edit("flake.nix", "default = corral;", "default = ./modules;"),
            "module must be a function or an attribute set",
            id="a module that is no function and no set",
        ),
    ],
)
def test_a_planted_fault_is_found(
    checkout: Path, tmp_path: Path, plant: Callable[[Path], None], reason: str
) -> None:
    plant(checkout)
    with pytest.raises(nix.NixError, match=reason):
        flake.check(checkout, tmp_path)


def test_a_scenario_is_a_check_of_its_own(checkout: Path, tmp_path: Path) -> None:
    """The control is every other test: without the fault the check passes."""
    scenarios = checkout / "tests" / "vm" / "scenarios"
    scenarios.mkdir(parents=True, exist_ok=True)
    (scenarios / "planted.py").write_text("machine.start()\n")
    host = checkout / "tests" / "vm" / "hosts" / "planted.nix"
    host.parent.mkdir(exist_ok=True)
    host.write_text("{ services.cowboy.enabel = true; }\n")
    with pytest.raises(nix.NixError, match=r"The option `services\.cowboy\.enabel' does not exist"):
        flake.check(checkout, tmp_path)


def test_scenarios_use_the_exported_module_with_read_only_packages(checkout, tmp_path):
    (checkout / "tests/vm/scenarios").mkdir()
    (checkout / "tests/vm/scenarios/one.py").write_text("machine.start()\n")
    edit("modules/with-overlay.nix", '== "listOf"', '!= ""')(checkout)
    wanted = "path:.#checks.x86_64-linux.vm-one.drvPath"
    with pytest.raises(nix.NixError, match="overlays is set to read-only"):
        flake.run(checkout, tmp_path, wanted, *flake.WITH_SHIM, command="eval")


@pytest.mark.suite("full")
def test_each_host_is_evaluated_once(checkout, tmp_path):
    """With the real nixpkgs, each evaluation takes hundreds of megabytes."""
    (checkout / "tests/vm/scenarios").mkdir()
    for name in ("one", "two", "three"):
        (checkout / f"tests/vm/scenarios/{name}.py").write_text("machine.start()\n")
    traced = 'warnings = builtins.trace "a host" [ ];'
    edit("examples/agents-only.nix", "  system.state", f"{traced} system.state")(checkout)
    edit("tests/vm/hosts/standard.nix", "  system.state", f"{traced} system.state")(checkout)
    arguments = ("check", "--no-build", "path:.", *flake.WITH_SHIM)
    log = flake.execute(checkout, tmp_path, "flake", *arguments).stderr
    assert log.count("a host") in (2, 4)  # older versions of Nix check both systems


def test_an_example_is_evaluated_only_when_its_values_are_used(checkout, tmp_path):
    """`nix flake check` would keep each configuration that it evaluates."""
    config = "path:.#nixosConfigurations.agents-only.config"
    failing = 'assertions = [ { assertion = false; message = "evaluated"; } ];'
    edit("examples/agents-only.nix", "  system.state", f"{failing} system.state")(checkout)

    def read(name):
        return flake.run(checkout, tmp_path, f"{config}.{name}", *flake.WITH_SHIM, command="eval")

    assert read("system.build.toplevel.type") == '"derivation"\n'
    assert read("services.cowboy.enable") == "true\n"
    with pytest.raises(nix.NixError, match="- evaluated"):
        read("system.build.toplevel.drvPath")
    with pytest.raises(nix.NixError, match="- evaluated"):
        flake.check(checkout, tmp_path)


def test_a_folder_of_hosts_is_several_machines(checkout: Path, tmp_path: Path) -> None:
    scenarios = checkout / "tests" / "vm" / "scenarios"
    scenarios.mkdir(parents=True, exist_ok=True)
    (scenarios / "pair_planted.py").write_text("one.start()\ntwo.start()\n")
    folder = checkout / "tests" / "vm" / "hosts" / "pair"
    folder.mkdir(parents=True)
    (folder / "one.nix").write_text("{ }\n")
    (folder / "two.nix").write_text('{ assertions = [ { assertion = false; message = "2"; } ]; }\n')
    with pytest.raises(nix.NixError, match=r"Failed assertions:\n\s*- 2"):
        flake.check(checkout, tmp_path)


SOPS_STUB = """{ outputs = _: { nixosModules.sops = { lib, ... }: {
  options.sops = lib.mkOption { type = lib.types.anything; };
  config.sops.secrets.anthropic-key.path = "/run/secrets/anthropic-key";
}; }; }"""


MACHINE = """{
  services.openssh.enable = true;
  services.postgresql.settings.listen_addresses = "192.0.2.7";
  boot.loader.grub.device = "/dev/sdb";
  fileSystems."/" = { device = "/dev/sdb1"; fsType = "xfs"; };
  networking.hostName = "mine";
  system.autoUpgrade.enable = true;
  system.stateVersion = "25.05";
}"""
EXTENDED = """host: let c = host.config; in builtins.seq c.system.build.toplevel.drvPath [
  c.services.openssh.enable c.services.postgresql.settings.listen_addresses c.networking.hostName
  c.services.corral.public.enable c.services.a2a-bridge.encryption.enable (host.pkgs ? tamq)
  c.services.a2a-bridge.settings.merge_messages c.services.a2a-bridge.settings.order
  c.systemd.services.nixos-upgrade.preStart
]"""


@pytest.mark.suite("full")
@pytest.mark.parametrize("template", ["default", "hosted-model", "pull-requests"])
def test_a_template_extends_the_machine_and_cannot_replace_it(pristine, tmp_path, template):
    new, sops, store = (tmp_path / name for name in ("new", "sops", "store"))
    new.mkdir()
    sops.mkdir()
    (sops / "flake.nix").write_text(SOPS_STUB)
    # `nix flake init` cannot read from a relocated store, so this one has its own store directory.
    own = f"local?store={tmp_path}/own/store&state={tmp_path}/own/state&log={tmp_path}/own/log"
    flake.run(new, store, "init", "--store", own, "--template", f"path:{pristine}#{template}")

    def evaluate(name):
        return flake.run(
            *(new, store, "--json", f"path:.#nixosConfigurations.{name}", *flake.WITH_SHIM),
            *("--override-input", "corral", f"path:{pristine}"),
            *("--override-input", "sops-nix", f"path:{sops}"),
            *("--apply", EXTENDED),
            command="eval",
        )

    with pytest.raises(nix.NixError, match=r"configuration\.nix is missing"):
        evaluate("corral")
    (new / "configuration.nix").write_text(MACHINE)
    for name in ("corral", "mine"):  # plain nixos-rebuild asks for the second
        *values, before_upgrade = json.loads(evaluate(name))
        assert values == [True, "192.0.2.7", "mine", *[True] * 4, "conversation"]
        assert "flake update nixpkgs" in before_upgrade


def test_packaged_wheels_are_the_pinned_ones():
    pins = (nix.ROOT / "python" / "requirements" / "runtime.txt").read_text()
    texts = "".join(file.read_text() for file in (nix.ROOT / "services" / "python").iterdir())
    assert {digest in pins for digest in re.findall(r"[0-9a-f]{64}", texts)} == {True}


def test_the_apps_evaluate(pristine: Path, tmp_path: Path) -> None:
    """`nix flake check` of Debian's nix does not look at them."""
    programs = {"demo": "corral-demo", "cowboy": "cowboy", "cli": "corral"}
    for app, program in programs.items():
        wanted = f"path:.#apps.x86_64-linux.{app}.program"
        found = flake.run(pristine, tmp_path, "--raw", wanted, *flake.WITH_SHIM, command="eval")
        assert re.fullmatch(rf"/nix/store/[0-9a-z]{{32}}-corral[^/]*/bin/{program}", found)


def test_every_example_host_is_in_the_list() -> None:
    there = set(nix.EXAMPLES.rglob("*.nix")) - set(nix.EXAMPLES.glob("templates/*/*"))
    others = {nix.EXAMPLES / name for name in ("demo.nix", "hosts.nix", "two-hosts/both.nix")}
    assert set(rendered_hosts.examples()) == there - others


def test_each_template_names_the_flakes_release():
    files = [nix.ROOT / "flake.nix", *nix.EXAMPLES.glob("templates/*/flake.nix")]
    urls = [re.findall(r'nixpkgs\.url = "(.*)"', file.read_text()) for file in files]
    assert urls[1:]
    assert urls == [["github:NixOS/nixpkgs/nixos-26.11"]] * len(files)


def test_nixpkgs_is_pinned_to_a_release(pristine: Path, tmp_path: Path) -> None:
    found = json.loads(
        flake.run(pristine, tmp_path, "metadata", "--json", "--no-update-lock-file", "path:.")
    )
    nixpkgs = found["locks"]["nodes"]["nixpkgs"]
    assert nixpkgs["original"]["ref"] == "nixos-26.11"
    assert re.fullmatch(r"[0-9a-f]{40}", nixpkgs["locked"]["rev"])
    assert re.fullmatch(r"sha256-[A-Za-z0-9+/]{43}=", nixpkgs["locked"]["narHash"])
