"""slurm.conf settings that take minutes to have an effect, on both slurmctld 22.05 and FLURM.

`tests.unit.core.test_slurm_conf_options` checks FLURM's side in the default test run, using virtual time.
"""

import time

import pytest

from tests.support.slurm.cluster import RealCluster, SandboxCluster
from tests.support.slurm.flurm_cluster import FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
CONF = ("OverTimeLimit=1", "MinJobAge=5", "ReturnToService=2")


def wait_for_output(cluster: SandboxCluster, command: str, text: str, timeout_s: float) -> float:
    """Wait until a command prints exactly `text`, and return the elapsed seconds."""
    start_s = time.monotonic()
    while (output := cluster.client(command).stdout.strip()) != text:
        assert time.monotonic() - start_s < timeout_s, f"{command}: {output!r}, not {text!r}"
        time.sleep(0.5)
    return time.monotonic() - start_s


@pytest.mark.parametrize("cluster_class", [pytest.param(RealCluster, marks=pytest.mark.goldens), FlurmCluster])
def test_over_time_limit_min_job_age_and_return_to_service(cluster_class: type[SandboxCluster]) -> None:
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with cluster_class("22.05", CONF) as cluster:
        start_s = time.monotonic()
        limited = cluster.client("sbatch --parsable -t 1 -w n1 --wrap 'sleep 600'", "alice").stdout.strip()
        short = cluster.client("sbatch --parsable -w n2 --wrap true", "alice").stdout.strip()
        cluster.client("scontrol update nodename=n4 state=down reason=fan")
        assert cluster.client("sinfo -h -n n4 -o %T").stdout.split()[0] == "down"
        cluster.client("scontrol reconfigure")  # Makes the nodes register.
        wait_for_output(cluster, "sinfo -h -p long -n n4 -o %T", "idle", 60)
        wait_for_output(cluster, f"squeue -h -t all -j {short} -o %T 2>/dev/null", "", 120)
        wait_for_output(cluster, f"squeue -h -t all -j {limited} -o %T 2>/dev/null || echo gone", "gone", 200)
        assert time.monotonic() - start_s >= 120
