"""The operator's procedure works as documented and prints the documented output."""

from pathlib import Path

from tests.contract import procedure


async def test_documented_commands_print_the_documented_output(tmp_path: Path) -> None:
    """To write the outputs anew: `python -m tests.contract.procedure`."""
    page = procedure.PAGE.read_text()
    shown = procedure.blocks(page)
    assert len(shown) >= 9, "the page has lost its commands"
    done = await procedure.perform(page, tmp_path)
    found = procedure.normal([text for one in done for text in (one.command, one.output.rstrip())])
    wanted = procedure.normal(
        [text for one in shown for text in (one.command, one.output.rstrip())]
    )
    assert found == wanted
