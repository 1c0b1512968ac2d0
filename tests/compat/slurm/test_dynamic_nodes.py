"""Dynamic nodes with Debian's `slurmd -Z` 22.05: joining, running jobs, deletion and rejoining."""

import shutil
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import submit, wait_for_file_text, wait_for_job_state, wait_for_node_state
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

DYNAMIC_CONF = "MaxNodeCount=8\nTreeWidth=65533\nNodeSet=late Feature=x\nPartitionName=late Nodes=late\n"
"""slurmd 22.05 refuses to run as a dynamic node without a large TreeWidth."""


def make_conf() -> str:
    return slurm_conf().replace("PartitionName=debug Nodes=n[1-4]", "PartitionName=debug Nodes=ALL") + DYNAMIC_CONF


@pytest.fixture(scope="module")
def sandbox() -> Iterator[Sandbox]:
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    with Sandbox() as box:
        start_flurm(box, make_conf(), nodes=("n1",))
        box.write("/etc/slurm/cgroup.conf", "CgroupPlugin=cgroup/v1\n")
        box.run(["mkdir", "-p", f"{CLUSTER_DIR}/spool.dyn1"])
        wait_for_node_state(box, "n1")
        yield box


def start_dynamic(sandbox: Sandbox, line: str) -> subprocess.Popen[bytes]:
    args = ["slurmd", "-D", "-vvv", "-Z", "-N", "dyn1", "--conf", line]
    return sandbox.spawn(args, f"{CLUSTER_DIR}/real-dyn1.out.log")


def stop_dynamic(sandbox: Sandbox, daemon: subprocess.Popen[bytes]) -> None:
    assert sandbox.run(f"kill $(cat {CLUSTER_DIR}/slurmd.dyn1.pid)").exit == 0
    daemon.wait(20)


def show_dynamic_node(sandbox: Sandbox) -> str:
    return sandbox.run("scontrol -o show node dyn1").stdout


def test_dynamic_node_joins_runs_jobs_and_rejoins_after_deletion(sandbox: Sandbox) -> None:
    daemon = start_dynamic(sandbox, "Feature=x,y Weight=7")
    wait_for_node_state(sandbox, "dyn1")
    for expected in ("State=IDLE+DYNAMIC_NORM", "AvailableFeatures=x,y", "Weight=7", "Partitions=debug,late"):
        assert expected in show_dynamic_node(sandbox)
    job = submit(sandbox, "-p late", "echo on $SLURMD_NODENAME; sleep 60")
    wait_for_file_text(sandbox, f"/mnt/alice/slurm-{job}.out", "on dyn1")

    refused = sandbox.run("scontrol delete nodename=dyn1")
    assert (refused.exit, refused.stdout + refused.stderr) == (
        1, "scontrol: error: failed to delete nodes dyn1\ndelete_node nodename=dyn1: Requested nodes are busy\n"
    )  # fmt: skip
    assert sandbox.run(f"scancel {job}", "alice").exit == 0
    wait_for_node_state(sandbox, "dyn1")
    deletion = sandbox.run("scontrol delete nodename=dyn1")
    assert (deletion.exit, deletion.stdout + deletion.stderr) == (0, "")
    assert "dyn1 not found" in show_dynamic_node(sandbox)
    stop_dynamic(sandbox, daemon)

    daemon = start_dynamic(sandbox, "CPUs=1 RealMemory=300")
    wait_for_node_state(sandbox, "dyn1")
    assert "CPUTot=1" in show_dynamic_node(sandbox) and "RealMemory=300" in show_dynamic_node(sandbox)
    job = submit(sandbox, "-w dyn1", "echo again")
    wait_for_job_state(sandbox, job, "COMPLETED")
    stop_dynamic(sandbox, daemon)


def test_scontrol_creates_nodes_and_reports_errors(sandbox: Sandbox) -> None:
    def scontrol(command: str, user: str = "root") -> str:
        result = sandbox.run(f"scontrol {command}", user)
        return result.stdout + result.stderr

    assert scontrol("create nodename=c1 state=cloud cpus=4 feature=x") == ""
    assert "State=IDLE+CLOUD+DYNAMIC_NORM+POWERED_DOWN" in scontrol("-o show node c1")
    assert scontrol("create nodename=f1 state=future") == ""
    assert "f1" not in sandbox.run("sinfo -N").stdout
    assert "c1" in sandbox.run("sinfo -h -p late -o %N").stdout
    state_error = "Error creating the node(s): Invalid node state specified"
    state_hint = "scontrol: error: Only State=FUTURE and State=CLOUD allowed for nodes created by scontrol"
    assert scontrol("create nodename=g1 cpus=4") == f"{state_hint}\n{state_error}\n"
    assert scontrol("create nodename=g1 bogus=4 state=future") == (
        "scontrol: error: Failed to parse nodeline 'nodename=g1 bogus=4 state=future': "
        "bogus = '4': unknown key in a NodeName line\n"
        "Error creating the node(s): Unspecified error\n"
    )
    assert scontrol("create nodename=g1 state=future", "alice") == "Error creating the node(s): Invalid user id\n"
    assert scontrol("delete nodename=nope") == (
        "scontrol: error: failed to delete nodes nope\ndelete_node nodename=nope: Invalid node name specified\n"
    )
    assert scontrol("delete nodename=c1,f1") == ""


def test_flurm_scontrol_reports_same_node_errors_as_slurm(sandbox: Sandbox) -> None:
    for args in (
        "delete nodename=nope",
        "delete nodename=",
        "create nodename=g1 cpus=2",
        "create nodename=n1 state=future",
    ):
        slurm_result = sandbox.run(f"scontrol {args}")
        flurm_result = sandbox.run(f"FLURM_CONF={CLUSTER_DIR}/flurm.toml {PROGRAMS / 'flurm'} scontrol {args}")
        assert (flurm_result.exit, flurm_result.stdout, flurm_result.stderr) == (
            slurm_result.exit,
            slurm_result.stdout,
            slurm_result.stderr,
        )
        assert flurm_result.exit == 1
