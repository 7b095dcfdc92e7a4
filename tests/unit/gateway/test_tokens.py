"""A token names exactly one client."""

import pytest

from corral.core.errors import ConfigError
from corral.gateway import tokens


@pytest.mark.parametrize("token", ["", "two secret words", "anns-secret"])
def test_an_empty_invalid_or_shared_token_is_refused_without_quoting_it(tmp_path, token):
    files = {name: tmp_path / name for name in ("ann", "bob")}
    files["ann"].write_text("anns-secret")
    files["bob"].write_text(token)
    with pytest.raises(ConfigError, match=r"clients\.bob") as raised:
        tokens.read(files)
    assert "secret" not in str(raised.value)
