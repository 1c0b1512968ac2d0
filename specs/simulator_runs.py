"""The simulator runs that `make tla` records and validates, with one TLC run per specification."""

import os
import subprocess
import sys
from pathlib import Path

from specs import job_traces, tlc, traces

RAFT_SEEDS = 100
CLUSTER_FIRST_SEED, CLUSTER_SEEDS, CLUSTER_MINUTES = 11, 20, 1.5
MIN_STATES_PER_RUN = 200


def check_raft(directory: Path, seeds: int = RAFT_SEEDS) -> tuple[int, traces.TraceViolation | None, tlc.Result]:
    """Record Raft simulations in `directory` and validate them against `TraceRaft`.

    Return (number of runs, first violation or None, TLC's result). Raises the same errors as `traces.check`.
    """
    _simulate("flurm.simulation", "raft", "--seeds", str(seeds), "--trace", str(directory))
    runs = [traces.load(path) for path in sorted(directory.glob("*.jsonl"))]
    return _require_enough_states(seeds, *traces.check(runs))


def check_cluster(directory: Path, seeds: int = CLUSTER_SEEDS) -> tuple[int, traces.TraceViolation | None, tlc.Result]:
    """Record full-cluster simulations in `directory` and validate their jobs against `TraceJob`.

    Return (number of runs, first violation or None, TLC's result).
    """
    options = ("--seed", str(CLUSTER_FIRST_SEED), "--seeds", str(seeds), "--minutes", str(CLUSTER_MINUTES))
    _simulate("flurm.cli.main", "simulate", *options, "--trace", str(directory))
    runs = [job_traces.load(path) for path in sorted(directory.glob("*.jsonl"))]
    return _require_enough_states(seeds, *job_traces.check(runs))


def _require_enough_states(
    seeds: int, violation: traces.TraceViolation | None, result: tlc.Result
) -> tuple[int, traces.TraceViolation | None, tlc.Result]:
    """Return the arguments, or raise RuntimeError if TLC accepted traces that are too short to show anything."""
    if violation is None and result.distinct <= MIN_STATES_PER_RUN * seeds:
        raise RuntimeError(f"the traces of {seeds} simulations have only {result.distinct} states")
    return seeds, violation, result


def _simulate(module: str, *arguments: str) -> None:
    """Run a simulator in a subprocess with a fixed hash seed.

    A failed simulation (exit status 1) is not an error here, because its trace is recorded up to the failure.
    """
    result = subprocess.run(
        [sys.executable, "-m", module, *arguments],
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONHASHSEED": "0"},
    )
    if result.returncode not in (0, 1):
        raise RuntimeError(f"{module} {' '.join(arguments)}\n{result.stdout}{result.stderr}")
