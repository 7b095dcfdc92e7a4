"""The local Synapse throttles an account's failed logins, and no others."""

import pytest

from corral.local.servers.matrix_client import MatrixError, Person
from corral.local.servers.synapse import FAILED_LOGINS


async def test_only_failed_logins_are_throttled(homeserver, seed):
    burst = int(FAILED_LOGINS["burst_count"])
    async with Person(homeserver.url, f"forgetful-{seed}") as person:
        await person.register("right")
        for _ in range(burst + 1):
            await person.login("right")
        statuses = []
        for _ in range(4 * burst):
            with pytest.raises(MatrixError) as refusal:
                await person.login("wrong")
            statuses.append(refusal.value.status)
    assert statuses[:burst] == [403] * burst
    assert 429 in statuses
