"""`flurm simulate --workload`: jobs of the past on the cluster of a configuration."""

from __future__ import annotations

import re
from pathlib import Path

import click

from actors.sched_plugin import installed, policies_of
from flurm.cli.common import read_config
from flurm.config import ConfigError, load
from flurm.core.records.case import lowered
from flurm.simulation.workload import traces
from flurm.simulation.workload.trial import trial


def replay(path: Path, config_path: Path | None, shares_text: str) -> None:
    """Print what comes of it under a flurm.toml or a slurm.conf."""
    try:
        is_slurms = config_path is not None and config_path.suffix == ".conf"
        config = load(None, overrides={"slurm_conf": str(config_path)}) if is_slurms else read_config(config_path)
        trace, left_out = traces.read(path)
        policies = policies_of(config.scheduler_plugins, installed())
    except traces.NoTrace as error:
        raise click.ClickException(f"{path}: {error}") from error
    except ConfigError as error:
        raise click.ClickException(str(error)) from error
    except KeyError as error:
        raise click.ClickException(f"scheduler plugin {error} is not installed") from error
    shares, known = {}, {name for each in trace for name in (each.user, each.account)}
    for word in filter(None, lowered(shares_text).split(",")):
        if (found := re.fullmatch(r"(.+)=([0-9]{1,9})", word)) is None or found[1] not in known:
            raise click.UsageError(
                f"--shares {word}: expected NAME=NUMBER, where NAME is a user or account in the workload"
            )
        shares[found[1]] = int(found[2])
    click.echo(f"workload     {len(trace)} jobs" + f", excluding {left_out} with no run time" * bool(left_out))
    for line in trial(config, trace, policies, shares):
        click.echo(line)
