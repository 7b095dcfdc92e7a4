"""Which parts `--agents-only` runs, and what it remembers and refuses."""

import pytest

from corral.core.errors import ConfigError, UsageError
from corral.local.starting.reporting import report_checks
from tests.unit.local.config.test_saved_flags import FILE, home, start  # noqa: F401  a fixture


def test_a_gateway_table_alone_still_starts_the_bridge():
    FILE.write_text("[gateway]\ntasks_max = 5\n")
    assert start("").description.bridge is not None
    FILE.write_text("agents_only = true\n[gateway]\ntasks_max = 5\n")
    described = start("").description
    assert described.agents_only
    assert described.bridge is None
    assert described.gateway == {"tasks_max": 5}


def test_it_listens_again_only_if_that_was_saved():
    start("--agents-only --listen 127.0.0.1:1 --no-tls -- rev")
    described = start("").description
    assert described.agents_only
    assert described.gateway == {}
    start("--listen 127.0.0.1:1 --save")
    assert start("").description.gateway == {"listen": "127.0.0.1:1"}


def test_saving_adds_the_key_above_existing_tables():
    FILE.write_text("[agents.a]\ncommand = ['rev']\n")
    start("--agents-only --save")
    assert start("").description.agents_only


@pytest.mark.parametrize(
    "text", ["[bridge]", "[schedules.a]", "[agents.a]\ncommand = ['rev']\nallowed_senders = []"]
)
def test_settings_that_only_a_bridge_applies_are_refused(text):
    FILE.write_text(f"agents_only = true\n{text}\n")
    with pytest.raises(ConfigError, match="on the bridge's machine"):
        start("")


def test_conflicting_flags_and_folders_are_refused(capsys):
    with pytest.raises(UsageError, match="need --agents-only"):
        start("--listen 127.0.0.1:1")
    with pytest.raises(ConfigError, match=r"gateway\.listen: without TLS"):
        start("--agents-only --listen 0.0.0.0:1 --no-tls")
    with pytest.raises(SystemExit):
        start("--agents-only --bridge")
    assert "takes no Matrix option" in capsys.readouterr().err
    FILE.with_name("bridge.json").write_text("{}")
    with pytest.raises(ConfigError, match="holds a deployment with a bridge"):
        start("--agents-only")


def test_an_unusable_certificate_is_found_before_a_restart():
    FILE.write_text("agents_only = true\n[gateway]\ntls_cert_file = 'gone.pem'\n")
    with pytest.raises(ConfigError, match=r"state/gone\.pem"):
        report_checks(start(""))


def test_a_url_that_was_pasted_in_part_is_found_before_a_restart():
    FILE.write_text("[agents.a]\nurl = 'https://127.0.0.1:1/a2a/a/#sha256=9f2c'\n")
    with pytest.raises(ConfigError, match=r"agents\.a\.url: .* 64 hexadecimal"):
        start("")
