"""`flurm simulate --workload`: replay a recorded job trace on a configured cluster."""

from __future__ import annotations

import re
from pathlib import Path

import click

from actors.sched_plugin import create_policies, installed_plugins
from flurm.cli.common import read_config
from flurm.config import ConfigError, load
from flurm.core.records.name_case import ascii_lower
from flurm.simulation.workload import traces
from flurm.simulation.workload.replay import replay_workload


def run_replay(path: Path, config_path: Path | None, shares_text: str) -> None:
    """Simulate the job trace at `path` under a flurm.toml or slurm.conf, and print the results."""
    try:
        is_slurm_conf = config_path is not None and config_path.suffix == ".conf"
        config = load(None, overrides={"slurm_conf": str(config_path)}) if is_slurm_conf else read_config(config_path)
        trace, skipped = traces.read_trace(path)
        policies = create_policies(config.scheduler_plugins, installed_plugins())
    except traces.InvalidTraceError as error:
        raise click.ClickException(f"{path}: {error}") from error
    except ConfigError as error:
        raise click.ClickException(str(error)) from error
    except KeyError as error:
        raise click.ClickException(f"scheduler plugin {error} is not installed") from error
    shares, known = {}, {name for job in trace for name in (job.user, job.account)}
    for item in filter(None, ascii_lower(shares_text).split(",")):
        if (match := re.fullmatch(r"(.+)=([0-9]{1,9})", item)) is None or match[1] not in known:
            raise click.UsageError(
                f"--shares {item}: expected NAME=NUMBER, where NAME is a user or account in the workload"
            )
        shares[match[1]] = int(match[2])
    click.echo(f"workload     {len(trace)} jobs" + f", excluding {skipped} with no run time" * bool(skipped))
    for line in replay_workload(config, trace, policies, shares):
        click.echo(line)
