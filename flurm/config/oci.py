"""A node's container runtime settings: from oci.conf, or else for an installed runc or crun."""

import shutil
from pathlib import Path

from flurm.config.slurmconf import parse_file
from flurm.config.slurmconf.companions import OCI_CONF

_DEFAULT_RUNTIMES = {"runc": "--rootless=true", "crun": "--cgroup-manager=disabled"}
"""Each runtime and the option that keeps its containers in the job's cgroup."""


def load_oci_settings(directory: str) -> dict[str, str]:
    """Return the settings of the oci.conf in `directory`, or defaults for an installed runtime.

    If containers cannot run, the result has only the key "fault", which holds the reason.
    """
    path = Path(directory, OCI_CONF.file)
    if not path.exists():
        for name, option in _DEFAULT_RUNTIMES.items():
            if program := shutil.which(name):
                return {"RunTimeRun": f"{program} {option} --root=%b/state run -b %b %n.%j.%s.%t"}
        return {
            "fault": (
                f"no container runtime on this node: {path} does not exist, and neither crun nor runc is installed"
            )
        }
    parsed = parse_file(str(path), OCI_CONF)
    settings = {setting.key: setting.value for setting in parsed.settings}
    if parsed.errors or "RunTimeRun" not in settings:
        return {
            "fault": str(parsed.errors[0])
            if parsed.errors
            else (f"flurmd needs RunTimeRun in {path} to run containers")
        }
    return settings
