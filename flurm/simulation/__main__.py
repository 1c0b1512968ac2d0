"""Simulate Raft under random faults, and print each failure with the command that reproduces it."""

import argparse
import functools
import multiprocessing
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from flurm.simulation import placement_world, raft_world
from flurm.simulation.faults import FaultKind, Plan, generate_placement_plan, generate_plan, with_disk_wipes
from flurm.simulation.recording import RaftTraceRecorder
from flurm.simulation.shrink import shrink

_DAMAGE_OPTIONS = {
    "wipes": (FaultKind.DISK_WIPE, "also replace members' disks with empty ones"),
    "tails": (FaultKind.DISK_TAIL, "also flip bits in or cut off the last entries of members' logs"),
}


def main(arguments: list[str] | None = None) -> int:
    """Run the Raft fault simulations that the command line requests; return 0 if all pass, else 1.

    Invalid arguments exit with status 2.
    """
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
    for name, (_, text) in _DAMAGE_OPTIONS.items():
        exclusive.add_argument(f"--{name}", dest="damage", action="store_const", const=name, default="", help=text)
    exclusive.add_argument(
        "--placement", dest="damage", action="store_const", const="placement", help="let the leaders place the voters"
    )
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
        return _report_outcome(_run_plan(plan, options.trace), plan)
    return _run_and_report(options.first, options.seeds, options.processes, options.trace, options.damage)


def _run_and_report(first_seed: int, count: int, processes: int, trace_dir: Path | None, damage: str) -> int:
    """Simulate Raft for consecutive seeds, print failures and a summary, and return the exit status.

    `damage` names a key of `_DAMAGE_OPTIONS`, or is empty.
    """
    start_s, failed, steps, commits, elections = time.monotonic(), 0, 0, 0, 0
    for outcome in _run_seeds(range(first_seed, first_seed + count), processes, trace_dir, damage):
        steps, commits, elections = steps + outcome.steps, commits + outcome.commits, elections + outcome.elections
        if outcome.problem:
            failed += 1
            _report_outcome(outcome, _plan_for_seed(outcome.seed, damage), damage)
    elapsed_s = time.monotonic() - start_s
    print(
        f"{count} seeds from {first_seed}: {failed} failed, {steps} steps, {elections} elections, "
        f"{commits} entries committed, {elapsed_s:.1f} s ({1000 * elapsed_s * processes / count:.1f} ms per seed)"
    )
    return 1 if failed else 0


def _run_seeds(seeds: range, processes: int, trace_dir: Path | None, damage: str) -> Iterator[raft_world.Outcome]:
    """Yield each seed's Raft simulation result, in completion order if several processes are used.

    `damage` names a key of `_DAMAGE_OPTIONS`, or is empty.
    """
    run = functools.partial(_run_seed, trace_dir=trace_dir, damage=damage)
    if processes == 1:
        yield from map(run, seeds)
        return
    with multiprocessing.Pool(processes) as pool:
        yield from pool.imap_unordered(run, seeds, chunksize=20)


def _plan_for_seed(seed: int, damage: str) -> Plan:
    """Generate a seed's fault schedule for the Raft simulation, with the disk `damage` if one is named."""
    if damage == "placement":
        return generate_placement_plan(seed)
    return with_disk_wipes(generate_plan(seed), _DAMAGE_OPTIONS[damage][0]) if damage else generate_plan(seed)


def _run_seed(seed: int, trace_dir: Path | None, damage: str) -> raft_world.Outcome:
    """Simulate Raft under the faults generated from `seed`, including the disk `damage` if one is named.

    A trace is written to `trace_dir` if one is given.
    """
    return _run_plan(_plan_for_seed(seed, damage), trace_dir)


def _run_plan(plan: Plan, trace_dir: Path | None) -> raft_world.Outcome:
    """Simulate Raft under a fault plan, and write the trace to `trace_dir` if one is given."""
    if trace_dir is None:
        return placement_world.run(plan)
    with (trace_dir / f"seed-{plan.seed}.jsonl").open("wb") as file:
        return placement_world.run(
            plan, RaftTraceRecorder(lambda record: file.write(msgspec.json.encode(record) + b"\n"))
        )


def _report_outcome(outcome: raft_world.Outcome, plan: Plan, damage: str = "") -> int:
    """Print the result of one Raft simulation and return the exit status.

    For a failure, also find and print a smaller fault plan that still fails.
    """
    if not outcome.problem:
        print(f"seed {outcome.seed}: all invariants held, {outcome.steps} steps, {outcome.commits} entries committed")
        return 0
    minimal_plan = shrink(plan, lambda candidate: bool(placement_world.run(candidate).problem))
    print(f"seed {outcome.seed}: {outcome.problem} (at {outcome.ended_ms:.0f} ms, step {outcome.steps})")
    option = damage and f" --{damage}"
    print(f"  to reproduce: python -m flurm.simulation raft --seeds 1 --first {outcome.seed}{option}")
    print(f"  with fewer faults: {placement_world.run(minimal_plan).problem}")
    print(f"  plan: {msgspec.json.encode(minimal_plan).decode()}")
    return 1


if __name__ == "__main__":
    sys.exit(main())
