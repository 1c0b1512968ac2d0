"""Simulate Raft under random faults, and print each failure with the command that reproduces it."""

from __future__ import annotations

import argparse
import functools
import multiprocessing
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from flurm.simulation import raft_world
from flurm.simulation.faults import Plan, plan_of, with_disk_wipes
from flurm.simulation.recording import Recorder
from flurm.simulation.shrink import shrink


def main(arguments: list[str] | None = None) -> int:
    """Run the seeds asked for. 0 where all held, 1 where one failed, 2 for wrong arguments."""
    parser = argparse.ArgumentParser(prog="python -m flurm.simulation", description=__doc__)
    parser.add_argument("world", choices=["raft"], help="the component to simulate")
    parser.add_argument(
        "--seeds", type=int, default=100, metavar="N", help="number of random seeds to run (default: 100)"
    )
    parser.add_argument("--first", type=int, default=0, metavar="SEED", help="first random seed (default: 0)")
    parser.add_argument(
        "--processes", type=int, default=1, metavar="P", help="number of simulations to run in parallel (default: 1)"
    )
    parser.add_argument("--plan", type=Path, metavar="FILE", help="replay the fault plan printed by a failed run")
    exclusive = parser.add_mutually_exclusive_group()
    exclusive.add_argument("--wipes", action="store_true", help="also replace members' disks with empty ones")
    exclusive.add_argument(
        "--trace",
        type=Path,
        metavar="DIR",
        help="write a trace of each run to this directory, for use with specs.traces",
    )
    options = parser.parse_args(arguments)
    if options.trace:
        options.trace.mkdir(parents=True, exist_ok=True)
    if options.plan:
        plan = msgspec.json.decode(options.plan.read_bytes(), type=Plan)
        return _report_one(_run(plan, options.trace), plan)
    return _run_many(options.first, options.seeds, options.processes, options.trace, options.wipes)


def _run_many(first: int, count: int, processes: int, traces: Path | None, wipes: bool) -> int:
    started, failed, steps, commits, elections = time.monotonic(), 0, 0, 0, 0
    for outcome in _outcomes(range(first, first + count), processes, traces, wipes):
        steps, commits, elections = steps + outcome.steps, commits + outcome.commits, elections + outcome.elections
        if outcome.problem:
            failed += 1
            _report_one(outcome, _plan(outcome.seed, wipes), wipes)
    took_s = time.monotonic() - started
    print(
        f"{count} seeds from {first}: {failed} failed, {steps} steps, {elections} elections, "
        f"{commits} entries committed, {took_s:.1f} s ({1000 * took_s * processes / count:.1f} ms per seed)"
    )
    return 1 if failed else 0


def _outcomes(seeds: range, processes: int, traces: Path | None, wipes: bool) -> Iterator[raft_world.Outcome]:
    run = functools.partial(_run_seed, traces=traces, wipes=wipes)
    if processes == 1:
        yield from map(run, seeds)
        return
    with multiprocessing.Pool(processes) as pool:
        yield from pool.imap_unordered(run, seeds, chunksize=20)


def _plan(seed: int, wipes: bool) -> Plan:
    return with_disk_wipes(plan_of(seed)) if wipes else plan_of(seed)


def _run_seed(seed: int, traces: Path | None, wipes: bool) -> raft_world.Outcome:
    return _run(_plan(seed, wipes), traces)


def _run(plan: Plan, traces: Path | None) -> raft_world.Outcome:
    if traces is None:
        return raft_world.run(plan)
    with (traces / f"seed-{plan.seed}.jsonl").open("wb") as file:
        return raft_world.run(plan, Recorder(lambda record: file.write(msgspec.json.encode(record) + b"\n")))


def _report_one(outcome: raft_world.Outcome, plan: Plan, wipes: bool = False) -> int:
    if not outcome.problem:
        print(f"seed {outcome.seed}: all invariants held, {outcome.steps} steps, {outcome.commits} entries committed")
        return 0
    small = shrink(plan, lambda candidate: bool(raft_world.run(candidate).problem))
    print(f"seed {outcome.seed}: {outcome.problem} (at {outcome.ended_ms:.0f} ms, step {outcome.steps})")
    print(
        f"  to reproduce: python -m flurm.simulation raft --seeds 1 --first {outcome.seed}{' --wipes' if wipes else ''}"
    )
    print(f"  with fewer faults: {raft_world.run(small).problem}")
    print(f"  plan: {msgspec.json.encode(small).decode()}")
    return 1


if __name__ == "__main__":
    sys.exit(main())
