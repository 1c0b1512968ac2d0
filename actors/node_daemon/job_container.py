"""Which folders each job has for itself on a node: JobContainerType or NamespaceType, and job_container.conf."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from flurm.config.errors import ConfigError
from flurm.config.records import Config
from flurm.config.slurmconf import Setting, read
from flurm.config.slurmconf.companions import JOB_CONTAINER_CONF
from flurm.node.cards.conf import listed

__all__ = ["private_dirs"]

_SHARED_MEMORY = "/dev/shm"  # noqa: S108 the job's
_USUAL = f"/tmp,{_SHARED_MEMORY}"  # noqa: S108 the job's


def private_dirs(config: Config, conf_dir: str, node: str, host: str) -> dict[str, str]:
    """Each folder, and below which one it is kept: BasePath, or without one the folder itself. Raises ConfigError."""
    if not (config.namespace_type or config.job_container_type or "").endswith("tmpfs"):
        return {}
    path, said = Path(conf_dir, JOB_CONTAINER_CONF.file), dict[str, str]()
    if path.exists():
        parsed = read(str(path), JOB_CONTAINER_CONF).checked()
        lines = parsed.records.get("NodeName", ())
        own = [each.settings for each in lines if node in listed(each.name)]
        said = {key: each.value for settings in (parsed.last(), *own) for key, each in settings.items()}
        if not own and "BasePath" not in said and any(_has_base(each.settings) for each in lines):
            return {}  # the file is for other nodes
    base = said.get("BasePath", "").replace("%n", node).replace("%h", host)
    named = [] if base.lower() == "none" else said.get("Dirs", _USUAL).split(",")
    folders = [os.path.normpath(each) for each in named if each]
    if folders and base and said.get("AutoBasePath", "").lower() in ("yes", "true", "1"):
        try:
            Path(base).mkdir(0o755, parents=True, exist_ok=True)
        except OSError as error:
            raise ConfigError(str(error.strerror), file=str(path), key="BasePath", value=base) from error
    for each in folders:
        if Path(config.spool_dir_of(node, host)).is_relative_to(each):
            raise ConfigError(
                "this directory contains the spool directory, which a private mount would hide from jobs",
                file=str(path),
                key="Dirs",
                value=each,
            )
    return {each: base if base and each != _SHARED_MEMORY else each for each in folders}


def _has_base(settings: Mapping[str, Setting]) -> bool:
    return "BasePath" in settings and settings["BasePath"].value.lower() != "none"
