"""A deployment's folder has one `corral up` at a time, which keeps the user's edits."""

import pytest

from corral.core.errors import UnavailableError
from corral.local.servers import config_files
from corral.local.stack import lifecycle


def test_a_folder_in_use_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(lifecycle, "LOCK_WAIT_S", 0.01)
    with (
        lifecycle.locked(tmp_path),
        pytest.raises(UnavailableError, match="another `corral up`"),
        lifecycle.locked(tmp_path),
    ):
        pass


def test_an_edited_file_is_never_overwritten(tmp_path):
    path = tmp_path / "bridge.json"
    config_files.write(path, {"port": 1})
    path.write_text('{"port": 2}')
    assert config_files.write(path, {"port": 3}) == {"port": 2}
    assert path.read_text() == '{"port": 2}'
