"""Licenses, tree topology and `scontrol notify` with Slurm's clients.

The expected output comes from slurmctld 22.05 and 24.11, which agree for this configuration.
"""

import time
from collections.abc import Iterator

import pytest

from tests.support.slurm.flurm_cluster import FlurmCluster, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import wait_for_file_text
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

CONF = slurm_conf() + "Licenses=matlab:4,ansys:2\nTopologyPlugin=topology/tree\n"
TOPOLOGY = """\
SwitchName=top Switches=s2,s1
SwitchName=s2 Nodes=n4,n3 LinkSpeed=7
SwitchName=s1 Nodes=n[1-2]
"""
SWITCHES = """\
SwitchName=top Level=1 LinkSpeed=1 Nodes=n[1-4] Switches=s2,s1
SwitchName=s2 Level=0 LinkSpeed=7 Nodes=n4,n3
SwitchName=s1 Level=0 LinkSpeed=1 Nodes=n[1-2]
"""
LICENSES = """\
LicenseName=ansys
    Total=2 Used=0 Free=2 Reserved=0 Remote=no
LicenseName=matlab
    Total=4 Used={used} Free={free} Reserved=0 Remote=no
"""


class LicenseTopologyCluster(FlurmCluster):
    """The standard test cluster with licenses and a switch tree."""

    def start(self) -> None:
        self.sandbox.write("/etc/slurm/topology.conf", TOPOLOGY)
        self.flurm = start_flurm(self.sandbox, CONF)

    def submit(self, options: str, command: str = "sleep 60") -> str:
        result = self.client(f"sbatch --parsable {options} --wrap '{command}'", user="alice")
        assert result.exit == 0, result
        return result.stdout.strip()

    def wait_for_squeue(self, job: str, line: str, fields: str = "%T %r") -> None:
        deadline = time.monotonic() + 20
        while (actual := self.client(f"squeue -h -t all -j {job} -o '{fields}'").stdout.strip()) != line:
            assert time.monotonic() < deadline, (job, actual, line)
            time.sleep(0.05)


@pytest.fixture(scope="module", params=["22.05", "24.11"])
def site(request: pytest.FixtureRequest) -> Iterator[LicenseTopologyCluster]:
    if reason := skip_reason(request.param):
        pytest.skip(reason)
    with LicenseTopologyCluster(request.param) as cluster:
        yield cluster
        assert cluster.flurm.controller.poll() is None


def test_jobs_wait_for_licenses_and_scontrol_counts_them(site: LicenseTopologyCluster) -> None:
    first, second = (site.submit("-o /dev/null -L matlab:3") for _ in range(2))
    site.wait_for_squeue(first, "RUNNING None")
    site.wait_for_squeue(second, "PENDING Licenses")
    assert site.client("scontrol show licenses").stdout == LICENSES.format(used=3, free=1)
    site.client(f"scancel {first}")
    site.wait_for_squeue(second, "RUNNING None")
    site.client(f"scancel {second}")
    site.wait_for_squeue(second, "CANCELLED None")
    assert site.client("scontrol show licenses").stdout == LICENSES.format(used=0, free=4)


@pytest.mark.parametrize("licenses", ["matlab:5", "nope", "matlab:x"])
def test_invalid_license_request_is_rejected(site: LicenseTopologyCluster, licenses: str) -> None:
    refused = site.client(f"sbatch -L {licenses} --wrap true", user="alice")
    assert (refused.exit, refused.stdout) == (1, "")
    assert refused.stderr == "sbatch: error: Batch job submission failed: Invalid license specification\n"


def test_job_is_placed_under_one_switch_and_scontrol_shows_topology(site: LicenseTopologyCluster) -> None:
    assert site.client("scontrol show topology").stdout == SWITCHES
    assert site.client("scontrol show topology n1").stdout == "".join(SWITCHES.splitlines(keepends=True)[::2])
    wide = site.submit("-o /dev/null -N 3 --switches=1@10:00")
    pair = site.submit("-o /dev/null -N 2 --switches=1@10:00")
    site.wait_for_squeue(pair, "RUNNING n[3-4]", "%T %N")
    site.wait_for_squeue(wide, "PENDING Resources")
    assert "Switches=1@00:05:00" in site.client(f"scontrol show job {wide}").stdout, "max_switch_wait is 300 s"
    site.client(f"scancel {wide} {pair}")
    site.wait_for_squeue(pair, "CANCELLED None")
    assert site.client("srun -w n3 printenv SLURM_TOPOLOGY_ADDR_PATTERN").stdout == "switch.switch.node\n"


def test_scontrol_notify_reaches_running_job_of_same_user(site: LicenseTopologyCluster) -> None:
    job = site.submit("-o /mnt/alice/heard")
    site.wait_for_squeue(job, "RUNNING None")
    assert site.client(f"scontrol notify {job} hello big world", user="alice").exit == 0
    wait_for_file_text(site.sandbox, "/mnt/alice/heard", "hello big world")
    refused = site.client(f"scontrol notify {job} hello", user="bob")
    assert (refused.exit, refused.stderr) == (1, "job notify failure: Invalid user id\n")
    site.client(f"scancel {job}")
    site.wait_for_squeue(job, "CANCELLED None")
    after_end = site.client(f"scontrol notify {job} hello", user="alice")
    assert after_end.stderr == "job notify failure: Job/step already completing or completed\n"


def test_reconfigure_updates_licenses_and_topology_unless_invalid(site: LicenseTopologyCluster) -> None:
    site.sandbox.write("/etc/slurm/slurm.conf", CONF.replace("matlab:4", "matlab:6"))
    site.sandbox.write("/etc/slurm/topology.conf", "SwitchName=all Nodes=n[1-4]\n")
    assert site.client("scontrol reconfigure").exit == 0
    assert site.client("scontrol show topology").stdout == "SwitchName=all Level=0 LinkSpeed=1 Nodes=n[1-4]\n"
    assert "Total=6 Used=0 Free=6" in site.client("scontrol show licenses").stdout
    site.sandbox.write("/etc/slurm/slurm.conf", CONF)
    site.sandbox.write("/etc/slurm/topology.conf", "SwitchName=all Switches=none\n")
    assert site.client("scontrol reconfigure").exit == 1
    assert site.client("scontrol show topology").stdout == "SwitchName=all Level=0 LinkSpeed=1 Nodes=n[1-4]\n"
    assert "Total=6 Used=0 Free=6" in site.client("scontrol show licenses").stdout
