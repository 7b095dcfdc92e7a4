"""Measure the cost of replica acknowledgement: `python -m tests.bench.replication`.

Both runs of a round have a replica on loopback. They differ only in `redis_min_replicas`.
"""

import argparse
import statistics
from dataclasses import dataclass

from tests.bench.figures import parse_options, take_median
from tests.bench.inbound.contenders import Contender
from tests.bench.report import note_doubt
from tests.bench.stand import Stand, milliseconds
from tests.harness.replication import ReplicatedRedis

TIMEOUT_S = 120
QUICK = {"messages": 10_000, "rounds": 3}


@dataclass(frozen=True)
class Cowboy(Contender):
    min_replicas: int

    def environment(self, stand):
        return super().environment(stand) | {
            "COWBOY_REDIS_URL": f"unix://{stand.server.socket}",
            "COWBOY_REDIS_MIN_REPLICAS": str(self.min_replicas),
        }


def messages_per_second(server, min_replicas, count):
    stand = Stand(kind=server)
    acl = stand.topology.acl()
    if server == "valkey":
        acl = [line.replace("+wait", "+wait +waitaof") for line in acl]
    servers = ReplicatedRedis(stand.base, stand.server.binary, acl)
    stand.server = servers.primary
    cowboy = Cowboy("cowboy", ("cowboy",), min_replicas)
    with stand:
        try:
            servers.start_replica()
            cowboy.fill(stand, count, channels=100)
            stand.client.wait(1, 4000)
            with cowboy.running(stand):
                stand.await_length(count, TIMEOUT_S)
            times_ms = [milliseconds(entry) for entry, _ in stand.answers()[count // 10 :]]
        finally:
            servers.stop()
    return 1000 * len(times_ms) / max(times_ms[-1] - times_ms[0], 1)


def main():
    parser = argparse.ArgumentParser(prog="./corral bench replication", description=__doc__)
    parser.add_argument("--messages", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=5)
    options = parse_options(parser, None, QUICK)
    for server, command in (("redis", "WAIT"), ("valkey", "WAITAOF")):
        rounds = [
            [messages_per_second(server, replicas, options.messages) for replicas in (0, 1)]
            for _ in range(options.rounds)
        ]
        off, on = map(statistics.median, zip(*rounds, strict=True))
        ratio = take_median(after / before for before, after in rounds)
        print(
            f"{server}: {off:,.0f} messages/s, {on:,.0f} with {command}, "
            f"ratio {ratio:.2f}{note_doubt(ratio)}"
        )


if __name__ == "__main__":
    main()
