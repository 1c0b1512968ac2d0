"""The slurm.conf that a controller or a managed host writes to its state directory for local clients.

Slurm's commands find it through SLURM_CONF, and FLURM's through `flurm.config.discovery`. The host's system cluster
(started by root with no file or with /etc/flurm/flurm.toml) needs no SLURM_CONF. A symlink points to its file from the
location that Slurm's commands try when /etc/slurm/slurm.conf is missing.
"""

import contextlib
import os
import socket
from pathlib import Path

import msgspec
import structlog

from flurm.config import Config, render_slurm_conf
from flurm.config.directories import is_spare
from flurm.config.discovery import CLIENT_CONF, CONFIGLESS_SLURM_CONF
from flurm.config.drop_in import SYSTEM_SLURM_CONF
from flurm.config.job_context import started_in_job_comment
from flurm.config.load import SYSTEM_CONFIG_FILES
from flurm.config.managed.cache import CACHE_FILE, ClusterConfig
from flurm.net.hosts import local_address_for
from flurm.portable import trusted_paths
from flurm.storage.errors import StorageError
from flurm.storage.files import write_atomically

log = structlog.get_logger(__name__)


def write(config: Config) -> bool:
    """Write a slurm.conf for local clients into the state directory, and return whether that succeeded.

    A failure is only logged, because the cluster works without it.
    """
    path = Path(config.state_dir) / CLIENT_CONF
    text = render_slurm_conf(config) + _own_node_line(config) + started_in_job_comment()
    try:
        write_atomically(path, [text.encode()], 0o644, sync_name=False)
    except StorageError as error:
        log.warning(
            "cannot write the slurm.conf that local clients use to find this cluster", path=str(path), reason=str(error)
        )
        return False
    return True


def _own_node_line(config: Config) -> str:
    """Return the NodeName line by which pam_slurm_adopt and `scontrol listpids` learn the name of a joined node."""
    name = config.slurmd.node_name
    runs_jobs = config.host_role == "node" or config.is_automatic_host or is_spare(config.state_dir)
    if not runs_jobs or config.node(name) is not None or not config.controllers:
        return ""
    # Slurm's srun prefers this address to the controller's record, so it must be the one that the node registers.
    if (address := local_address_for(config.controllers[0].host)) is None:
        return ""
    hostname = socket.gethostname().partition(".")[0]
    return f"NodeName={name} NodeHostname={hostname} NodeAddr={address} Port={config.slurmd.slurmd_port}\n"


def write_cache(state_dir: str | Path, cluster: ClusterConfig) -> None:
    """Durably replace a managed host's copy of the cluster configuration. Raises StorageError."""
    write_atomically(Path(state_dir, CACHE_FILE), [msgspec.json.encode(cluster), b"\n"], 0o644)


def is_default_cluster(config: Config) -> bool:
    """Return whether Slurm's commands will find this cluster without SLURM_CONF."""
    is_system_cluster = os.geteuid() == 0 and config.source in (None, *SYSTEM_CONFIG_FILES)
    return is_system_cluster and not Path(SYSTEM_SLURM_CONF).exists() and not _is_link_path_taken(config)


def link(config: Config) -> None:
    """Link Slurm's configless slurm.conf path to this cluster's file, if it is the host's default."""
    if not is_default_cluster(config):
        return
    link_path = Path(CONFIGLESS_SLURM_CONF)
    try:
        os.close(trusted_paths.make_directory(link_path.parent))
        link_path.unlink(missing_ok=True)
        link_path.symlink_to(Path(config.state_dir) / CLIENT_CONF)
    except OSError as error:
        log.warning(
            "cannot link slurm.conf to its default location; Slurm's commands will need SLURM_CONF",
            path=CONFIGLESS_SLURM_CONF,
            reason=str(error),
        )


def unlink(config: Config) -> None:
    """Remove the symlink at Slurm's configless slurm.conf path, unless it belongs to another cluster."""
    link_path = Path(CONFIGLESS_SLURM_CONF)
    with contextlib.suppress(OSError):
        if link_path.is_symlink() and not _is_link_path_taken(config):
            link_path.unlink()
            link_path.parent.rmdir()
            link_path.parent.parent.rmdir()


def _is_link_path_taken(config: Config) -> bool:
    """Return whether Slurm's configless slurm.conf exists and is not a link to this cluster's file."""
    link_path, client_conf_path = Path(CONFIGLESS_SLURM_CONF), Path(config.state_dir) / CLIENT_CONF
    return link_path.exists() and not (link_path.is_symlink() and link_path.readlink() == client_conf_path)
