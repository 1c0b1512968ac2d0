"""Runs jobs with Slurm's own clients and slurmctld on flurmd nodes, in private namespaces."""

import time

import pytest

from tests.support.flurmd.slurmctld_cluster import RELEASES, TIMEOUT_S, needs_slurmctld, start_slurmctld_with_flurmd
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only

pytestmark = [*needs_slurmctld, thorough_only]


@pytest.fixture(scope="module", params=RELEASES)
def slurm(request):
    with start_slurmctld_with_flurmd(request.param) as cluster:
        yield cluster


def test_a_wrapped_command_runs_and_leaves_nothing_behind(slurm):
    job = slurm.submit("-o out --wrap 'echo hello from $SLURMD_NODENAME; exit 3'")
    output = slurm.await_state(job, "FAILED")
    assert "ExitCode=3:0" in output
    assert slurm.client("cat /mnt/alice/out").stdout == "hello from n1\n"
    slurm.wait_until_idle(TIMEOUT_S)


def test_cancelled_job_gets_notice_in_output(slurm):
    job = slurm.submit("-o cancelled --wrap 'echo begun; sleep 600'")
    slurm.await_text("/mnt/alice/cancelled", "begun")
    assert slurm.client(f"scancel {job}", user="alice").exit == 0
    assert "ExitCode=0:15" in slurm.await_state(job, "CANCELLED")
    slurm.wait_until_idle(TIMEOUT_S)
    assert f"slurmstepd: error: *** JOB {job} ON n1 CANCELLED AT 20" in slurm.client("cat /mnt/alice/cancelled").stdout


def test_a_signal_and_a_message_reach_the_script(slurm):
    script = 'trap "echo got it" USR1; echo begun; while :; do sleep 0.1; done'
    job = slurm.submit(f"-o signalled --wrap '{script}'")
    slurm.await_text("/mnt/alice/signalled", "begun")
    slurm.client(f"scontrol notify {job} hello there", user="alice")
    slurm.await_text("/mnt/alice/signalled", "slurmstepd: error: hello there")
    slurm.client(f"scancel -b -s USR1 {job}", user="alice")
    slurm.await_text("/mnt/alice/signalled", "got it")
    slurm.client(f"scontrol suspend {job}")
    slurm.await_state(job, "SUSPENDED")
    slurm.client(f"scontrol resume {job}")
    slurm.await_state(job, "RUNNING")
    slurm.client(f"scontrol requeue {job}", user="alice")
    slurm.await_text("/mnt/alice/signalled", "DUE TO JOB REQUEUE")
    slurm.client(f"scancel {job}", user="alice")
    slurm.wait_until_idle(TIMEOUT_S)


def test_a_job_on_all_nodes_is_ended_on_all_nodes(slurm):
    job = slurm.submit("-N 4 -o wide --wrap 'echo $SLURM_JOB_NODELIST'")
    slurm.await_state(job, "COMPLETED")
    slurm.wait_until_idle(TIMEOUT_S)
    assert slurm.client("cat /mnt/alice/wide").stdout == "n[1-4]\n"


def test_a_job_survives_its_killed_node_daemon(slurm):
    job = slurm.submit("-o survivor --wrap 'echo begun; until test -e go; do sleep 0.1; done; exit 6'")
    slurm.await_text("/mnt/alice/survivor", "begun")
    slurm.kill_node("n1")
    slurm.client("touch go", user="alice")
    slurm.start_node("n1")
    assert "ExitCode=6:0" in slurm.await_state(job, "FAILED")
    slurm.wait_until_idle(TIMEOUT_S)


def test_job_array_completes(slurm):
    job = slurm.submit("-a 1-20 -o array.%a --wrap 'echo $SLURM_ARRAY_TASK_ID'")
    slurm.wait_until_idle(TIMEOUT_S)
    deadline_s = time.monotonic() + TIMEOUT_S
    while slurm.client(f"squeue -h -j {job}").stdout.strip():
        assert time.monotonic() < deadline_s
        time.sleep(0.1)
    assert slurm.client("cat array.* | sort -n | tail -1", user="alice").stdout == "20\n"


def test_the_controller_shows_the_nodes_release_and_size(slurm):
    output = slurm.client("scontrol show node n1").stdout
    assert f"Version={slurm.release}.0" in output
    assert "CPUTot=2" in output


def test_a_prolog_that_fails_holds_the_job_and_drains_the_node(slurm):
    slurm.sandbox.write("/mnt/prolog-fails", "")
    job = slurm.submit("-w n2 --wrap true")
    await_drained(slurm, "n2", "Prolog error")
    slurm.sandbox.run(["rm", "/mnt/prolog-fails"])
    assert "Reason=launch_failed_requeued_held" in slurm.await_state(job, "PENDING")
    assert slurm.client(f"scancel {job}; scontrol update nodename=n2 state=resume").exit == 0
    slurm.wait_until_idle(TIMEOUT_S)


def test_an_epilog_that_fails_drains_the_node(slurm):
    slurm.sandbox.write("/mnt/epilog-fails", "")
    slurm.submit("-w n2 --wrap true")
    await_drained(slurm, "n2", "Epilog error")
    slurm.sandbox.run(["rm", "/mnt/epilog-fails"])
    assert slurm.client("scontrol update nodename=n2 state=resume").exit == 0
    slurm.wait_until_idle(TIMEOUT_S)


def test_srun_works_under_controller_newer_than_node_version():
    with start_slurmctld_with_flurmd("26.05") as slurm:
        result = slurm.client("salloc -Q -N2 srun echo hello", user="alice")
        assert (result.exit, result.stdout) == (0, "hello\nhello\n"), result.stderr


def await_drained(slurm, node: str, reason: str) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while (states := slurm.client(f"sinfo -h -n {node} -p debug -o '%T %E'").stdout) != f"drained {reason}\n":
        assert time.monotonic() < deadline_s, states + slurm.logs()
        time.sleep(0.05)


@pytest.mark.parametrize("slurm", [pytest.param("24.11", marks=pytest.mark.trixie)], indirect=True)
def test_dynamic_nodes_are_reached_by_forwarding(slurm):
    for index in range(3):
        options = ("--port", str(17011 + index), "--spool-dir", f"{CLUSTER_DIR}/spool.d{index}", "--cpus", "2")
        slurm.start_node(f"d{index}", "-Z", *options)
    await_all_idle(slurm)
    before = forwarding_errors(slurm)
    slurm.submit("-p all -N7 -o dynamic --wrap 'echo $SLURM_JOB_NUM_NODES'")
    slurm.await_text("/mnt/alice/dynamic", "7")
    await_all_idle(slurm)
    assert forwarding_errors(slurm) == before


def forwarding_errors(slurm) -> str:
    """Return the node log lines that report a failure to forward a request."""
    return slurm.client(f"grep 'cannot forward the request to a node' {CLUSTER_DIR}/[dn][0-9].out.log").stdout


def await_all_idle(slurm) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while (states := slurm.client("sinfo -h -N -p all -o %T").stdout.split()) != ["idle"] * 7:
        assert time.monotonic() < deadline_s, f"{states}\n{slurm.logs()}"
        time.sleep(0.05)
