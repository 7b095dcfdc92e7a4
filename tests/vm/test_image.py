"""A changed input gives a new image, so that no scenario runs on a stale one."""

from pathlib import Path

import pytest

from tests.vm import image
from tests.vm.debian import Release

RELEASE = Release("bookworm", ("deb a bookworm main",))


def test_the_hash_changes_with_the_sources_and_the_release() -> None:
    one = image.inputs_hash(RELEASE)
    assert one == image.inputs_hash(RELEASE)
    assert one != image.inputs_hash(Release("trixie", RELEASE.sources))
    assert one != image.inputs_hash(Release("bookworm", ()))


def test_the_hash_changes_with_a_file_of_the_guest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(image, "GUEST", tmp_path)
    (tmp_path / "init").write_text("one")
    one = image.inputs_hash(RELEASE)
    (tmp_path / "init").write_text("two")
    two = image.inputs_hash(RELEASE)
    (tmp_path / "init").chmod(0o755)
    assert len({one, two, image.inputs_hash(RELEASE)}) == 3
