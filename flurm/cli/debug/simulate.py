"""`flurm simulate`: run the full supervision tree on simulated hosts with seeded fault injection."""

import gc
import math
import multiprocessing
import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import click
import msgspec

from flurm.cli.group import config_option
from flurm.util.optional_deps import missing_extra_message

GC_THRESHOLD = 50_000
HASH_SEED = "0"
MAX_MINUTES = 1e6
RUNS_PER_PROCESS = 50


@click.command(name="simulate")
@click.option("--seed", default=1, show_default=True, help="Random seed of the first simulation run.")
@click.option(
    "--seeds",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="Number of simulation runs, with consecutive seeds.",
)
@click.option(
    "--minutes",
    type=click.FloatRange(0, MAX_MINUTES),
    default=5.0,
    show_default=True,
    help="Simulated minutes of fault injection in each run.",
)
@click.option(
    "--controllers",
    type=click.Choice(["3", "5"]),
    default="3",
    show_default=True,
    help="Number of simulated controllers.",
)
@click.option(
    "--basic",
    is_flag=True,
    help="Simulate only plain batch jobs, without accounting, reconfiguration or membership changes. --trace "
    "implies this.",
)
@click.option(
    "--plan",
    "plan_path",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Replay the fault plan in this file instead of generating one from a seed.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="Number of simulation runs to execute in parallel.",
)
@click.option(
    "--trace",
    type=click.Path(path_type=Path),
    help="Write the job events of each run to this directory, for `python -m specs.job_traces`.",
)
@click.option("--trail", is_flag=True, help="Print the log of each failed run.")
@click.option(
    "--workload",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Replay this job trace (Standard Workload Format or sacct output) on the configured cluster instead of "
    "injecting faults.",
)
@click.option(
    "--shares",
    default="",
    metavar="NAME=N,...",
    help="Fair-share weights of the workload's users and accounts (default: 1 each).",
)
@config_option
def command(
    seed: int,
    seeds: int,
    minutes: float,
    controllers: str,
    basic: bool,
    plan_path: Path | None,
    jobs: int,
    trace: Path | None,
    trail: bool,
    workload: Path | None,
    shares: str,
    config_path: Path | None,
) -> None:
    """Simulate a cluster under faults, or replay a workload.

    By default, the command runs simulated controllers, nodes and clients, injects random faults and checks the
    cluster's invariants. For a failed run it prints the seed and a reduced fault plan, which --plan replays.

    With --workload, the command shows how a configuration would schedule a recorded set of jobs. Neither mode affects a
    running cluster.

    \b
    Examples:
      flurm simulate --seeds 10
      flurm simulate --workload jobs.swf --config slurm.conf
    """
    if workload is not None:
        from flurm.cli.debug.workload import run_replay

        gc.set_threshold(GC_THRESHOLD)
        run_replay(workload, config_path, shares)
        return
    if math.isnan(minutes):
        raise click.UsageError("--minutes: expected a number, found nan")
    if find_spec("greenlet") is None:
        raise click.ClickException(missing_extra_message("the simulation", "sim"))
    _reexec_with_hash_seed()
    from flurm.simulation.tree import plan as plans

    if plan_path is not None:
        fault_plans = [_load_plan(plan_path)]
        if trace is not None and fault_plans[0].site:
            raise click.UsageError('--trace cannot record a plan with "site": true')
    else:
        generate = plans.generate_plan if basic or trace is not None else plans.generate_site_plan
        fault_plans = [generate(run_seed, int(controllers), minutes * 60) for run_seed in range(seed, seed + seeds)]
    failed = sum(_print_report(report, trail) for report in _run_plans(fault_plans, jobs, trace))
    click.echo(f"{len(fault_plans)} runs, {failed} failed")
    sys.exit(1 if failed else 0)


def _load_plan(path: Path) -> Any:
    """Read the faults to inject in a simulation from a --plan file, or raise ClickException."""
    from flurm.simulation.tree import plan as plans

    try:
        return plans.Plan.decode(path.read_bytes())
    except msgspec.DecodeError as error:
        raise click.ClickException(
            f"{path} is not a valid fault plan (a failed simulation run prints one): {error}"
        ) from error


def _reexec_with_hash_seed() -> None:
    """Re-execute this program with a fixed PYTHONHASHSEED, if needed, to make runs reproducible."""
    if os.environ.get("PYTHONHASHSEED") != HASH_SEED:
        os.environ["PYTHONHASHSEED"] = HASH_SEED
        argv = [sys.executable, "-P", "-m", "flurm.cli.main", *sys.argv[1:]]
        os.execv(sys.executable, argv)  # noqa: S606  # runs this same program


def _run_plans(fault_plans: list[Any], jobs: int, trace: Path | None) -> Iterator[Any]:
    """Simulate the fault plans, `jobs` at a time, and return an iterator of their reports."""
    if trace is not None:
        trace.mkdir(parents=True, exist_ok=True)
    run = partial(_run_plan, trace=trace)
    return map(run, fault_plans) if jobs == 1 else _map_in_processes(run, fault_plans, jobs)


def _map_in_processes(run: Callable[[Any], Any], fault_plans: list[Any], jobs: int) -> Iterator[Any]:
    """Yield `run(plan)` for each plan, using a new process pool for each batch.

    A pool with `max_tasks_per_child` would not replace its first workers after they exit.
    """
    batch_size = jobs * RUNS_PER_PROCESS
    for first in range(0, len(fault_plans), batch_size):
        with ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn")) as pool:
            yield from pool.map(run, fault_plans[first : first + batch_size])


def _run_plan(plan: Any, trace: Path | None) -> Any:
    """Simulate one fault plan and return its report, writing job events under `trace` if set."""
    from flurm.simulation.tree.recording import JobTraceRecorder
    from flurm.simulation.tree.world import run

    gc.set_threshold(GC_THRESHOLD)
    if trace is None:
        return run(plan)
    with (trace / f"seed-{plan.seed}.jsonl").open("wb") as file:
        return run(plan, JobTraceRecorder(lambda record: file.write(msgspec.json.encode(record) + b"\n")))


def _print_report(report: Any, show_log: bool) -> bool:
    """Print the result of a simulation run and return whether it failed."""
    plan = report.plan
    click.echo(
        f"seed {plan.seed}: {'FAILED' if report.failed else 'ok'}, {len(plan.faults)} faults, "
        f"{report.entries} entries, {report.terms} terms, "
        f"{report.acknowledged} jobs acknowledged, {report.jobs} started, "
        f"{report.unanswered} requests unanswered, {report.took_s:.1f} s"
    )
    if not report.failed:
        return False
    for violation in report.violations[:5]:
        click.echo(f"  {violation}")
    if show_log:
        click.echo("\n".join(report.trail))
    _print_minimized_plan(report)
    return True


def _print_minimized_plan(report: Any) -> None:
    """Reduce a failed run's fault plan to a smaller one that still fails, and print it."""
    from flurm.simulation.shrink import shrink
    from flurm.simulation.tree.world import run

    smaller = shrink(report.plan, lambda plan: run(plan).failed, tries=60)
    click.echo(
        f"reduced the {len(report.plan.faults)} faults to this plan, which still fails (replay it with `flurm "
        "simulate --plan FILE`):"
    )
    click.echo(smaller.encode())
