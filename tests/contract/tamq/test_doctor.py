"""`tamq doctor`, `corral status` and the metrics report whatever stops a wake."""

import asyncio

import pytest

from corral.local.servers.wait import until
from corral.overview import lines
from corral.tamq.cli import doctor
from corral.tamq.cli.connect import Target
from corral.tamq.daemon import metrics
from corral.tamq.domain import OVERDUE_S
from corral.tamq.terminal.base import Readiness, Ready
from tests.contract.tamq.kit import attach


def checks(socket):
    return {one["check"]: one for one in doctor.run(Target(socket, None))}


@pytest.mark.parametrize("removed", ["queue.db-wal", "queue.db"])
def test_the_doctor_fails_when_sends_cannot_be_stored(process, tmux, removed):
    process.start()
    attach(process, tmux)
    assert process.run("doctor").returncode == 0
    (process.folder / "state" / removed).unlink()
    done = process.run("doctor")
    assert done.returncode == 1
    assert b"FAIL send: nothing was stored" in done.stdout


@pytest.mark.suite("quick")
async def test_the_probe_writes_to_disk_and_leaves_nothing(service):
    before = service.queue.writer.wal_bytes()
    await service.ask("probe")
    assert service.queue.writer.wal_bytes() > before
    assert (await service.ask("history"))["messages"] == []
    await service.register()
    assert (await service.send())["message_id"].startswith("1-")


@pytest.mark.suite("quick")
async def test_the_probe_is_refused_like_a_send(services):
    service = await services.start(open_max=1)
    await service.register()
    service.repos.write_text("/src/lib,lib,,\n")
    assert await service.refusal("probe") == await service.refusal("send") == "unknown_repo"
    service.repos.write_text("/src/shop,shop,,\n")
    await service.send()
    assert await service.refusal("probe") == "busy"
    assert await service.refusal("send", idempotency_key="k2") == "busy"


@pytest.mark.suite("quick")
async def test_a_long_deferral_shows_in_status_doctor_and_metrics(service):
    endpoint = (await service.register())["endpoint_id"]
    service.queue.terminals["a"].looks = Readiness(Ready.BUSY, "working")
    await service.send()

    async def after(seconds):
        await service.queue.advance(seconds)
        status = next(lines.format_status("tamq", await service.ask("endpoints")))
        return status, (await asyncio.to_thread(checks, service.path))["sessions"]

    status, check = await after(OVERDUE_S - 1)
    assert (status.level, check["ok"]) == ("ok", True)
    status, check = await after(1)
    assert (status.level, check["ok"]) == ("warn", False)
    assert status.hint == f"tamq screen {endpoint}"
    assert "(working)" in check["text"]
    series = f'tamq_deferred_seconds{{endpoint_id="{endpoint}",repos="shop",user="alice"}} 120.0'
    assert series in (await metrics.snapshot(service.queue.deliverer, "alice")).render()


def test_the_daemon_writes_its_metrics_file(process, tmp_path):
    process.start(TAMQ_METRICS_DIR=str(tmp_path))
    [file] = until(lambda: list(tmp_path.glob("tamq-*.prom")), 60, "the metrics file")
    assert "tamq_open_messages{" in file.read_text()


def test_screen_marks_the_row_that_blocks_a_wake(process, tmux):
    process.start()
    assert process.run("screen").returncode == 66
    attach(process, tmux)
    tmux.run("select-pane", "-T", "a | b")
    tmux.type("half a line")
    tmux.see("half a line")
    shown = process.run("screen", "--repo", "shop").stdout.decode().splitlines()
    assert shown[0] == "  0 > half a line"
    assert {"title:   a | b", "state:   draft (draft)"} <= set(shown)
