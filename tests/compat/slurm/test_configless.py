"""Configless mode: FLURM serves slurm.conf to slurmd 22.05 and clients, and resends it on changes."""

import shutil
from collections.abc import Iterator

import pytest

from tests.support.slurm.flurm_cluster import start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import submit, wait_for_file_text, wait_for_job_state, wait_for_node_state
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf

pytestmark = pytest.mark.slurm

CONF_DIR = f"{CLUSTER_DIR}/site"
SPOOL = f"{CLUSTER_DIR}/spool.n3"
CONF = slurm_conf() + "Include more.conf\n"


@pytest.fixture(scope="module")
def sandbox() -> Iterator[Sandbox]:
    """Start a controller whose config files are outside Slurm's default paths, and a configless slurmd."""
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    with Sandbox() as box:
        box.run(["mkdir", "-p", CONF_DIR, "/run/slurm", f"{CLUSTER_DIR}/spool.n3"])
        box.write(f"{CONF_DIR}/slurm.conf", CONF + "SlurmctldParameters=enable_configless\n")
        box.write(f"{CONF_DIR}/more.conf", "KillWait=3\n")
        box.write(f"{CONF_DIR}/cgroup.conf", "CgroupPlugin=cgroup/v1\n")
        start_flurm(box, "", nodes=(), slurm_conf_path=f"{CONF_DIR}/slurm.conf")
        wait_for_file_text(box, f"{CLUSTER_DIR}/flurm.out.log", "FLURM serves")  # slurmd requests its files only once.
        box.spawn(
            ["slurmd", "-D", "-vvv", "-N", "n3", "--conf-server", "127.0.0.1:6817"],
            f"{CLUSTER_DIR}/real-n3.out.log",
        )
        wait_for_node_state(box, "n3")
        yield box


@pytest.mark.keys("SlurmctldParameters.enable_configless")
def test_configless_slurmd_fetches_config_and_runs_batch_job(sandbox: Sandbox) -> None:
    assert sandbox.read(f"{SPOOL}/conf-cache/more.conf") == "KillWait=3\n", "included files must be cached too"
    assert sandbox.read(f"{SPOOL}/conf-cache/cgroup.conf") == "CgroupPlugin=cgroup/v1\n"
    job = submit(sandbox, "-w n3", "echo $SLURMD_NODENAME; squeue -h -j $SLURM_JOB_ID -o %T; exit 5")
    wait_for_job_state(sandbox, job, "FAILED")
    assert sandbox.read(f"/mnt/alice/slurm-{job}.out") == "n3\nRUNNING\n", "squeue in the job has no file either"


def test_reconfigure_sends_new_files_to_slurmd(sandbox: Sandbox) -> None:
    sandbox.write(f"{CONF_DIR}/more.conf", "KillWait=4\nMaxJobCount=777\n")
    sandbox.write(f"{CONF_DIR}/gres.conf", "# none\n")
    result = sandbox.run("scontrol reconfigure")
    assert (result.exit, result.stderr) == (0, "")
    wait_for_file_text(sandbox, f"{SPOOL}/conf-cache/more.conf", "MaxJobCount=777")
    wait_for_file_text(sandbox, f"{SPOOL}/conf-cache/gres.conf", "# none")
    assert "MaxJobCount             = 777" in sandbox.run("scontrol show config").stdout


def test_config_is_not_served_without_enable_configless(sandbox: Sandbox) -> None:
    sandbox.write(f"{CONF_DIR}/slurm.conf", CONF)
    assert sandbox.run("scontrol reconfigure").exit == 0
    refused = sandbox.run("timeout 20 slurmd -D -N n4 --conf-server 127.0.0.1:6817")
    assert refused.exit not in (0, 124), refused
    assert "ConfigLess mode is disabled" in refused.stdout + refused.stderr, refused
