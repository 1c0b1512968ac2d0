"""The slurm.conf that a controller leaves for clients on its machine, in its state directory.

Slurm's own commands take it by SLURM_CONF, FLURM's by the rules of `flurm.config.nearby`. The cluster of the machine,
which root has started without a file or with /etc/flurm/flurm.toml, is found without SLURM_CONF too: a link leads to
the file from where Slurm's commands look when there is no /etc/slurm/slurm.conf.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import structlog

from flurm.config import Config, render_slurm_conf
from flurm.config.drop_in import STANDARD_FILE
from flurm.config.in_jobs import started_in
from flurm.config.load import STANDARD_FILES
from flurm.config.nearby import CLIENT_CONF, SENT_FILE
from flurm.storage import trusted_paths
from flurm.storage.errors import StorageError
from flurm.storage.files import write_atomically

__all__ = ["is_found", "link", "unlink", "write"]

log = structlog.get_logger(__name__)


def write(config: Config) -> None:
    """Say how this cluster is reached. Raises nothing: the cluster works without it."""
    path = Path(config.state_dir) / CLIENT_CONF
    text = render_slurm_conf(config) + started_in()
    try:
        write_atomically(path, [text.encode()], 0o644, sync_name=False)
    except StorageError as error:
        log.warning(
            "cannot write the slurm.conf that local clients use to find this cluster", path=str(path), reason=str(error)
        )


def is_found(config: Config) -> bool:
    """Whether Slurm's commands find the cluster that this process starts without being told of it."""
    is_machines = os.geteuid() == 0 and config.source in (None, *STANDARD_FILES)
    return is_machines and not Path(STANDARD_FILE).exists() and not _is_anothers(config)


def link(config: Config) -> None:
    """Have Slurm's commands find this cluster, where it is the machine's and no other slurm.conf is there."""
    if not is_found(config):
        return
    place = Path(SENT_FILE)
    try:
        os.close(trusted_paths.make_directory(place.parent))
        place.unlink(missing_ok=True)
        place.symlink_to(Path(config.state_dir) / CLIENT_CONF)
    except OSError as error:
        log.warning(
            "cannot link slurm.conf to its default location; Slurm's commands will need SLURM_CONF",
            path=SENT_FILE,
            reason=str(error),
        )


def unlink(config: Config) -> None:
    """Take the link away, if it leads here."""
    place = Path(SENT_FILE)
    with contextlib.suppress(OSError):
        if place.is_symlink() and not _is_anothers(config):
            place.unlink()
            place.parent.rmdir()
            place.parent.parent.rmdir()


def _is_anothers(config: Config) -> bool:
    """Whether there is a file where the link belongs that is not this cluster's."""
    place, own = Path(SENT_FILE), Path(config.state_dir) / CLIENT_CONF
    return place.exists() and not (place.is_symlink() and place.readlink() == own)
