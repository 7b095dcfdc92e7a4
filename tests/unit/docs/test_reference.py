"""The reference pages match the code."""

import contextlib
import pkgutil
import re
import tomllib
from pathlib import Path

import click

import corral.cowboy
from corral.bridge import service
from corral.bridge.appservice import server
from corral.bridge.diagnosis import checks
from corral.bridge.doctor import unattended
from corral.bridge.scheduler import doctor as schedules
from corral.bridge.webhooks import doctor as hooks
from corral.core.errors import CorralError
from corral.cowboy.daemon import metrics
from corral.cowboy.domain import State
from corral.main import cli as corral_cli
from corral.tamq.protocol.schema import ANSWERS, REQUESTS
from tests.lint.repository import ROOT
from tests.unit.docs import commands, reference, tuning

BRIDGE_PAGE = reference.PAGES / "bridge.md"
DESIGN_PAGE = ROOT / "python" / "corral" / "README.md"
SCRIPTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]


def test_pages_are_up_to_date():
    """To update them: `python -m tests.unit.docs.reference`."""
    pages = reference.render_pages()
    assert [page.name for page, text in pages.items() if page.read_text() != text] == []
    parts = [match[2] for text in pages.values() for match in reference.PART.finditer(text)]
    assert sorted(parts) == sorted(reference.PARTS)


def test_tuning_settings_are_listed_apart():
    needed, _, tunable = reference.PARTS["bridge-settings"]().partition(reference.TUNING)
    for name in ("DATABASE", "LISTEN_PORT", "ENCRYPTION", "ALLOWED_SENDERS"):
        assert (f"| `BRIDGE_{name}` |" in needed, f"| `BRIDGE_{name}` |" in tunable) == (1, 0)
    for name in ("LEASE_S", "POLL_ATTEMPTS_MAX", "TXN_CONFLICT"):
        assert (f"| `BRIDGE_{name}` |" in needed, f"| `BRIDGE_{name}` |" in tunable) == (0, 1)


def test_every_exception_to_the_tuning_rule_names_a_setting():
    text = "".join(render() for render in reference.PARTS.values()).lower()
    names = set(re.findall(r"^\| `(?:(?:bridge|cowboy|gateway|tamq)_)?(\w+)` ", text, re.MULTILINE))
    assert (tuning.NEEDED_NUMBERS | tuning.OTHER_TUNING) - names == set()


def make_context(command, parent=None, name=None):
    """A command keeps the help option of its first context, so that needs its settings."""
    return click.Context(command, parent, name, **command.context_settings)


def cut_summaries(context):
    """The lines that end in "..." in the help of a command group, and of the groups in it."""
    if not isinstance(context.command, click.Group):
        return
    listing = context.get_help().partition("\nCommands:\n")[2]
    yield from (line for line in listing.splitlines() if line.endswith("..."))
    for name, command in context.command.commands.items():
        yield from cut_summaries(make_context(command, context, name))


def test_help_cuts_no_summary_in_a_terminal_of_80_columns(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    entries = [pkgutil.resolve_name(entry) for entry in SCRIPTS.values()]
    groups = [entry for entry in entries if isinstance(entry, click.Group)]
    assert len(groups) >= 5
    assert [line for group in groups for line in cut_summaries(make_context(group))] == []


def test_the_page_of_corral_names_every_option_in_its_help(capsys):
    page = (reference.PAGES / "corral-cli.md").read_text()
    actions = [f"service {action}" for action in ("install", "restart", "status", "uninstall")]
    for command in [*corral_cli.commands, *actions]:
        with contextlib.suppress(SystemExit):
            corral_cli.main([*command.split(), "--help"], standalone_mode=False)
    options = set(re.findall(r"(?m)^  (?:-\w[^,]*, )?(--[a-z][a-z0-9-]+)", capsys.readouterr().out))
    assert "--permissions" in options
    assert options - set(re.findall(r"--[a-z0-9-]+", page)) == set()


def is_sentence(text):
    """A link or a default alone explains nothing."""
    words = re.sub(r"(?i)\bdefault:.*|(\bsets )?\[`\w+`\]\(.*?\)", "", text)
    return len(re.findall(r"[A-Za-z][\w'-]*", words)) >= 2


def test_every_flag_has_its_own_sentence():
    pages = [commands.render_corral(), *map(commands.render_commands, commands.PROGRAMS)]
    for page in pages:
        assert "Options: `" not in page
        rows = re.findall(r"(?m)^ *- (`-.*?`)(?:: (.*))?$", page)
        assert rows
        assert [flags for flags, text in rows if not is_sentence(text)] == []


def test_every_error_code_has_its_own_sentence():
    codes = {
        "errors": reference.error_classes(),
        "tamq-errors": reference.CODES,
        "gateway-errors": [kind.code for kind in reference.list_gateway_errors()],
        "bridge-notices": [reason.value for reason in reference.NOTICES],
    }
    for part, expected in codes.items():
        rows = re.findall(
            r"(?m)^[|-] `(\w+)`(?:: | \|.*\| )(.+\.)(?: \|)?$", reference.PARTS[part]()
        )
        assert sorted(code for code, _ in rows) == sorted(expected), part
        assert len({text for _, text in rows}) == len(rows), part


def test_the_common_options_are_listed_under_up():
    page = (reference.PAGES / "corral-cli.md").read_text()
    section = page.partition("### `corral up`")[2].partition("###")[0]
    assert {"--bridge", "--preset", "--isolate", "--add"} <= set(
        re.findall(r"(?m)^- `(--[a-z-]+)", section)
    )


def test_every_command_has_an_example():
    for program, cli in commands.PROGRAMS.items():
        for words, command in commands.leaves((program,), cli):
            example = rf"  ([A-Z_]+=\S+ )?{' '.join(words)}"  # perhaps after a variable
            assert re.search(example, command.help.partition("\b\n")[2]), words


def test_every_error_has_a_documented_exit_code_and_a_meaning() -> None:
    for code, kind in reference.error_classes().items():
        assert reference.exit_code(kind) in {1, 64, 69, 70, 74, 78}, code
        assert kind.__doc__, code
        assert code == code.lower().replace("-", "_")


def test_errors_of_one_code_share_their_exit_code() -> None:
    level: list[type[CorralError]] = [CorralError]
    by_code = reference.error_classes()
    while level:
        for kind in level:
            if kind.__module__.startswith(("corral.core.", "corral.cowboy.")):
                assert kind.exit_code == by_code[kind.code].exit_code, kind
        level = [inner for kind in level for inner in kind.__subclasses__()]


def test_every_count_has_its_meaning() -> None:
    """The kinds that the code counts are those of the reference."""
    package = Path(corral.cowboy.__path__[0])
    calls = r"\.(?:increment|note_anomaly)\(\s*\"(\w+)\""
    used = {kind for file in package.rglob("*.py") for kind in re.findall(calls, file.read_text())}
    assert used <= set(metrics.KINDS)
    assert set(metrics.KINDS) - used == {State.DONE, State.DEAD, State.CANCELLED}


def test_every_operation_is_documented_and_has_both_schemas() -> None:
    page = (reference.PAGES / "tamq-protocol.md").read_text() + DESIGN_PAGE.read_text()
    assert set(REQUESTS) == set(ANSWERS)
    for op in REQUESTS:
        assert f"| `{op}` |" in page


def test_every_exit_status_of_an_error_is_documented() -> None:
    from corral.tamq.errors import CODES

    page = (reference.PAGES / "errors.md").read_text()
    for kind in CODES.values():
        assert f"\n| {kind.exit_code} |" in page


def test_every_fault_that_doctor_finds_is_documented() -> None:
    source = "".join(
        Path(one.__file__).read_text() for one in (checks, schedules, unattended, hooks)
    )
    codes = set(re.findall(r'(?:fault|warning)\(\s*"?[a-z]+"?, "([a-z_]+)"', source))
    codes |= {code for code, _, _ in checks.PING_FAULTS.values()}
    codes |= {f"ghost_{code}" for code in checks._ROOMS} | {"database_unreachable", "schema_wrong"}
    assert len(codes) > 15
    page = (reference.PAGES / "faults.md").read_text()
    assert [code for code in sorted(codes) if f"`{code}`" not in page] == []


def test_every_reason_of_readiness_and_every_answer_is_documented() -> None:
    page = BRIDGE_PAGE.read_text() + DESIGN_PAGE.read_text()
    ready = Path(service.__file__).read_text().partition("async def ready")[2]
    reasons = set(re.findall(r'return "([a-z_]+)"', ready)) | {"probe_timeout"}
    answers = set(re.findall(r'"(M_[A-Z_]+)"', Path(server.__file__).read_text())) | {
        server.CONFLICT
    }
    assert len(reasons) >= 5
    assert [name for name in sorted(reasons | answers) if f"`{name}`" not in page] == []
