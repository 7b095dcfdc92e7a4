"""Configuration and secret files give the same result however an editor saved them."""

from pathlib import Path

import pytest
from pydantic import SecretStr
from pydantic_settings import SettingsConfigDict

from corral.bridge.a2a.target import read_token
from corral.core import files
from corral.core.errors import ConfigError
from corral.core.settings import FileMode, ServiceSettings, load
from corral.gateway import tokens
from corral.tamq.registry import Registry
from corral.tamq.terminal import profiles

SAVED = {
    "clean": lambda text: text.encode(),
    "no-final-newline": lambda text: text.rstrip().encode(),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "bom": lambda text: text.encode("utf-8-sig"),
    "utf-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "utf-16-be": lambda text: f"\ufeff{text}".encode("utf-16-be"),
    "utf-32": lambda text: text.encode("utf-32"),
    "blank-lines": lambda text: f"\n{text}\n\n".encode(),
    "trailing-space": lambda text: text.replace("\n", " \t\n").encode(),
}


class Sample(ServiceSettings):
    model_config = SettingsConfigDict(env_prefix="SAMPLE_")

    token: SecretStr | None = None
    mode: FileMode = 0o600
    folder: Path | None = None


@pytest.fixture(params=SAVED)
def save(request, tmp_path):
    def write(name, text):
        path = tmp_path / name
        path.write_bytes(SAVED[request.param](text))
        return path

    return write


def test_every_service_reads_the_same_secret(save, monkeypatch):
    path = save("token", "made-up-0123\n")
    monkeypatch.setenv("SAMPLE_TOKEN_FILE", str(path))
    assert load(Sample).token.get_secret_value() == "made-up-0123"
    assert tokens.read_token("bridge", path) == "made-up-0123"
    assert read_token(path) == b"made-up-0123"


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"hush\nhush\n", "more than one line"),
        (b" \r\n", "is empty"),
        ("".encode("utf-16"), "is empty"),
        ("hush\u00a0\n".encode(), "invisible character"),
        ("hush".encode("utf-16-le"), "UTF-16"),
        (b"hush\xe9", "not UTF-8 at byte 4"),
    ],
)
def test_an_ambiguous_secret_is_refused_without_quoting_it(tmp_path, content, cause):
    (tmp_path / "token").write_bytes(content)
    with pytest.raises(ConfigError, match=cause) as caught:
        files.read_secret(tmp_path / "token")
    assert "hush" not in caught.value.problem


def test_configuration_files(save):
    for name in ("x.toml", "x.TOML", "x.toml.txt", "config"):
        assert files.read_config(save(name, 'a = "é"\n[b]\nc = 1\n')) == {"a": "é", "b": {"c": 1}}
    for name in ("x.json", "x.JSON", "config"):
        assert files.read_config(save(name, '{\n"a": "é"\n}\n')) == {"a": "é"}


def test_typographic_quotes_are_named(save):
    with pytest.raises(ConfigError, match="typographic quotes"):
        files.read_config(save("x.toml", "a = \u201cb\u201d\n"))


def test_comments_and_trailing_commas_in_json_are_named(save):
    for text, cause in (("// a\n{}", "a comment"), ('{"a": 1,\n}', "a trailing comma")):
        with pytest.raises(ConfigError, match=cause):
            files.read_config(save("x.json", text))


def test_a_quoted_delay_in_a_profile_is_a_number(save):
    text = '[mine]\nlayout = "line"\nprompt = ""\nsubmit_delay_ms = "{}"\n'
    assert profiles.load(save("p.toml", text.format(250)))["mine"].submit_delay_ms == 250
    with pytest.raises(ConfigError, match=r"mine\.submit_delay_ms: must be 0 to 2000"):
        profiles.load(save("p.toml", text.format("soon")))


def test_a_repository_list_edited_by_hand(save):
    registry = Registry(save("repos.csv", '/src/shop, shop,,\n"/src/a, b", "blog"\n'))
    registry.refresh()
    assert registry.names() == ["blog", "shop"]


@pytest.mark.parametrize(
    ("text", "mode"),
    [("0660", 0o660), ("0o660", 0o660), ("660", 0o660), ("0440", 0o440), ("432", 0o660)],
)
def test_file_modes(monkeypatch, text, mode):
    monkeypatch.setenv("SAMPLE_MODE", text)
    assert load(Sample).mode == mode


@pytest.mark.parametrize("text", ["0680", "999", "rw-rw----", "-1", "01777"])
def test_an_invalid_file_mode_shows_the_right_form(monkeypatch, text):
    monkeypatch.setenv("SAMPLE_MODE", text)
    with pytest.raises(ConfigError, match="0660"):
        load(Sample)


def test_a_blank_optional_path_is_not_the_working_directory(monkeypatch):
    monkeypatch.setenv("SAMPLE_FOLDER", "")
    assert load(Sample).folder is None
    monkeypatch.setenv("SAMPLE_FOLDER", ".")
    assert load(Sample).folder == Path()


def test_an_environment_file_is_read_as_a_shell_reads_it(save):
    text = "# it's a comment\nexport A=ab#cd\nB='#x y' # don't\n#C=1\nexport D=1 # E=2\nF='open\n"
    found = files.parse_env(files.read_text(save("x.env", text)))
    assert found == {"A": "ab#cd", "B": "#x y", "D": "1"}
