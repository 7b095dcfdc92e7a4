"""A path that a server cannot use is refused before anything is written."""

import pytest

from corral.core.errors import ConfigError
from corral.local.starting import options as up_options


@pytest.mark.parametrize(
    ("name", "flags", "problem"),
    [
        ("a,b", ["--bridge"], "comma"),
        ("a,b", ["--account", "@bot:corral.test", "--allow", "@me:corral.test"], "comma"),
        ("a:b", ["--bridge"], "colon"),
        ("a\nb", [], "control character"),
        ("a\udce9b", [], "not UTF-8"),
    ],
    ids=["comma", "comma with an account", "colon", "newline", "Latin-1"],
)
def test_a_folder_that_cannot_work_is_refused(tmp_path, name, flags, problem):
    with pytest.raises(ConfigError, match=problem):
        up_options.parse(["--dir", str(tmp_path / name), *flags])
    assert not (tmp_path / name).exists()


def test_a_deployment_without_those_servers_keeps_its_folder(tmp_path, capsys):
    assert up_options.parse(["--dir", str(tmp_path / "a,b:c")]).dir == tmp_path / "a,b:c"
    assert "will not find `cowboy post`" in capsys.readouterr().err
