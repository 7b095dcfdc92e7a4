"""Try each library whose upper bound the Nix package removes, through the code that uses it.

The package's build runs this, so it needs no server and no network. chardet and genai-prices keep
their bounds, and are here because child processes must find them.
"""

# ruff: noqa: S101, T201 - this is a test, whose output is the build's log

import asyncio
import io
import os
import subprocess
import sys
import tempfile
from pathlib import Path


def check_asyncpg() -> None:
    from corral.bridge.errors import LedgerError
    from corral.bridge.ledger.database import Ledger, Target

    async def connect(folder: str) -> None:
        async with Ledger(Target(f"postgresql://corral@/corral?host={folder}"), 1) as ledger:
            await ledger.fetchval("SELECT 1")

    with tempfile.TemporaryDirectory() as folder:
        try:
            asyncio.run(connect(folder))
        except LedgerError:
            return
    raise AssertionError("asyncpg connected to no server")


def check_chardet() -> None:
    import corral

    code = (
        "import sys; sys.path.insert(0, sys.argv[1])\n"
        "from corral.chat_agent.charsets import decode_text\n"
        "assert decode_text(sys.stdin.buffer.read()).guess == 'Windows-1251'"
    )
    import_root = Path(corral.__file__).parents[1]
    data = "Добрый день, встреча переносится на четверг.".encode("cp1251")
    subprocess.run([sys.executable, "-ISc", code, import_root], input=data, check=True)


def check_click() -> None:
    from click.testing import CliRunner

    from corral.main import cli

    assert "--watch" in CliRunner().invoke(cli, ["status", "--help"]).output
    assert CliRunner().invoke(cli, ["status", "--unknown"]).exit_code == os.EX_USAGE


def check_cryptography() -> None:
    from corral.bridge.encryption import attachments
    from corral.gateway import certificates
    from corral.gateway.addresses import parse_address

    with tempfile.NamedTemporaryFile() as file:
        path = Path(file.name)
        path.write_bytes(certificates.build_self_signed(parse_address("127.0.0.1:8443")))
        certificates.load_context(path, None)
    ciphertext, description = attachments.encrypt(b"an attachment")
    assert ciphertext != b"an attachment"
    assert attachments.decrypt(ciphertext, description) == b"an attachment"


def check_genai_prices() -> None:
    from corral.runner.network.counting.usage import Usage
    from corral.runner.spending.prices import PriceList
    from corral.runner.spending.rates import Basis

    usage = Usage("claude-opus-5-5", input_tokens=1000)
    assert asyncio.run(PriceList({}).price(usage)).basis is Basis.KNOWN


def check_hiredis() -> None:
    import hiredis

    reader = hiredis.Reader()
    reader.feed(hiredis.pack_command((b"ECHO", b"text")))
    assert reader.gets() == [b"ECHO", b"text"]


def check_jsonschema() -> None:
    from corral.core.errors import UsageError
    from corral.tamq.agents.mcp_server import check_arguments

    check_arguments("ack", {"message_id": "1"})
    try:
        check_arguments("ack", {"message_id": 1})
    except UsageError:
        return
    raise AssertionError("jsonschema took a number for a string")


def check_markdown_it_py() -> None:
    from corral.bridge.matrix.markdown import to_html

    html = to_html("**bold** and `code`\n\n| a |\n| - |\n| b |") or ""
    for part in ("<strong>bold</strong>", "<code>code</code>", "<td>b</td>"):
        assert part in html, html


def check_msgspec() -> None:
    from corral.core import codec
    from corral.runner.protocol.messages import Progress

    progress = Progress("turn", 1, b"\xff", b"", phase="\udcff")
    assert codec.convert(codec.parse(codec.encode(progress)), Progress) == progress
    assert codec.convert_or_none({"turn": 1}, Progress) is None


def check_prometheus_client() -> None:
    from corral.core.metrics import Metrics

    metrics = Metrics("check")
    metrics.counter("runs", "Runs.").inc()
    assert "check_runs_total 1" in metrics.render()


def check_pydantic_settings() -> None:
    from corral.core.settings import load
    from corral.cowboy.settings import CowboySettings

    os.environ["COWBOY_CONFIG_DIR"] = "/configured"
    assert load(CowboySettings).config_dir == Path("/configured")


def check_rich() -> None:
    from corral.demo.report import terminal

    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    stream = Terminal()
    terminal.print_table([("lost", "0")], [], stream=stream)
    assert "lost" in stream.getvalue()


def check_tomlkit() -> None:
    from corral.local.config.toml_text import update_text

    assert update_text("# kept\nsize = 1\n", {"size": 2}, ()) == "# kept\nsize = 2\n"


def check_wcwidth() -> None:
    from corral.tamq.terminal.text import squeeze

    assert squeeze("\u4e16\u200b\u754c") == "\u4e16\u754c"


if __name__ == "__main__":
    for name, check in list(globals().items()):
        if name.startswith("check_"):
            print(name, flush=True)
            check()
