"""`flurm simulate`: the whole tree on simulated machines, with faults that a seed decides."""

from __future__ import annotations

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

from flurm.cli.main import config_option
from flurm.extras import lacking

HASH_SEED = "0"
MOST_MINUTES = 1e6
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
    type=click.FloatRange(0, MOST_MINUTES),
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
        from flurm.cli.workload import replay

        replay(workload, config_path, shares)
        return
    if math.isnan(minutes):
        raise click.UsageError("--minutes: expected a number, found nan")
    if find_spec("greenlet") is None:
        raise click.ClickException(lacking("the simulation", "sim"))
    _fix_hashes()
    from flurm.simulation.tree import plan as plans

    if plan_path is not None:
        todo = [_plan_in(plan_path)]
    else:
        todo = [plans.make(each, int(controllers), minutes * 60) for each in range(seed, seed + seeds)]
    failed = sum(_shown(report, trail) for report in _reports(todo, jobs, trace))
    click.echo(f"{len(todo)} runs, {failed} failed")
    sys.exit(1 if failed else 0)


def _plan_in(path: Path) -> Any:
    from flurm.simulation.tree import plan as plans

    try:
        return plans.Plan.decode(path.read_bytes())
    except msgspec.DecodeError as error:
        raise click.ClickException(
            f"{path} is not a valid fault plan (a failed simulation run prints one): {error}"
        ) from error


def _fix_hashes() -> None:
    """Strings must hash alike in every run of a seed, which only a new interpreter can see to."""
    if os.environ.get("PYTHONHASHSEED") != HASH_SEED:
        os.environ["PYTHONHASHSEED"] = HASH_SEED
        again = [sys.executable, "-P", "-m", "flurm.cli.main", *sys.argv[1:]]
        os.execv(sys.executable, again)  # noqa: S606 this program


def _reports(todo: list[Any], jobs: int, trace: Path | None) -> Iterator[Any]:
    if trace is not None:
        trace.mkdir(parents=True, exist_ok=True)
    run = partial(_run, trace=trace)
    return map(run, todo) if jobs == 1 else _in_processes(run, todo, jobs)


def _in_processes(run: Callable[[Any], Any], todo: list[Any], jobs: int) -> Iterator[Any]:
    """Fresh ones now and then. A pool with `max_tasks_per_child` would start no more when its first have ended."""
    most = jobs * RUNS_PER_PROCESS
    for first in range(0, len(todo), most):
        with ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn")) as pool:
            yield from pool.map(run, todo[first : first + most])


def _run(plan: Any, trace: Path | None) -> Any:
    from flurm.simulation.tree.recording import Recorder
    from flurm.simulation.tree.world import run

    if trace is None:
        return run(plan)
    with (trace / f"seed-{plan.seed}.jsonl").open("wb") as file:
        return run(plan, Recorder(lambda record: file.write(msgspec.json.encode(record) + b"\n")))


def _shown(report: Any, trail: bool) -> bool:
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
    if trail:
        click.echo("\n".join(report.trail))
    _show_shrunk(report)
    return True


def _show_shrunk(report: Any) -> None:
    from flurm.simulation.tree import plan as plans
    from flurm.simulation.tree.world import run

    smaller = plans.shrunk(report.plan, lambda plan: run(plan).failed, tries=60)
    click.echo(
        f"reduced the {len(report.plan.faults)} faults to this plan, which still fails (replay it with `flurm "
        "simulate --plan FILE`):"
    )
    click.echo(smaller.encode())
