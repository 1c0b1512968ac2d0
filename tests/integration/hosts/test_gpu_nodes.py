"""The GPU health check and the GPU jobs of `flurm doctor --cluster`, on a joined node with simulated GPUs."""

import contextlib

import pynvml
import pytest

from tests.support.hosts.gpus import WITH_LIBRARIES, install_gpus
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.resources.mock_nvidia import HANGS
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
MISMATCH = pynvml.NVML_ERROR_LIB_RM_VERSION_MISMATCH
PASSED = "CUDA shows each job exactly its own device on GPU"


class Site:
    """A controller, and one node with three GPUs whose minor numbers are not in bus order."""

    def __init__(self, network):
        self.ctl, self.node = network.add("ctl"), network.add("node1")
        self.nvidia = install_gpus(self.node, 2, 0, 1)
        join = self.ctl.init().node
        self.ctl.check("flurm config set quarantine_check_interval=1 quarantine_check_timeout=5")
        self.node.check(r"mkdir -p /etc/flurm; printf '[flurm.slurmd]\ncpus = 4\n' > /etc/flurm/flurm.toml")
        self.node.check(f"{WITH_LIBRARIES} {join}")

    def state(self):
        return self.ctl.check("sinfo -h -n node1 -o '%t %G %E'").strip().replace("nvidia_a100-sxm4-40gb:", "")

    def wait_for(self, start):
        wait_until(lambda: self.state().startswith(start), TIMEOUT_S / 2)
        return self.state()

    def restart_node(self):
        self.node.spawn(f"{WITH_LIBRARIES} flurmd --foreground --replace", "/run/flurmd.log")

    def doctor(self, prefix=WITH_LIBRARIES):
        return " ".join(self.ctl.run(f"{prefix} flurm doctor --cluster", "alice").stdout.split())

    @contextlib.contextmanager
    def fault(self, **values):
        self.nvidia.set(**values)
        try:
            yield
        finally:
            self.nvidia.set(**dict.fromkeys(values, 0))


@pytest.fixture(scope="module")
def cluster():
    with Network() as network:
        yield Site(network)


@pytest.fixture
def site(cluster):
    """The site, whose node must be in service with all its GPUs before and after the test."""
    cluster.wait_for("idle gpu:3")
    yield cluster
    cluster.wait_for("idle gpu:3")


def test_joined_node_reports_its_temporary_disk(site):
    size_mib = site.node.check("python -c 'import shutil; print(shutil.disk_usage(\"/tmp\").total >> 20)'")
    assert site.ctl.check("sinfo -h -n node1 -o %d") == size_mib


def test_only_node_is_drained_after_a_driver_upgrade_and_keeps_its_gpus_when_reconfigured(site):
    with site.fault(nvmlInitWithFlags=MISMATCH):
        drained = site.wait_for("drain")
        assert drained.startswith("drain gpu:3 GPU health check failed: NVML failed (") and "mismatch" in drained
        site.ctl.check("scontrol reconfigure")
        log = site.node.path("/var/log/flurm/flurmd.log")
        wait_until(lambda: "node daemon reconfigured" in log.read_text().partition("no GPUs were detected")[2], 60)
        site.ctl.check("flurm nodes register-test node1")
        assert site.state() == drained


def test_hung_driver_drains_the_node_while_its_jobs_go_on(site):
    job_id = site.ctl.check("sbatch --parsable --gpus=1 -o /dev/null --wrap 'sleep 999'", "alice").strip()
    site.wait_for("mix")
    with site.fault(nvmlInitWithFlags=HANGS):
        assert "GPU health check failed: the NVIDIA driver did not respond" in site.wait_for("drng")
        assert site.ctl.check(f"srun --jobid={job_id} --overlap hostname", "alice") == "node1\n"
        site.ctl.check(f"scancel {job_id}")
        site.wait_for("drain")


def test_node_that_starts_with_a_broken_driver_returns_after_the_repair(site):
    with site.fault(nvmlInitWithFlags=MISMATCH):
        site.restart_node()
        site.wait_for("drain (null) gres/gpu count reported lower than before (0 < 3)")


def test_fatal_xid_drains_the_node_until_it_is_resumed(site):
    site.nvidia.log_xid(0, 31)
    site.nvidia.log_xid(1, 79)
    reason = "GPU health check failed: GPU 1 (0000:01:00.0) had Xid 79 (fell off the bus) and needs a reboot"
    assert site.wait_for("drain") == f"drain gpu:3 {reason}"
    site.ctl.check("flurm resume node1")
    site.nvidia.set(0, ecc=1)
    assert site.wait_for("drain").endswith("failed: GPU 0 (0000:00:00.0) has 1 uncorrected ECC errors")
    site.nvidia.set(0, ecc=0)
    site.node.check("> /dev/kmsg")


def test_doctor_checks_each_gpu(site):
    assert f"ok gpus {PASSED} 0-2 of node1" in site.doctor()


def test_doctor_names_the_gpus_that_are_busy(site):
    site.ctl.check("salloc --no-shell --gpus=1 -c1", "bob")
    report = site.doctor()
    site.ctl.check("scancel -u bob")
    assert f"{PASSED} 1-2 of node1" in report and "not checked: GPU 0 of node1 (busy)" in report


def test_doctor_checks_gpus_together_if_cores_are_short(site):
    site.ctl.check("salloc --no-shell -c2", "bob")
    report = site.doctor()
    site.ctl.check("scancel -u bob")
    assert f"{PASSED} 0-2 of node1" in report


@pytest.mark.parametrize(
    ("fault", "problem"),
    [
        ({"ignores_variable": 1}, "CUDA shows the job on GPU 0 of node1 3 devices instead of 1"),
        ({"reverses_order": 1}, "CUDA shows the job on GPU 0 of node1 another device (0000:02:00.0)"),
        ({"cuInit": 803}, "on GPU 0 of node1, cuInit failed with CUDA_ERROR_SYSTEM_DRIVER_MISMATCH"),
    ],
)
def test_doctor_finds_jobs_that_cannot_use_their_gpu(site, fault, problem):
    with site.fault(**fault):
        report = site.doctor()
    assert f"failure gpus {problem}" in report and PASSED not in report


def test_doctor_does_not_pass_gpus_without_cuda(site):
    assert "warning gpus not checked: the GPUs of node1 (libcuda.so.1 was not found)" in site.doctor(prefix="")
