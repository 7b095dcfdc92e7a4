"""The goals, limits and tables of `./corral bench bridge`."""

from collections.abc import Mapping
from typing import Any

from tests.bench.report import MIB, Bounds, judged, listed, note_doubt, show_bounds, show_disk

RATIOS = ("throughput", "ratios")
BOUNDS: Bounds = {
    "1 event, of bare SQL": ((*RATIOS, "1 of bare, bridge's tables"), 0.8, 0.29, True),
    "100 events, of bare SQL": ((*RATIOS, "100 of bare, bridge's tables"), 0.5, 0.29, True),
    "full queue, resident MiB": (("when_full", "resident_mib"), 120.0, 120.0, False),
    "SIGKILL to next job, s": (("after_a_kill_s", "max"), 1.0, 2.0, False),
    "… to all that were held, s": (("after_a_kill_s", "all_taken_max"), 1.0, 2.0, False),
    "claim, in a large ledger": (("growth", "claim_ratio"), 1.3, 1.3, False),
    "admission, likewise": (("growth", "admission_ratio"), 1.3, None, False),
    "webhooks, of transactions": (("webhooks", "of_transactions"), 0.35, 0.35, True),
    "idle CPU, of no schedules": (("schedules", "idle_ratio"), 1.2, 1.2, False),
    "due instant to admission, s": (("schedules", "delay_max_s"), 1.0, 1.0, False),
    "10 x 10 mentions, s": (("rooms", "load_s"), 25.0, 39.0, False),
    "reply time, of a bare bot": (("rooms", "of_bare_bot"), 1.3, 1.8, False),
    "60 s task, of an instant one": (("rooms", "long_of_instant"), 1.5, 3.0, False),
    "encrypted, of unencrypted": (("encryption", "ratio"), 1.3, 1.3, False),
    "encrypted, resident MiB": (("encryption", "resident_mib"), 150.0, 150.0, False),
}


def judge(figures: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Each measured figure that has a bound: its goal, its bound, and whether it is kept."""
    if "when_full" in figures:
        full = figures["when_full"]
        full |= {f"{name}_mib": full[name] / MIB for name in ("idle", "resident", "peak")}
    return judged(figures, BOUNDS)


def show(figures: Mapping[str, Any]) -> None:
    """Print everything for a person."""
    show_disk(figures)
    print(
        f"{'contender':<22}{'events':>7}{'transactions/s':>16}{'events/s':>10}"
        f"{'p50 ms':>8}{'p99 ms':>8}{'CPU µs':>8}"
    )
    for name, runs in figures["throughput"]["contenders"].items():
        for size, run in runs.items():
            cpu = f"{run['cpu_us']:.0f}" if run["cpu_us"] else ""
            print(
                f"{name:<22}{size:>7}{run['transactions_per_s']:>16,.0f}"
                f"{run['events_per_s']:>10,.0f}{run['p50_ms']:>8.2f}{run['p99_ms']:>8.2f}{cpu:>8}"
            )
    print()
    for name, ratio in figures["throughput"]["ratios"].items():
        print(f"the bridge, events: {name:<28}{ratio:>6.2f} ×{note_doubt(ratio)}")
    print()
    _show_rest(figures)
    show_bounds(figures["bounds"])


def _show_rest(figures: Mapping[str, Any]) -> None:
    if "drain" in figures:
        print(f"drain of a full queue: {listed(figures['drain'])}")
    if "when_full" in figures:
        full = figures["when_full"]
        parts = {name: full[f"{name}_mib"] for name in ("idle", "resident", "peak")}
        print(f"memory, MiB, with a full queue: {listed(parts)}")
    if "after_a_kill_s" in figures:
        print(f"SIGKILL to next job, s: {listed(figures['after_a_kill_s'])}")
    if "growth" in figures:
        print(f"cost of many ended jobs: {listed(figures['growth'])}")
    if "webhooks" in figures:
        print(f"webhooks: {listed(figures['webhooks'])}")
    if "schedules" in figures:
        print(f"schedules: {listed(figures['schedules'])}")
    if "encryption" in figures:
        print(f"mention to answer with encryption on: {listed(figures['encryption'])}")
    if "rooms" in figures:
        rooms = figures["rooms"]
        print(f"{rooms['jobs']} mentions in Synapse's rooms: {rooms['load_s']:.1f} s")
        print(f"one mention at a time, ms: {listed(rooms['alone_ms'])}")
        print(f"the same with a bare echo bot, ms: {listed(rooms['bare_ms'])}")
        print(f"agent's finish to room, median ms: {listed(rooms['finish_ms'])}")
