"""Keys of slurm.conf whose effect takes minutes, on real slurmctld 22.05 and on FLURM.

tests/core/test_site_keys.py has FLURM's half for every day, on a clock of its own.
"""

from __future__ import annotations

import time

import pytest

from tests.slurm.cluster import Cluster, RealCluster
from tests.slurm.flurm_cluster import FlurmCluster
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
CONF = ("OverTimeLimit=1", "MinJobAge=5", "ReturnToService=2")


def awaited(cluster: Cluster, command: str, text: str, patience_s: float) -> float:
    """The seconds until a command's output is `text`."""
    began_s = time.monotonic()
    while (seen := cluster.client(command).stdout.strip()) != text:
        assert time.monotonic() - began_s < patience_s, f"{command}: {seen!r}, not {text!r}"
        time.sleep(0.5)
    return time.monotonic() - began_s


@pytest.mark.parametrize("kind", [pytest.param(RealCluster, marks=pytest.mark.goldens), FlurmCluster])
def test_time_limits_memory_of_jobs_and_nodes_that_come_back(kind: type[Cluster]) -> None:
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with kind("22.05", CONF) as cluster:
        began_s = time.monotonic()
        limited = cluster.client("sbatch --parsable -t 1 -w n1 --wrap 'sleep 600'", "alice").stdout.strip()
        short = cluster.client("sbatch --parsable -w n2 --wrap true", "alice").stdout.strip()
        cluster.client("scontrol update nodename=n4 state=down reason=fan")
        assert cluster.client("sinfo -h -n n4 -o %T").stdout.split()[0] == "down"
        cluster.client("scontrol reconfigure")  # which has nodes register
        awaited(cluster, "sinfo -h -p long -n n4 -o %T", "idle", 60)
        awaited(cluster, f"squeue -h -t all -j {short} -o %T 2>/dev/null", "", 120)
        awaited(cluster, f"squeue -h -t all -j {limited} -o %T 2>/dev/null || echo gone", "gone", 200)
        assert time.monotonic() - began_s >= 120
