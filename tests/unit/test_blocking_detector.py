"""The check that no event loop blocks holds in every test, whatever the one before it did."""

import pytest
from blockbuster import BlockingError

from corral.runner.supervision.processes import read_table


@pytest.mark.parametrize("step", ["first", "deactivate", "afterwards"])
async def test_a_blocking_call_of_the_package_fails(blockbuster, step):
    with pytest.raises(BlockingError):
        read_table()
    if step == "deactivate":
        blockbuster.deactivate()
        read_table()
