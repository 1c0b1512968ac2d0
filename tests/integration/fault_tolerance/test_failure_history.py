"""End-to-end tests of the run history in `flurm why`, the Python API and the web UI."""

import re

import msgspec
import pytest

from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import GetJobRuns, encode_request
from tests.support.faults.daemons import Daemons, RpcClient, RpcRejectedError
from tests.support.flurmd.commands import run_command
from tests.support.waiting import wait_until
from tests.support.web.harness import WebClient
from tests.support.web.user_actions import CURRENT_USER, await_page_text, log_in_as, submit_form
from tests.thorough import thorough_only

pytestmark = thorough_only

TIMEOUT_S = 120
RETRY = "#!/bin/sh\n#FLURM --retries=2 --retry-delay=0\nrun=${SLURM_RESTART_COUNT:-0}\n"


@pytest.fixture(scope="module")
def flurm_cluster_options():
    return {"nodes": 2, "toml": "kill_wait = 1\nmin_job_age = 5"}


def facts(history):
    return [(run.number, run.cause, run.exit_code, run.nodes, run.failed_nodes, run.output) for run in history.runs]


def test_each_run_is_explained_before_and_after_the_purge(flurm_cluster, tmp_path):
    script = RETRY + 'echo "$SLURMD_NODENAME run $run"\n[ $run = 2 ] && exit 127\nsleep 600\n'
    job = flurm_cluster.submit(script, chdir=tmp_path, stall_timeout="8s")
    lost = next(job.follow()).split()[0]
    (other,) = {"n1", "n2"} - {lost}
    flurm_cluster.fail_node(lost)
    job.wait(TIMEOUT_S)
    history = job.history()
    assert [(*run[:-1], run[-1][0]) for run in facts(history)] == [
        (1, "node-failure", None, (lost,), (lost,), f"{lost} run 0"),
        (2, "stall", None, (other,), (), f"{other} run 1"),
        (3, "exit", 127, (other,), (), f"{other} run 2"),
    ]
    wait_until(lambda: not flurm_cluster.jobs(state="all"), TIMEOUT_S)
    assert facts(flurm_cluster.job(job.id).history()) == facts(history)
    pattern = rf"(?s)FAILED.*Run 1 on {lost}: lost node {lost}.*\| {lost} run 0\n\nRun 2 .*for 0:08.*Exit code 127"
    assert re.search(pattern, run_command(flurm_cluster, "why", str(job)))


def test_pending_job_shows_bounded_and_harmless_output_of_earlier_run(flurm_cluster, tmp_path):
    script = r"seq 500000; printf '%0999d\n\033]0;title\007\033[31mred\010\377\n' 0; exit 3"
    job = flurm_cluster.submit(script, chdir=tmp_path, retries=1, retry_delay="1h")
    (run,) = wait_until(lambda: job.history().runs, TIMEOUT_S)
    assert run.output == (*map(str, range(499993, 500001)), "0" * 300 + "...", "red?\ufffd")
    assert "exited with code 3" in run_command(flurm_cluster, "why", str(job))


@pytest.mark.parametrize(
    ("options", "outputs"),
    [
        ({"error": "errors"}, [("out 0",), ("error",), ("out 2",)]),
        ({"output": "out.%r"}, [("out 0",), ("out 1", "error"), ("out 2",)]),
        ({"open_mode": "truncate"}, [(), (), ("out 2",)]),
    ],
)
def test_output_is_attributed_to_its_run(flurm_cluster, tmp_path, options, outputs):
    script = RETRY + "echo out $run\n[ $run = 1 ] && echo error >&2\n[ $run = 2 ]\n"
    job = flurm_cluster.submit(script, chdir=tmp_path, **options)
    assert job.wait(TIMEOUT_S) == 0
    assert [run.output for run in job.history().runs] == outputs


def test_earlier_content_of_a_file_is_not_attributed_to_the_first_run(flurm_cluster, tmp_path):
    (tmp_path / "out").write_text("of another job\n")
    job = flurm_cluster.submit("echo own; exit 3", chdir=tmp_path, output="out", open_mode="append")
    assert job.wait(TIMEOUT_S) == 3
    assert [run.output for run in job.history().runs] == [("own",)]


def test_array_summary_names_the_bad_node(flurm_cluster, tmp_path):
    script = "[ $SLURMD_NODENAME = n1 ] || { echo no data; exit 2; }"
    job = flurm_cluster.submit(script, chdir=tmp_path, array="1-4", cpus=2, mem=100)
    job.wait(TIMEOUT_S)
    wait_until(lambda: not flurm_cluster.jobs(state="all"), TIMEOUT_S)
    pattern = r"(?s)Failed runs: 2 of 4\n  2 exited with code 2 \(tasks .*2 on n2.*\| no data.*Use --exclude=n2"
    assert re.search(pattern, run_command(flurm_cluster, "why", str(job)))
    assert sorted(task.history().runs[0].exit_code for task in job.tasks()) == [0, 0, 2, 2]


@pytest.mark.parametrize("is_private", [False, True])
def test_only_the_owner_sees_runs_and_private_failures(tmp_path, is_private):
    settings = {"slurm.PrivateData": "jobs"} if is_private else {}
    with Daemons(owner_only=False, **settings) as cluster:
        owner, other = log_in_as(cluster, CURRENT_USER.pw_name), log_in_as(cluster, "nobody")
        job_id = submit_form(owner, tmp_path, RETRY + 'echo "<i>$((7007 * (run + 1)))"\nexit 127\n')
        pattern = "Exit code 127 usually.*Run 1 exited with code 127.*7007 Run 2 .*14014 Run 3 .*21021"
        await_page_text(cluster, owner, f"/jobs/{job_id}", pattern)
        assert "&lt;i&gt;7007</pre>" in owner.get(f"/jobs/{job_id}").html
        node_page = f"/nodes/{cluster.client.jobs()[job_id].nodes}"
        assert owner.get(node_page).text.count("exited with code 127") == 3
        for client in (other, WebClient(cluster.http_port)):
            assert not re.search("7007|Run 1", client.get(f"/jobs/{job_id}").text)
            assert ("Recent failures" in client.get(node_page).text) != is_private
        stranger = RpcClient(cluster.address, msgspec.structs.replace(cluster.signer, uid=4711, gid=4711))
        request = MessageType.REQUEST_FORWARD_DATA, encode_request(GetJobRuns(job_id))
        if is_private:
            assert stranger.request(*request).data == "[]"
        else:
            with pytest.raises(RpcRejectedError) as refusal:
                stranger.request(*request)
            assert refusal.value.code == Errno.ESLURM_ACCESS_DENIED


def test_web_ui_shows_the_runs_of_a_purged_job(tmp_path):
    with Daemons(min_job_age=2) as cluster:
        owner = log_in_as(cluster, CURRENT_USER.pw_name)
        job_id = submit_form(owner, tmp_path, RETRY + "echo $((7007 * (run + 1)))\n[ $run = 1 ]\n")
        cluster.wait_until("the job is purged", lambda: not cluster.client.jobs(), TIMEOUT_S)
        await_page_text(cluster, owner, f"/jobs/{job_id}", "Run 1 exited with code 1 .*7007 Run 2 completed")
