"""The configuration of private job directories: JobContainerType or NamespaceType, and job_container.conf."""

import os
from collections.abc import Mapping
from pathlib import Path

from flurm.config.errors import ConfigError
from flurm.config.records import Config
from flurm.config.slurmconf import Setting, parse_file
from flurm.config.slurmconf.companions import JOB_CONTAINER_CONF
from flurm.node.gres.conf import expand_setting

_SHARED_MEMORY = "/dev/shm"  # noqa: S108  # Private to the job.
_DEFAULT_DIRS = f"/tmp,{_SHARED_MEMORY}"  # noqa: S108  # Private to the job.


def private_dir_bases(config: Config, conf_dir: str, node: str, host: str) -> dict[str, str]:
    """Map each job_container/tmpfs mount point on this node to the directory that stores its data.

    That directory is BasePath, or the mount point itself for /dev/shm or if there is no BasePath. Raises ConfigError.
    """
    if not (config.namespace_type or config.job_container_type or "").endswith("tmpfs"):
        return {}
    path = Path(conf_dir, JOB_CONTAINER_CONF.file)
    if (values := _read_node_settings(path, node)) is None:
        return {}
    base = values.get("BasePath", "").replace("%n", node).replace("%h", host)
    dir_names = [] if base.lower() == "none" else values.get("Dirs", _DEFAULT_DIRS).split(",")
    directories = [os.path.normpath(entry) for entry in dir_names if entry]
    if directories and base and values.get("AutoBasePath", "").lower() in ("yes", "true", "1"):
        try:
            Path(base).mkdir(0o755, parents=True, exist_ok=True)
        except OSError as error:
            raise ConfigError(str(error.strerror), file=str(path), key="BasePath", value=base) from error
    for entry in directories:
        if Path(config.node_spool_dir(node, host)).is_relative_to(entry):
            raise ConfigError(
                "this directory contains the spool directory, which a private mount would hide from jobs",
                file=str(path),
                key="Dirs",
                value=entry,
            )
    return {entry: base if base and entry != _SHARED_MEMORY else entry for entry in directories}


def _read_node_settings(path: Path, node: str) -> dict[str, str] | None:
    """Return a node's settings in job_container.conf, or None if the file applies only to other nodes."""
    if not path.exists():
        return {}
    parsed = parse_file(str(path), JOB_CONTAINER_CONF).require_valid()
    lines = parsed.records.get("NodeName", ())
    node_settings = [entry.settings for entry in lines if node in expand_setting(entry.name)]
    values = {
        key: entry.value
        for settings in (parsed.effective_settings(), *node_settings)
        for key, entry in settings.items()
    }
    if not node_settings and "BasePath" not in values and any(_has_base_path(entry.settings) for entry in lines):
        return None
    return values


def _has_base_path(settings: Mapping[str, Setting]) -> bool:
    """Return whether a job_container.conf line sets a BasePath other than "none"."""
    return "BasePath" in settings and settings["BasePath"].value.lower() != "none"
