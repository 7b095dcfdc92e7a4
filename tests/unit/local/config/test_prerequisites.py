"""What an agent lacks stops a start in a terminal, but not a service."""

import pytest

from corral.core.errors import CorralError
from corral.local.config.write import store
from corral.local.starting import options as up_options
from corral.local.starting.reporting import print_finding


def configure(folder, *words):
    return up_options.parse(["--dir", str(folder), *words]).configuration


@pytest.mark.parametrize(
    "settings",
    [
        'command = ["./gone"]',
        'command = ["cat"]\nworking_directory = "gone"',
        'command = ["cat"]\nenv_files = ["gone"]',
        'command = ["cat"]\nenv = ["gone"]',
        'command = ["cat"]\nkind = "acp"\nprojects.shop.path = "gone"',
    ],
)
def test_only_a_service_starts(tmp_path, capsys, settings):
    (tmp_path / "corral.toml").write_text(f"[agents.scout]\n{settings}\n")
    for words in ([], ["--check"], ["--service", "--check"]):
        with pytest.raises(CorralError, match="gone"):
            configure(tmp_path, *words)
    store(configure(tmp_path, "--service"), print_finding, save=False)
    assert "warning: agent scout" in capsys.readouterr().err
    assert not (tmp_path / "gone").exists()


def test_the_default_folder_is_created_only_once(tmp_path):
    (tmp_path / "corral.toml").write_text('[agents.scout]\ncommand = ["cat"]\n')
    store(configure(tmp_path), print_finding, save=False)
    (tmp_path / "work/scout").rename(tmp_path / "away")
    store(configure(tmp_path, "--service"), print_finding, save=False)
    assert not (tmp_path / "work/scout").exists()


def test_a_missing_repository_is_no_shared_project(tmp_path):
    words = ("--service", "--project", f"shop={tmp_path}/gone", "--acp", "--", "cat")
    agent = configure(tmp_path, *words).description.agents["scout"]
    assert agent.runner["projects"]["shop"]["checkout"] == "clone"


@pytest.mark.parametrize(
    "server", ['command = "./gone"', 'url = "http://127.0.0.1:1"\ntoken_file = "gone"']
)
def test_a_check_names_what_an_mcp_server_lacks(tmp_path, capsys, server):
    agent = '[agents.scout]\ncommand = ["cat"]\nkind = "acp"\n'
    (tmp_path / "corral.toml").write_text(f"{agent}[agents.scout.mcp_servers.wiki]\n{server}\n")
    configure(tmp_path, "--check")
    warning = capsys.readouterr().err
    assert "mcp_servers.wiki" in warning
    assert f"{tmp_path}/gone" in warning
