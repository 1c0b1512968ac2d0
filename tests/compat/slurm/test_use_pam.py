"""UsePAM has the same effects under flurmd as under slurmd."""

import pytest

from tests.support.node.pam_stack import CALLS, HOOK, SHOW_SESSION, install_pam_stack
from tests.support.slurm.cluster import RealCluster
from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.waiting import until_loop
from tests.thorough import thorough_only

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(bool(skip_reason("22.05")), reason=str(skip_reason("22.05"))),
    thorough_only,
]

CONF = ("UsePAM=1", "PropagateResourceLimitsExcept=NOFILE")
SESSION = "333 444 0 5 0027 unset\n"
ONE_SESSION = "open_session slurm alice alice ctl 0\nclose_session slurm alice alice ctl 0\n"


@pytest.fixture(scope="module", params=[FlurmCluster, pytest.param(RealCluster, marks=thorough_only)])
def _cluster(request):
    with request.param("22.05", CONF) as cluster:
        install_pam_stack(cluster.sandbox)
        yield cluster


@pytest.fixture
def cluster(_cluster):
    yield _cluster
    _cluster.client(f"rm -f {HOOK}; " + until_loop('[ -z "$(squeue -h)" ]') + f"; : > {CALLS}")


def closed_sessions(cluster):
    assert cluster.client(until_loop(f"grep -q close {CALLS}")).exit == 0
    return cluster.sandbox.read(CALLS)


@pytest.mark.keys("UsePam")
def test_batch_script_gets_limits_and_priority_but_keeps_its_umask_and_environment(cluster):
    result = cluster.client(f"umask 027; sbatch -QW -o out --wrap '{SHOW_SESSION}'; cat out", "alice")
    assert (result.stdout, closed_sessions(cluster)) == (SESSION, ONE_SESSION)


def test_tasks_of_a_step_share_one_session(cluster):
    result = cluster.client(f"umask 027; srun -N1 -n2 sh -c '{SHOW_SESSION}'", "alice")
    assert (result.stdout, closed_sessions(cluster)) == (SESSION * 2, ONE_SESSION)


def test_propagated_limit_replaces_the_soft_limit_of_the_session(cluster):
    assert cluster.client("ulimit -Sn 100; srun --propagate=NOFILE sh -c 'ulimit -Sn'", "alice").stdout == "100\n"


def test_session_of_a_cancelled_job_is_closed(cluster):
    cluster.client("sbatch -Q --wrap 'scancel $SLURM_JOB_ID; sleep 600'", "alice")
    assert closed_sessions(cluster) == ONE_SESSION


def test_refused_step_fails_and_drains_no_node(cluster):
    cluster.sandbox.write(HOOK, "exit 1")
    result = cluster.client("srun echo ran", "alice")
    assert result.stdout == ""
    assert "task 0 launch failed: Slurmd could not execve job" in result.stderr
    assert cluster.client("sinfo -hR").stdout == ""


@pytest.mark.deselect(when=lambda _cluster: _cluster is RealCluster)
def test_user_is_told_of_a_refusal_and_the_batch_job_fails(cluster):
    """slurmd only logs the reason. It requeues a batch job and drains the node."""
    cluster.sandbox.write(HOOK, "exit 1")
    message = "UsePAM: cannot open a session of the PAM service slurm for alice: pam_open_session: System error"
    assert message in cluster.client("srun true", "alice").stderr
    result = cluster.client(f"FLURM_CONF={CLUSTER_DIR}/flurm.toml {PROGRAMS}/flurm srun true")
    assert result.exit and message.replace("alice", "root") in result.stderr
    result = cluster.client("sbatch -QW -J refused -o out --wrap true; cat out; squeue -htall -nrefused -o %T", "alice")
    assert message in result.stdout and result.stdout.endswith("\nFAILED\n")
    assert cluster.client("sinfo -hR").stdout == ""
