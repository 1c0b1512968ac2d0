"""The command-line options of the site benchmark."""

import argparse
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.site_load.queries import QUERIES

SIDES = ("slurmctld", "flurm")
BASELINE = "baseline"
"""The additional side that runs another release of FLURM."""
STAGES = {
    "throughput": ("clients", "empty", "short"),
    "site": ("wide", "node", "fill", "idle", "requests", "rest", "burst", "churn", "busy", "account", "reconfigure",
             "restart"),
}  # fmt: skip
"""The phases that share a controller. Each stage starts with an empty state directory and its own slurm.conf."""
PHASES = tuple(phase for phases in STAGES.values() for phase in phases)
PRESETS = {"all": PHASES, "headline": ("clients", "empty", "short", "fill", "requests", "burst", "busy")}
NEED_FILL = {"requests", "rest", "burst", "churn", "busy"}
LARGE_SITE: dict[str, Any] = {
    "nodes": 5000, "jobs": 200_000, "copies": 10, "listing_factor": 10.0, "only": "flurm", "phases": ("fill", "busy"),
}  # fmt: skip
MIN_NODES, MAX_NODES = 40, 50_000  # The largest GPU job needs four GPU nodes, and all nodes must fit in 127.1.0.0/16.


@dataclass(frozen=True)
class Options:
    """The parsed command line. `--help` describes the fields."""

    nodes: int = 1000
    jobs: int = 20_000
    copies: int = 1
    users: int = 500
    associations: int = 1500
    mix: str = "site"
    rate: float = 3.0
    seconds: float = 36.0
    short_seconds: float = 60.0
    probe_interval: float = 0.9
    listing_factor: float = 1.0
    without: Sequence[str] = ()
    controllers: int = 1
    sched_min_interval: Sequence[int] = (2_000_000,)
    scheduler: str = "bf_continue,bf_window=2880,bf_resolution=300,default_queue_depth=1000"
    throughput_scheduler: str = (
        "defer,batch_sched_delay=0,sched_min_interval=100000,default_queue_depth=10000,bf_interval=300"
    )
    conf: Sequence[str] = ()
    toml: Sequence[str] = ()
    flurm: Path = Path(sys.executable).parent / "flurm"
    against: Path | None = None
    only: str | None = None
    phases: Sequence[str] = PHASES
    runs: int = 1
    timeout_factor: float = 1.0
    output: Path | None = None
    report: Sequence[Path] = ()
    py_spy: Path | None = None
    py_spy_rate: int = 10
    then: str | None = None

    @property
    def sides(self) -> list[str]:
        """The sides to measure, in order."""
        return [*([self.only] if self.only else SIDES), *[BASELINE] * bool(self.against)]

    @property
    def stages(self) -> list[str]:
        """The stages that have a selected phase."""
        return [stage for stage, phases in STAGES.items() if set(phases) & set(self.phases)]

    def scale_timeout(self, timeout_s: float) -> float:
        """Scale a timeout that suits the default site to the size of this one."""
        return timeout_s * self.timeout_factor * max(1, self.nodes / Options.nodes, self.jobs / Options.jobs)

    def describe(self) -> str:
        """Describe the settings that affect the results. Only runs with the same description are combined."""
        parts = [
            f"{self.nodes:,} nodes",
            f"{self.jobs:,} pending jobs",
            f"{self.users:,} users",
            f"{self.controllers} FLURM controller{'s' * (self.controllers > 1)}",
            f"`sched_min_interval={self.sched_min_interval[0]}`",
        ]
        others = """copies associations mix rate seconds short_seconds probe_interval listing_factor without scheduler
            throughput_scheduler conf toml flurm py_spy"""
        for name in others.split():
            if (value := getattr(self, name)) and value != getattr(Options, name):
                text = ", ".join(value) if isinstance(value, list | tuple) else value
                parts.append(f"`--{name.replace('_', '-')} {text}`")
        return ", ".join(parts)


def parse_options(argv: Sequence[str]) -> Options:
    """Parse the command line, or exit with a usage message."""
    parser = _build_parser()
    given = vars(parser.parse_args(argv))
    options = Options(**(LARGE_SITE if given.pop("large", False) else {}) | given)
    if not MIN_NODES <= options.nodes <= MAX_NODES:
        parser.error(f"--nodes must be between {MIN_NODES} and {MAX_NODES}")
    positive = "jobs copies users rate seconds short_seconds probe_interval listing_factor runs timeout_factor"
    for name in positive.split():
        if getattr(options, name) <= 0:
            parser.error(f"--{name.replace('_', '-')} must be positive")
    if options.sched_min_interval[1:] and options.phases[-1] != "busy":
        parser.error("with several values of --sched-min-interval, the last phase must be busy: use --phases busy")
    if options.copies > 1 and (options.sides, options.controllers) != (["flurm"], 1):
        parser.error("--copies needs --only flurm and one controller, and no --against")
    if options.against and not options.against.is_file():
        parser.error(f"--against: {options.against} is not a flurm program")
    if options.py_spy and not options.output:
        parser.error("--py-spy needs --output")
    if options.output and options.output.exists():
        parser.error(f"--output: {options.output} already exists")
    return options


def _phase_list(text: str) -> list[str]:
    names = PRESETS.get(text) or text.split(",")
    if unknown := set(names) - set(PHASES):
        raise argparse.ArgumentTypeError(f"unknown phase: {', '.join(sorted(unknown))}")
    return [phase for phase in PHASES if phase in names or (phase == "fill" and NEED_FILL & set(names))]


def _integer_list(text: str) -> list[int]:
    return [int(item) for item in text.split(",")]


def _absolute_path(text: str) -> Path:
    return Path(text).absolute()


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m bench.site_load",
        description="Run one busy site against slurmctld and against FLURM, and compare them. Needs root.",
        argument_default=argparse.SUPPRESS,
    )
    add = parser.add_argument_group("workload").add_argument
    add("--nodes", type=int, help=f"64-core nodes, a tenth of them with GPUs (default: {Options.nodes})")
    add("--jobs", type=int, help=f"jobs in the backlog; an array counts once (default: {Options.jobs})")
    add("--copies", type=int, metavar="N", help="submit 1/N of the backlog, and copy the rest in FLURM's stored state")
    add("--large", action="store_true", help="FLURM alone with 5,000 nodes and 200,000 jobs, in the phase busy")
    add("--users", type=int, help=f"number of users (default: {Options.users})")
    add("--associations", type=int, help=f"number of user associations (default: {Options.associations})")
    add("--mix", choices=("site", "round", "uniform"), help="variety of the jobs, from most (default) to none")
    add("--rate", type=float, help=f"submissions, job ends and emulated steps per second (default: {Options.rate})")
    add("--seconds", type=float, help=f"duration of the phase busy; churn takes half (default: {Options.seconds})")
    add("--short-seconds", type=float, help=f"duration of the phase short (default: {Options.short_seconds})")
    add("--probe-interval", type=float, help=f"seconds between latency samples (default: {Options.probe_interval})")
    add("--listing-factor", type=float, help="multiply the intervals of the queries that list the whole queue")
    add("--without", action="append", choices=QUERIES, metavar="QUERY", help="omit a query: %(choices)s")

    add = parser.add_argument_group("controllers").add_argument
    add("--only", choices=SIDES, help="measure one side only")
    add("--controllers", type=int, choices=(1, 3, 5), help="FLURM controllers; with several, elections are counted")
    add(
        "--sched-min-interval",
        type=_integer_list,
        metavar="MICROSECONDS[,...]",
        help=f"slurmctld repeats the phase busy for each further value (default: {Options.sched_min_interval[0]})",
    )
    add("--scheduler", help=f"the other SchedulerParameters (default: {Options.scheduler})")
    add(
        "--throughput-scheduler",
        help=f"all SchedulerParameters of {','.join(STAGES['throughput'])} (default: {Options.throughput_scheduler})",
    )
    add("--conf", action="append", metavar="LINE", help="add a line to slurm.conf")
    add("--toml", action="append", metavar="LINE", help="add a line to flurm.toml")
    add("--flurm", type=_absolute_path, metavar="PATH", help="the flurm program (default: that of this Python)")
    add("--against", type=_absolute_path, metavar="PATH", help="also measure this flurm program of another release")

    add = parser.add_argument_group("runs and results").add_argument
    add("--phases", type=_phase_list, help=f"all (default), headline, or some of {','.join(PHASES)}")
    add("--runs", type=int, help="repeat the benchmark and report medians")
    add("--timeout-factor", type=float, help="multiply all timeouts, which already grow with the site")
    add("--output", type=_absolute_path, metavar="DIR", help="keep everything in a new directory that all can reach")
    add("--report", type=Path, nargs="+", metavar="DIR", help="only report on the results saved in these directories")
    add("--py-spy", type=_absolute_path, metavar="PATH", help="profile each phase of FLURM with this py-spy")
    add("--py-spy-rate", type=int, metavar="HZ", help=f"samples per second (default: {Options.py_spy_rate})")
    add("--then", metavar="COMMAND", help="run a shell command in the namespaces at the end, with CONTROLLER_PID set")
    return parser
