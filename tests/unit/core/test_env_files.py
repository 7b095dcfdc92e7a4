"""One reader serves an agent's env files and the service's own."""

import pytest

from corral.core.errors import ConfigError
from corral.local.stack import unit_file
from corral.runner.environment import read_variables


@pytest.mark.parametrize(
    ("written", "value"),
    [
        (r'"{\"a\":1}"', '{"a":1}'),
        (r' "{\"a\":\"\\n\n$b\"}" # "note"', r'{"a":"\n\n$b"}'),
        ('"{\n\\"a\\":\nY=1}"', '{\n"a":\nY=1}'),
        (r'"C:\dir\"', "C:\\dir\\"),
        (r'"\\host\n"', r"\\host\n"),
        (r"a\"b c", r"a\"b c"),
    ],
)
def test_a_value_has_escapes_only_if_it_cannot_be_literal(tmp_path, written, value):
    (tmp_path / "env").write_text(f'export X={written}\nZ="last"')
    assert read_variables([tmp_path / "env"], (), {}) == {"X": value, "Z": "last"}


def test_the_services_file_can_be_an_env_file(tmp_path):
    variables = {"X": '{"a": "b\\"c"}', "Y": "two\nlines"}
    file = tmp_path / unit_file.VARIABLES_FILE
    file.write_text(unit_file.format_variables(variables))
    assert unit_file.read_variables(tmp_path) == read_variables([file], (), {}) == variables
    file.write_text(file.read_text() + 'Z="{"a":1}"')
    with pytest.raises(ConfigError, match="line 4 is not"):
        read_variables([file], (), {})
