"""How a node runs containers: as its oci.conf says, and without one by the crun or runc that it has."""

from __future__ import annotations

import shutil
from pathlib import Path

from flurm.config.slurmconf import read
from flurm.config.slurmconf.companions import OCI_CONF

__all__ = ["runtime_in"]

_USUAL = {"runc": "--rootless=true", "crun": "--cgroup-manager=disabled"}
"""With what they leave a container in its job's control group."""


def runtime_in(directory: str) -> dict[str, str]:
    """The settings of the oci.conf there, by key; under "fault" why no container can be run."""
    path = Path(directory, OCI_CONF.file)
    if not path.exists():
        for name, option in _USUAL.items():
            if program := shutil.which(name):
                return {"RunTimeRun": f"{program} {option} --root=%b/state run -b %b %n.%j.%s.%t"}
        return {
            "fault": (
                f"no container runtime on this node: {path} does not exist, and neither crun nor runc is installed"
            )
        }
    parsed = read(str(path), OCI_CONF)
    settings = {each.key: each.value for each in parsed.settings}
    if parsed.faults or "RunTimeRun" not in settings:
        return {
            "fault": str(parsed.faults[0])
            if parsed.faults
            else (f"flurmd needs RunTimeRun in {path} to run containers")
        }
    return settings
