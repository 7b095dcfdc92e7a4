"""A start creates a store only where none was set up, and deletes only what holds nothing."""

import json
import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from corral.core.errors import StorageError
from corral.core.redis.append_only import check_files
from corral.core.sqlite.loss import check_not_lost, mark_created
from corral.local import up
from corral.local.config.last_start import find_synapse_database
from corral.local.servers import config_files
from corral.local.servers.postgres import PostgresServer, check_cluster, choose_postgres
from corral.local.stack import daemon_faults
from corral.local.stack.bridge import BridgeStack, Options
from corral.local.stack.topology import passable_base
from corral.local.starting import stores
from tests.harness.agents.lab import write

AOF = "agents/redis/appendonlydir"
USED = {
    "facts.json": "{}",
    "pg/data/PG_VERSION": "17\n",
    "pg/data/base/16384/1259": "rows",
    "synapse/signing.key": "ed25519",
    "synapse/synapse.db": "SQLite format 3\0",
    "synapse/invited.json": '{"sqlite": ["@scout:corral.test"]}',
    "agents/state/scout/ledger.db": "turns",
    f"{AOF}/appendonly.aof.manifest": "file appendonly.aof.1.incr.aof seq 1 type i\n",
    f"{AOF}/appendonly.aof.1.incr.aof": "entries",
}


@pytest.fixture
def folder(monkeypatch):
    """A stopped deployment of a release that lists no stores."""
    folder = passable_base("corral-")
    monkeypatch.setenv("XDG_STATE_HOME", str(folder / ".state"))
    for name, text in USED.items():
        write(folder / name, text)
    yield folder
    shutil.rmtree(folder)


def test_a_cluster_without_its_version_is_kept(folder):
    (folder / "pg/data/PG_VERSION").unlink()
    with pytest.raises(StorageError, match="PG_VERSION is missing"):
        PostgresServer(folder / "pg", choose_postgres()).prepare()
    assert (folder / "pg/data/base/16384/1259").read_text() == "rows"


def test_only_an_unfinished_cluster_may_be_replaced(tmp_path):
    data = tmp_path / "data"
    (data / "base/1").mkdir(parents=True)
    write(tmp_path / "data.new/PG_VERSION", "17\n")
    assert not check_cluster(data)
    write(tmp_path / "data.new/postmaster.opts", "postgres")
    with pytest.raises(StorageError, match=r"data\.new has data"):
        check_cluster(data)


def test_redis_may_lack_its_manifest_only_before_it_has_data(tmp_path):
    write(tmp_path / "appendonly.aof.1.base.rdb", "REDIS")
    write(tmp_path / "appendonly.aof.1.incr.aof", "")
    check_files(tmp_path)
    write(tmp_path / "appendonly.aof.1.incr.aof", "entries")
    with pytest.raises(StorageError, match="manifest is missing"):
        check_files(tmp_path)


@pytest.mark.parametrize("is_listed", [False, True])
def test_a_start_names_an_emptied_store_and_the_restore(folder, capsys, is_listed):
    stores.check_stores(folder)
    if is_listed:
        stores.record_stores(folder)
        (folder / "synapse/invited.json").unlink()
    (folder / "synapse/synapse.db").write_bytes(b"")
    assert up.main(["--bridge", "--dir", str(folder)]) == 74
    error = capsys.readouterr().err
    assert f"{folder}/synapse/synapse.db is empty" in error
    assert f"restore --dir {folder} --replace" in error

    record = folder / "stores.txt"
    record.write_text(record.read_text().replace("synapse/synapse.db\n", ""))
    stores.check_stores(folder)


def follow_reset_steps(error):
    line, record = re.search(r"delete the line (\S+) from (\S+)", error).groups()
    Path(record).write_text(Path(record).read_text().replace(f"{line}\n", ""))
    for path in re.findall(r"remove ([^\s)]+)", error):
        Path(path).unlink()


@pytest.mark.parametrize("side", ["", "agents"])
def test_the_error_has_every_step_of_a_gateways_reset(tmp_path, side):
    database = tmp_path / side / "gateway/gateway.db"
    write(database, "tasks")
    write(database.with_name("gateway.db-wal"), "commits")
    mark_created(database)
    stores.record_stores(tmp_path)
    database.unlink()
    with pytest.raises(StorageError) as refusal:
        stores.check_stores(tmp_path)
    follow_reset_steps(refusal.value.hint)
    stores.check_stores(tmp_path)
    check_not_lost(database)


def test_an_unfinished_first_start_is_no_damage(tmp_path):
    for name in ("synapse/synapse.db", "agents/gateway/gateway.db", "agents/pids/gateway"):
        write(tmp_path / name, "")
    stores.check_stores(tmp_path)
    assert stores.list_databases(tmp_path) == []


@pytest.mark.parametrize(("text", "problem"), [("", "is empty"), ("{}", "lacks as_token")])
def test_damaged_facts_are_named(tmp_path, text, problem):
    write(tmp_path / "facts.json", text)
    with pytest.raises(StorageError, match=f"facts.json {problem}"):
        BridgeStack(Options(tmp_path))


def test_synapse_keeps_its_database_when_its_settings_are_emptied(folder):
    path = folder / "synapse/homeserver.json"
    config = {"database": {"name": "psycopg2"}}
    config_files.write(path, config)
    path.write_bytes(b"")
    assert find_synapse_database(folder) == "postgres"
    config_files.write(path, config)
    assert json.loads(path.read_text()) == config


def test_a_lost_configuration_is_only_a_warning(folder, capsys):
    write(folder / "corral.toml", "demo = true")
    stores.record_stores(folder)
    write(folder / "corral.toml", "")
    stores.check_stores(folder)
    assert "corral.toml is empty; the agents" in capsys.readouterr().err


@pytest.mark.parametrize("state", ["running", "blocked"])
async def test_a_blocked_agent_is_named_with_its_ledger(tmp_path, monkeypatch, state):
    monkeypatch.setattr(daemon_faults, "ask", lambda *_: {"sources": [{"state": state}]})
    socket = tmp_path / "run/scout/control.sock"
    problem = await daemon_faults.explain_blocked("scout", socket, tmp_path)
    assert (f"{tmp_path}/state/scout/ledger.db was lost" in problem) == (state == "blocked")


@pytest.mark.parametrize("has_account", [False, True])
def test_only_a_homeserver_without_accounts_is_set_up_again(tmp_path, has_account):
    database = tmp_path / "synapse/synapse.db"
    database.parent.mkdir()
    with closing(sqlite3.connect(database, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE users (name)")
        if has_account:
            connection.execute("INSERT INTO users VALUES ('@you:corral.test')")
    stores.remove_unfinished_homeserver(tmp_path)
    assert database.exists() == has_account
