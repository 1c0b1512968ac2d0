"""`flurm simulate --workload`: replay a recorded job trace on a configured cluster."""

import contextlib
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import click

from actors.sched_plugin import create_policies, installed_plugins
from flurm.cli import job_commands
from flurm.cli.common import read_config
from flurm.client.accounting.connection import open_accounting
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.config import Config, ConfigError, load
from flurm.config.accounting import accounting_backend
from flurm.core.records.name_case import ascii_lower
from flurm.sched.policies import Policy
from flurm.simulation.workload import live, metrics, traces
from flurm.simulation.workload.replay import replay_workload
from flurm.simulation.workload.site import Site
from flurm.util.terminal_text import sanitize_text
from protocol.errno import Errno

NOT_MODELLED = (
    "node failures and boot times, reservations, licenses, GRES other than GPUs, checkpoints, fair-share usage from "
    "before the first job"
)
_PROGRESS_STEPS = 1000


def run_replay(path: Path, config_path: Path | None, shares_text: str) -> None:
    """Simulate the job trace at `path` under a flurm.toml or slurm.conf, and print the results."""
    try:
        is_slurm_conf = config_path is not None and config_path.suffix == ".conf"
        config = load(None, overrides={"slurm_conf": str(config_path)}) if is_slurm_conf else read_config(config_path)
        trace, skipped = traces.read_trace(path)
    except traces.InvalidTraceError as error:
        raise click.ClickException(f"{path}: {error}") from error
    except ConfigError as error:
        raise click.ClickException(str(error)) from error
    shares, policies = _parse_shares(shares_text, trace), load_policies(config)
    site = _find_site(config, config_path)
    excluded = f", excluding {skipped} with no run time" if skipped else ""
    click.echo(f"workload     {len(trace)} jobs{excluded}")
    with progress_bar("Replaying", len(trace)) as on_progress:
        result = replay_workload(site, trace, policies, shares=shares, on_progress=on_progress)
    for line in metrics.format_report(result):
        click.echo(sanitize_text(line, multiline=True))
    if not result.done:
        raise click.ClickException(
            f"no job of the workload ran on the cluster's {result.cpus} CPUs and {result.gpus} GPUs; check the nodes "
            "and partitions of the configuration"
        )
    echo_note(f"\nNot modelled: {', '.join(_omissions(site, trace, result))}.")


def _parse_shares(text: str, trace: list[traces.TraceJob]) -> dict[str, int]:
    shares, known = {}, {name for job in trace for name in (job.user, job.account)}
    for item in filter(None, ascii_lower(text).split(",")):
        if (match := re.fullmatch(r"(.+)=([0-9]{1,9})", item)) is None or match[1] not in known:
            raise click.UsageError(
                f"--shares {item}: expected NAME=NUMBER, where NAME is a user or account in the workload"
            )
        shares[match[1]] = int(match[2])
    return shares


def _find_site(config: Config, config_path: Path | None) -> Site:
    """Return the configured cluster, completed from the running one if `flurm config` manages it."""
    if not config.is_managed:
        return Site(config)
    try:
        with job_commands.connect(config_path) as controller:
            return fetch_site(controller, config)
    except click.ClickException as error:
        if config.host_role:
            raise click.ClickException(f"cannot list the nodes that have joined the cluster: {error}") from error
        return Site(config)  # A single machine's configuration has its node, even if it is not running.


def fetch_site(controller: ControllerClient, config: Config) -> Site:
    """Return the running cluster's nodes, users and limits, as far as the caller may see them."""
    try:
        nodes = live.fetch_nodes(controller, config)
    except RpcError as error:
        if error.number != Errno.ESLURM_ACCESS_DENIED:
            raise
        raise click.ClickException("this cluster shows nodes only to operators (PrivateData=nodes)") from error
    if accounting_backend(config) == "nobody":
        return Site(config, nodes)
    with open_accounting("flurm", controller) as session:
        return Site(config, nodes, live.fetch_registry(session))


def _omissions(site: Site, trace: list[traces.TraceJob], result: metrics.ReplayResult) -> Iterator[str]:
    """Yield what the replay of a trace file has left out."""
    if result.gpus and not any(job.gpus for job in trace):
        yield "GPUs (the trace names none; add sacct's column AllocTRES)"
    if not any(job.memory_mib for job in trace):
        yield "memory (the trace names none)"
    if site.registry is None:
        yield "association and QOS limits"
    if not any(job.eligible_s for job in trace):
        yield "dependencies and holds"
    yield "array throttles, constraints, Unix groups"
    yield NOT_MODELLED


def load_policies(config: Config) -> list[Policy]:
    """Return new instances of the configured scheduler plugins."""
    try:
        return create_policies(config.scheduler_plugins, installed_plugins())
    except KeyError as error:
        raise click.ClickException(f"scheduler plugin {error} is not installed") from error


def echo_note(text: str) -> None:
    """Print a paragraph, wrapped for a terminal."""
    click.echo(textwrap.fill(text, 100, replace_whitespace=False, break_on_hyphens=False))


@contextlib.contextmanager
def progress_bar(label: str, total: int) -> Iterator[Callable[[int], None]]:
    """Yield a function that shows how many of `total` jobs are done, if standard error is a terminal."""
    if not sys.stderr.isatty():
        yield lambda _: None
        return
    with click.progressbar(length=total, label=label, show_pos=True, file=sys.stderr) as bar:

        def show(count: int) -> None:
            """Redraw the bar if it has moved noticeably."""
            if count - bar.pos > total // _PROGRESS_STEPS:
                bar.update(count - bar.pos)

        yield show
        bar.update(total - bar.pos)
