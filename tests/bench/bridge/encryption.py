"""Compare mention-to-reply latency in an encrypted and an unencrypted room, alternating.

Part of `./corral bench bridge`. On its own: `python -m tests.bench.bridge.encryption [MENTIONS]`.
"""

import asyncio
import json
import shutil
import statistics
import sys

from corral.local.servers.encrypting_client import ENCRYPTION_ON, EncryptingPerson
from corral.local.stack.bridge import BRIDGE, BridgeStack, Options
from corral.local.stack.topology import passable_base
from tests.bench.bridge.rooms import SETTINGS, _answers
from tests.bench.figures import compare_series
from tests.bench.report import MIB
from tests.bench.stand import usage


async def measure(mentions):
    base = passable_base("corral-bench-")
    try:
        async with BridgeStack(Options(base, settings=SETTINGS | {"encryption": True})) as stack:
            await stack.start()
            async with EncryptingPerson(await stack.person()) as person:
                plain, encrypted = await _seconds(stack, person, mentions)
            resident = usage(stack.supervisor.services[BRIDGE].process.pid).resident_bytes
    finally:
        shutil.rmtree(base, ignore_errors=True)
    plain_s, encrypted_s = statistics.median(plain[1:]), statistics.median(encrypted[1:])
    return {
        "unencrypted_ms": plain_s * 1000,
        "encrypted_ms": encrypted_s * 1000,
        "first_encrypted_ms": encrypted[0] * 1000,  # includes the exchange of keys
        "ratio": compare_series(encrypted[1:], plain[1:]),
        "resident_mib": resident / MIB,
    }


async def _seconds(stack, person, mentions):
    await person.publish_keys()
    plain = await person.create_room("plain", [stack.ghost])
    encrypted = await person.create_room("encrypted", [stack.ghost], initial_state=ENCRYPTION_ON)
    person.encrypted_rooms.add(encrypted)
    seconds = {plain: [], encrypted: []}
    for room_id in seconds:
        await stack.joined(person, room_id)
    for number in range(mentions + 1):
        for room_id, samples in seconds.items():
            samples.append(await _answers(person, stack.ghost, [room_id], [f"alone {number}"]))
    return seconds.values()


if __name__ == "__main__":
    print(json.dumps(asyncio.run(measure(int(sys.argv[1]) if sys.argv[1:] else 20)), indent=1))
