"""Make a real database refuse each transaction that writes to one table.

Every statement succeeds, and only the COMMIT fails. Other transactions commit, so an
acknowledgement that is stored apart from its data gets through, and the test sees it.
Both context managers yield a function that waits for the first such transaction.
"""

from contextlib import asynccontextmanager

from corral.local.servers.wait import until_async, until_true
from tests.harness import postgres

WAIT_S = 20.0
VERBS = ("INSERT", "UPDATE", "DELETE")
ORPHANS = """
CREATE TEMP TABLE IF NOT EXISTS orphans (
    id INTEGER PRIMARY KEY, parent REFERENCES orphans DEFERRABLE INITIALLY DEFERRED
)"""
SQLITE_TRIGGER = """
CREATE TEMP TRIGGER refuse_{verb} AFTER {verb} ON {table} WHEN is_armed() BEGIN
    SELECT count_write();
    INSERT INTO orphans (parent) VALUES (-1);
END"""
POSTGRES_TRIGGER = """
CREATE SCHEMA failing;
CREATE SEQUENCE failing.commits;
CREATE FUNCTION failing.refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM nextval('failing.commits');
    RAISE disk_full;
END $$;
CREATE CONSTRAINT TRIGGER refuse AFTER INSERT OR UPDATE OR DELETE ON {table}
    INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION failing.refuse()"""


@asynccontextmanager
async def fail_sqlite_commits(writer, table):
    writes = []
    is_armed = False

    def add_triggers(connection):
        connection.create_function("count_write", 0, lambda: writes.append(table))
        connection.create_function("is_armed", 0, lambda: is_armed)
        connection.execute(ORPHANS)
        for verb in VERBS:
            connection.execute(SQLITE_TRIGGER.format(verb=verb, table=table))

    def drop_triggers(connection):
        for verb in VERBS:
            connection.execute(f"DROP TRIGGER refuse_{verb}")
        connection.execute("DELETE FROM orphans")  # of requests in the same group commit

    await writer.submit(add_triggers)
    is_armed = True  # only now, or a write in the same group commit would undo the triggers
    try:
        yield lambda: until_true(lambda: writes, WAIT_S, f"a write to {table}")
    finally:
        await writer.submit(drop_triggers)


@asynccontextmanager
async def fail_postgres_commits(target, table):
    async with postgres.connection(target) as connection:

        async def has_failed():
            return await connection.fetchval("SELECT is_called FROM failing.commits")

        await connection.execute(POSTGRES_TRIGGER.format(table=table))
        try:
            yield lambda: until_async(has_failed, WAIT_S, f"a write to {table}")
        finally:
            await connection.execute("DROP SCHEMA failing CASCADE")
