"""Check whether this host can run tests with real Slurm programs."""

import os
import shutil

from tests.support.slurm import chroots, flurm_cluster


def skip_reason(release: str) -> str | None:
    """Return why this host cannot run scenarios with the clients of `release`, or None if it can."""
    if os.geteuid() != 0:
        return "needs root to create namespaces and users"
    for program in ("sbatch", "munged", "unshare", "nsenter", "ip"):
        if shutil.which(program) is None:
            return f"{program} is not installed (slurm-client, munge, util-linux, iproute2)"
    if not flurm_cluster.is_flurm_installed():
        return "flurm and flurmd are not installed beside this python"
    if release != "22.05" and not (root := chroots.BY_RELEASE[release]).is_ready():
        return f"no Slurm {release} in {root.directory()}: python -m tests.support.slurm.chroots makes it"
    return None
