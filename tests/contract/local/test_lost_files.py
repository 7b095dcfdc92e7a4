"""A used deployment loses one file at a time. A start deletes no data, and tells the truth."""

import asyncio
import hashlib
import re
import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest

from corral.local.servers import wait
from corral.local.servers.matrix_client import Person, shown
from corral.local.servers.postgres import PostgresServer, choose_postgres
from corral.local.servers.supervisor import left_behind
from corral.local.stack.topology import passable_base
from corral.local.stack.trial_room import find_room
from tests import suites
from tests.contract.compat.releases import install_release
from tests.contract.local.kit import WAIT_S, Shell
from tests.harness.bridge.homeserver import ready_to_start
from tests.unit.local.starting.test_stores import follow_reset_steps

CONFIG = """
[bridge]
encryption = true
[webhooks.ci]
prompt = "Look."
[agents.scout]
command = ["tr", "a-z", "A-Z"]
[agents.mirror]
command = ["rev"]
"""
LOGIN = r"homeserver (\S+) +user (\S+) +password (\S+)"
UP = ("--dir", "d")
AOF = "agents/redis/appendonlydir"
LEDGER = "agents/state/scout/ledger.db"
DATA = ("pg/data", AOF, "agents/state", "agents/gateway/gateway.db*", "synapse/synapse.db*")
ESSENTIAL = (
    "pg",
    "pg/data",
    "pg/data/PG_VERSION",
    "facts.json",
    "synapse",
    "synapse/synapse.db",
    "synapse/signing.key",
    "agents/gateway/gateway.db",
    AOF,
    f"{AOF}/*.manifest",
    f"{AOF}/*.rdb",
    "encryption_key",
)
REPLACEABLE = (
    "stores.txt",
    "bridge.json",
    "access_token",
    "webhook_secret",
    "synapse/homeserver.json",
    "synapse/invited.json",
    "synapse/macaroon.secret",
    "agents/config/scout/sources.json",
    "agents/gateway/gateway.json",
    "agents/gateway/token",
)


def remove(path):
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()


def empty(path):
    if path.is_dir():
        for child in path.iterdir():
            remove(child)
    else:
        path.write_bytes(b"")


def overwrite(path):
    path.write_bytes(b"garbage" * 1_000)


each_loss = pytest.mark.parametrize("lose", suites.mark_variants([remove, empty], "lose"))


@contextmanager
def use_deployment(**variables):
    """Yield a shell whose stopped deployment `d` has answered requests, and its copy `whole`."""
    ready_to_start()
    shell = Shell(passable_base("corral-"))
    (shell.folder / "corral.toml").write_text(CONFIG)
    first = Shell(shell.folder, shell.env | variables)
    try:
        with first.up(*UP, "--config", "corral.toml"):
            assert first.say(*UP, "--agent", "scout", "before") == "BEFORE"
            first.run("backup", *UP, "backup")
        shell.reserve_ports()
        subprocess.run(["cp", "-a", "d", "whole"], cwd=shell.folder, check=True)
        yield shell
    finally:
        shutil.rmtree(shell.folder)


def reset(shell):
    shutil.rmtree(shell.folder / "d")
    subprocess.run(["cp", "-a", "whole", "d"], cwd=shell.folder, check=True)


@pytest.fixture(scope="module")
def used():
    with use_deployment() as shell:
        yield shell


@pytest.fixture
def shell(used):
    yield used
    reset(used)


def find(shell, pattern):
    (path,) = (shell.folder / "d").glob(pattern)
    return path


def hash_data(shell):
    stores = [path for pattern in DATA for path in (shell.folder / "d").glob(pattern)]
    paths = stores + [path for store in stores for path in store.rglob("*")]
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in paths if path.is_file()}


def check_refusal(shell, path):
    before = hash_data(shell)
    for _ in range(2):
        with shell.start("up", *UP) as process:
            first_line = process.stdout.readline()  # it prints there only once it runs
            process.terminate()
            error = process.stderr.read()
        assert not first_line
        assert process.returncode in (74, 78)
        assert str(path) in error
        assert "restore" in error
        assert "Traceback" not in error
        assert hash_data(shell) == before


async def read_room(shell):
    """Log in as the start has told the user to."""
    url, user, password = re.search(LOGIN, shell.printed).groups()
    async with Person(url, user) as person:
        await person.login(password)
        return [shown(event) for event in await person.history(await find_room(person))]


def check_working(shell):
    assert "up: ready" in shell.printed
    assert shell.say(*UP, "--agent", "scout", "after") == "AFTER"
    assert "BEFORE" in asyncio.run(read_room(shell))


@each_loss
@pytest.mark.parametrize("name", ESSENTIAL)
def test_a_lost_store_is_named_and_nothing_changes(shell, name, lose):
    path = find(shell, name)
    lose(path)
    check_refusal(shell, path)


@each_loss
@pytest.mark.parametrize("name", REPLACEABLE)
def test_a_lost_generated_file_is_replaced(shell, name, lose):
    lose(find(shell, name))
    with shell.up(*UP):
        check_working(shell)
    assert ("senders" in shell.printed) == (name == "webhook_secret")


@pytest.mark.variant
@pytest.mark.parametrize("lose", [remove, empty, overwrite])
def test_a_lost_ledger_stops_only_its_agent(shell, lose):
    ledger = find(shell, LEDGER)
    lose(ledger)
    for _ in range(2):
        with shell.up(*UP):
            assert "up: running, but scout cannot work" in shell.printed
            assert str(ledger) in shell.printed
            assert "restore --dir" in shell.printed
            assert shell.say(*UP, "--agent", "mirror", "stressed") == "desserts"
    shutil.copy(shell.folder / "whole" / LEDGER, ledger)
    with shell.up(*UP):
        check_working(shell)


@pytest.mark.suite("ci")
def test_the_last_intact_agent_runs_beside_two_damaged_ones(reachable):
    shell = Shell(reachable)
    tables = [f'[agents.{name}]\ncommand = ["rev"]\n' for name in ("scout", "smith", "mirror")]
    (reachable / "corral.toml").write_text("agents_only = true\n" + "".join(tables))
    with shell.up(*UP, "--config", "corral.toml"):
        pass
    overwrite(find(shell, "state/scout/ledger.db"))
    empty(find(shell, "state/smith/ledger.db"))
    with shell.up(*UP):
        assert "up: running, but scout and smith cannot work" in shell.printed
        assert "scout/ledger.db: is not a database" in shell.printed
        assert "adopt smith" in shell.printed
        assert shell.say(*UP, "--agent", "mirror", "stressed") == "desserts"


def test_the_printed_command_adopts_an_empty_ledger(shell):
    empty(find(shell, LEDGER))
    with shell.up(*UP):
        command = re.search("source (.*); cowboy (.*)", shell.printed)
        script = f'. {command[1]}; "$0" -P -m corral.cowboy.main {command[2]} --yes'
        subprocess.run(["sh", "-c", script, sys.executable], env=shell.env, check=True)
    with shell.up(*UP):
        check_working(shell)


def test_the_printed_steps_reset_the_gateway(shell):
    remove(find(shell, "agents/gateway/gateway.db"))
    follow_reset_steps(shell.run("up", *UP, status=74).stderr)
    with shell.up(*UP):
        check_working(shell)
        assert shell.run("doctor", *UP).stdout.endswith(" 0 failed\n")


def test_the_printed_command_restores_a_lost_cluster(shell):
    remove(find(shell, "pg/data/PG_VERSION"))
    error = shell.run("up", *UP, status=74).stderr
    command = re.search("`corral (restore .*) BACKUP`", error)[1]
    shell.run(*command.split(), "backup")
    with shell.up(*UP):
        check_working(shell)


@pytest.mark.parametrize("name", ["pg/data/base/16384/PG_VERSION", "pg/data/global/pg_control"])
def test_damage_that_only_postgres_finds_is_named(shell, name):
    remove(find(shell, name))
    with shell.start("up", *UP) as process:
        printed, error = process.communicate(timeout=WAIT_S)
    assert process.returncode in (69, 74)
    assert not printed
    assert name.rpartition("/")[2] in error
    assert "runbooks/storage.md" in error


def test_an_emptied_redis_log_is_reported(shell):
    empty(find(shell, f"{AOF}/*.incr.aof"))
    with shell.up(*UP):
        assert "Redis lost its data" in shell.printed
        check_working(shell)


@pytest.mark.parametrize("name", ["synapse/synapse.db", "pg/data", "facts.json"])
def test_a_store_that_the_user_unlists_starts_empty(shell, name):
    remove(find(shell, name))
    record = find(shell, "stores.txt")
    record.write_text(record.read_text().replace(f"{name}\n", ""))
    with shell.up(*UP):
        assert shell.say(*UP, "--agent", "scout", "after") == "AFTER"
        if name != "facts.json":  # it had the password
            assert "AFTER" in asyncio.run(read_room(shell))


@pytest.mark.timeout(600)
def test_the_stores_of_a_release_without_the_list_are_protected(tmp_path):
    install_release("0.7", tmp_path)
    with use_deployment(PYTHONPATH=str(tmp_path / "python")) as shell:
        for name in ESSENTIAL:
            path = find(shell, name)
            empty(path)
            check_refusal(shell, path)
            reset(shell)


@pytest.mark.variant(every=2)
@pytest.mark.parametrize(
    "moment",
    [
        "facts.json",
        "pg/data.new/PG_VERSION",
        f"{AOF}",
        LEDGER,
        "agents/gateway/gateway.db",
        "synapse/synapse.db",
        "access_token",
    ],
)
def test_a_first_start_that_is_killed_can_be_repeated(reachable, moment):
    ready_to_start()
    shell = Shell(reachable)
    (reachable / "corral.toml").write_text(CONFIG)
    options = (*UP, "--config", "corral.toml")
    with shell.start("up", *options) as process:
        wait.until((reachable / "d" / moment).exists, WAIT_S, moment)
        process.kill()
    wait.until(lambda: not left_behind(str(reachable / "d")), WAIT_S, "its processes to exit")
    with shell.up(*options):
        assert "up: ready" in shell.printed
        assert shell.say(*UP, "--agent", "scout", "after") == "AFTER"


def test_a_start_waits_for_the_initdb_that_a_killed_one_has_left(reachable):
    server = PostgresServer(reachable / "pg", choose_postgres())
    script = (
        "import pathlib, sys; from corral.local.servers import postgres;"
        "postgres.PostgresServer(pathlib.Path(sys.argv[1]), postgres.choose_postgres()).prepare()"
    )
    with subprocess.Popen([sys.executable, "-c", script, server.directory]) as first:
        wait.until((reachable / "pg/data.new/PG_VERSION").exists, WAIT_S, "initdb")
        first.kill()
    server.start()
    server.stop()
    assert not (reachable / "pg/data.new").exists()
