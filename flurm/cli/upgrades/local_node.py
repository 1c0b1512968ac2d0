"""The options with which `flurm upgrade` and `flurm versions` address the flurmd on this host."""

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import click

from flurm.config import ConfigError, find_config_file, load
from flurm.config.roles import ConfigRole
from flurm.node.daemon_startup import SpoolLock, local_spool_dir
from flurm.otp.upgrade import UpgradeError


def node_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add --node and --spool-dir to a command."""
    spool_dir = click.option(
        "--spool-dir",
        type=click.Path(file_okay=False, path_type=Path),
        help="Spool directory of the node daemon, if flurm.toml does not set it. Implies --node.",
    )
    node = click.option("--node", is_flag=True, help="Act on this host's node daemon instead of the controller.")
    return node(spool_dir(command))


@contextlib.contextmanager
def local_node(config_path: Path | None, spool_dir: Path | None) -> Iterator[Path]:
    """Yield the spool directory of the running flurmd, and turn the errors of requests to it into ClickException."""
    try:
        spool_dir = spool_dir or local_spool_dir(load(config_path or find_config_file(), role=ConfigRole.NODE))
        if spool_dir.exists() and not os.access(spool_dir, os.W_OK):
            raise click.ClickException(f"only root and the owner of {spool_dir} may send requests to its node daemon")
        if not SpoolLock(spool_dir).is_held():
            raise click.ClickException(f"no flurmd is running on {spool_dir}; pass its --spool-dir (SlurmdSpoolDir)")
        yield spool_dir
    except (ConfigError, UpgradeError, OSError) as error:
        raise click.ClickException(str(error)) from error
