"""Tests of fast job completion, in which the batch script's completion also ends the job on the node.

It applies if the controller offers it and nothing else of the job remains.
"""

from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.flurm_extensions import FAST_COMPLETION_PROFILE, BatchCompletionInfo
from protocol.messages.replies import ReturnCode
from tests.support.flurmd.fake_controller import kill_request
from tests.support.node.harness import wait_until
from tests.thorough import thorough_only


def test_job_is_purged_after_acknowledged_completion_and_runs_only_once(cluster):
    entry = cluster.directory / "spool" / "job00007.0.batch"
    assert cluster.launch(7, "echo ran >> count; exit 3", profile=FAST_COMPLETION_PROFILE) == 0
    ended = cluster.wait_for_completion(7)
    assert (ended.job_rc, BatchCompletionInfo.from_wire(ended.user_id)) == (
        3 << 8,
        BatchCompletionInfo(0, is_cleaned_up=True),
    )
    wait_until(lambda: not entry.exists())
    assert cluster.launch(7, "echo ran >> count", profile=FAST_COMPLETION_PROFILE) == 0
    assert (
        cluster.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, kill_request(7))
        == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE
    )
    assert (cluster.work / "count").read_text() == "ran\n"

    assert cluster.launch(8, "true", restarts=2) == 0
    assert BatchCompletionInfo.from_wire(cluster.wait_for_completion(8).user_id) == BatchCompletionInfo(2), (
        "the controller did not offer fast completion"
    )


def test_plain_uid_or_truncated_restart_count_identifies_no_run():
    assert {
        BatchCompletionInfo.from_wire(number)
        for number in (0, 1000, 0xFFFFFFFE, BatchCompletionInfo(0xFFFF).wire_value)
    } == {BatchCompletionInfo()}


def test_later_job_that_reuses_finished_job_id_runs(cluster):
    entry = cluster.directory / "spool" / "job00009.0.batch"
    for label, start_s in (("first", 1000), ("again", 1000), ("restored", 1001), ("late", 1000), ("again", 1001)):
        assert cluster.launch(9, f"echo {label} >> count", profile=FAST_COMPLETION_PROFILE, start_s=start_s) == 0
        wait_until(lambda: not entry.exists())
    assert (cluster.work / "count").read_text().split() == ["first", "restored"]


@thorough_only
def test_restored_job_runs_after_a_run_with_its_number_that_was_never_terminated(cluster):
    assert cluster.launch(9, "until [ -e go ]; do sleep 0.1; done", start_s=1000) == 0
    assert cluster.launch(9, "exit 2", start_s=1001) == Errno.ESLURMD_CREDENTIAL_REVOKED
    (cluster.work / "go").touch()
    assert cluster.wait_for_completion(9).job_rc == 0
    wait_until(lambda: cluster.launch(9, "exit 2", start_s=1001) == 0)
    assert cluster.wait_for_completion(9).job_rc == 2 << 8


@thorough_only
def test_relaunch_is_rejected_until_previous_completion_is_acknowledged(cluster):
    cluster.controller.responder = lambda request: (MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=11))
    assert cluster.launch(7, "true", profile=FAST_COMPLETION_PROFILE) == 0
    cluster.wait_for_completion(7)
    assert cluster.launch(7, "true", restarts=1, profile=FAST_COMPLETION_PROFILE) == Errno.ESLURMD_CREDENTIAL_REVOKED
    assert (cluster.directory / "spool" / "job00007.0.batch" / "status").exists()
    cluster.controller.responder = None
    wait_until(lambda: cluster.launch(7, "true", restarts=1, profile=FAST_COMPLETION_PROFILE) == 0)


@thorough_only
def test_job_with_epilog_does_not_use_fast_completion(site):
    site.make_script_echo("epilog", "ran")
    site.start()
    assert site.launch(7, "true", profile=FAST_COMPLETION_PROFILE) == 0
    assert not BatchCompletionInfo.from_wire(site.wait_for_completion(7).user_id).is_cleaned_up
    assert site.terminate(7) == 0
    assert site.read_echo("epilog") == "ran"
