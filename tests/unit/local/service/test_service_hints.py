"""What the commands tell the user of a service."""

from click.testing import CliRunner

from corral.local.service import main as service
from corral.local.stack import unit_file
from corral.main import cli


def test_help_of_install_describes_the_service(capsys):
    assert service.main(["install", "--help"]) == 0
    printed = capsys.readouterr().out
    assert "at boot" in printed
    assert "Ctrl-C" not in printed


def test_restore_names_the_command_that_starts_the_deployment(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr("corral.local.backups.restore.restore", lambda *_, **__: None)
    monkeypatch.setattr("os.umask", lambda mask: mask)
    served, other = tmp_path / "served", tmp_path / "other"
    unit_file.find_path().parent.mkdir(parents=True)
    unit_file.find_path().write_text(unit_file.format_unit(served, bridge=False))

    def restore(directory):
        return CliRunner().invoke(cli, ["restore", "--dir", str(directory), "backup"]).output

    assert f"corral service install --dir {served}\n" in restore(served)
    assert f"corral up --dir {other}\n" in restore(other)
