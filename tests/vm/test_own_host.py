"""A user-supplied host boots and offers a shell."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.vm import cli, container
from tests.vm.image import ROOT

LINES = """\
corral doctor
corral-vm say "hello there"
corral-vm say --agent nobody hello
exit
"""


@pytest.mark.timeout(600)
def test_the_example_answers_a_person_in_a_room() -> None:
    """What `docs/how-to/nixos-host.md` says, word by word, but for `nixos-rebuild`."""
    if why := container.missing():
        pytest.skip(why)
    argv = ["-m", "tests.vm.cli", "host", "--container", "examples/single-host.nix"]
    done = subprocess.run(
        [sys.executable, "-P", *argv],
        cwd=ROOT,
        input=LINES,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "running: systemctl says so" in done.stdout
    assert " 0 with warnings, 0 failed" in done.stdout
    assert "reply: HELLO THERE" in done.stdout
    assert "no agent nobody is in rooms here, but scout" in done.stdout


def test_a_file_that_is_not_there_is_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert cli.main(["host", str(tmp_path / "mine.nix")]) == 69
    assert "mine.nix: no such file" in capsys.readouterr().out


def test_an_option_that_is_not_known_here_is_named(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "mine.nix").write_text("{ services.printing.enable = true; }")
    assert cli.main(["host", str(tmp_path / "mine.nix")]) == 69
    out, err = capfd.readouterr()
    assert "`services.printing' does not exist" in err
    assert "is no host; the reason is above" in out
