"""Doctor's checks of a NixOS host. The `egress` scenario runs them on a booted one."""

import hashlib
import json

import pytest

from corral.overview import egress, host


def sha256(text):
    return hashlib.sha256(text.encode()).hexdigest()


@pytest.mark.parametrize(
    ("loaded", "now", "finding"),
    [
        ("old", "old", None),
        ("old", "new", "changed after the unit loaded it"),
        ("old", "", "is missing or empty"),
        ("", "", None),  # an empty environment file
        ("", "new", "changed after the unit loaded it"),
        ("", None, "is missing or empty"),
    ],
)
def test_a_secret_file_is_compared_with_the_loaded_one(tmp_path, loaded, now, finding):
    file, table = tmp_path / "a secret", tmp_path / "table"
    table.write_text(f"a.service {file}\n")
    (tmp_path / sha256(f"a.service {file}")).write_text(loaded and sha256(loaded))
    if now is not None:
        file.write_text(now)
    texts = [line.text for line in host.stale_files(table, tmp_path)]
    assert texts == ([f"{file} {finding}"] if finding else [])


def test_many_rejected_connections_are_summarised():
    elements = [{"elem": {"val": {"concat": [0, "127.0.0.1", port]}}} for port in range(1, 8)]
    listing = json.dumps({"nftables": [{"metainfo": {}}, {"set": {"elem": elements}}]})
    (line,) = egress.summarise_rejections(listing, {"127.0.0.1:1": "an.option"})
    assert line.what == "firewall root"
    assert line.text.startswith("denied in 24 hours: 127.0.0.1:1 (an.option), 127.0.0.1:2, ")
    assert line.text.endswith("127.0.0.1:5 and 2 more")
    assert list(egress.summarise_rejections('{"nftables": [{"set": {}}]}', {})) == []
