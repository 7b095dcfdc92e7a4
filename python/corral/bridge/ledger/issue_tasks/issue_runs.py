"""What an issue task may wait for, and how many tasks and follow-up turns an agent runs at once."""

from dataclasses import dataclass
from typing import Final

from corral.bridge.connection import Connection
from corral.core.sqlfiles import load_sql
from corral.core.wire.issues import Obstacle

SQL: Final = load_sql("corral.bridge", "sql/issue_runs.sql")
BUDGET: Final = "budget"  # the one obstacle that the bridge finds itself
# A start that did no work, or that an older bridge has dropped. Every release repeats it.
ROLLED_BACK: Final = "rolled_back"
# The task waits again. Only an older bridge ends a job with the last two.
PASSING_OBSTACLES: Final = (BUDGET, ROLLED_BACK, Obstacle.NO_CLONE, Obstacle.NO_FORGE)
OBSTACLE_PREFIX: Final = "issue_"  # in the `error_code` of a job that has met one


@dataclass(frozen=True, slots=True)
class Load:
    """An agent's conversations that need a process."""

    working: int  # tasks and follow-up turns
    asking: int  # those that wait for an answer instead
    others: int  # people's messages, schedules and webhooks

    def has_room(self, processes: int, *, one_at_a_time: bool = False) -> bool:
        """Whether one more may start, and leave a process to people if there are several."""
        if one_at_a_time and self.working:
            return False
        running = self.working + max(0, self.asking - processes)
        return running < max(1, processes - 1) and running + self.others < processes


async def read_load(connection: Connection, ghost: str) -> Load:
    return Load(**await connection.fetchrow(SQL["load"], ghost))


async def read_load_ahead(job_id: str, connection: Connection) -> Load:
    """Return the load that a follow-up turn or a retry must wait for."""
    return Load(**await connection.fetchrow(SQL["load_ahead"], job_id))
