"""A script that was all of its job: where the controller offers it, its end says that nothing is left."""

from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages.replies import ReturnCode
from protocol.nothing_left import ENDS_AT_ONCE, ScriptEnd
from tests.node.node import wait_until
from tests.node_daemon.controller import kill
from tests.thorough import thorough_only


def test_a_job_is_forgotten_once_its_end_is_known_and_still_runs_only_once(cluster):
    entry = cluster.place / "spool" / "job00007.0.batch"
    assert cluster.launch(7, "echo ran >> count; exit 3", profile=ENDS_AT_ONCE) == 0
    ended = cluster.ended(7)
    assert (ended.job_rc, ScriptEnd.of(ended.user_id)) == (3 << 8, ScriptEnd(0, nothing_left=True))
    wait_until(lambda: not entry.exists())
    assert cluster.launch(7, "echo ran >> count", profile=ENDS_AT_ONCE) == 0
    assert cluster.node.code(MessageType.REQUEST_TERMINATE_JOB, kill(7)) == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE
    assert (cluster.work / "count").read_text() == "ran\n"

    assert cluster.launch(8, "true", restarts=2) == 0
    assert ScriptEnd.of(cluster.ended(8).user_id) == ScriptEnd(2), "its controller has offered nothing"


def test_neither_a_user_nor_a_count_that_a_launch_has_cut_off_names_a_run():
    assert {ScriptEnd.of(number) for number in (0, 1000, 0xFFFFFFFE, ScriptEnd(0xFFFF).number)} == {ScriptEnd()}


def test_a_later_job_with_the_id_of_one_that_is_over_runs(cluster):
    entry = cluster.place / "spool" / "job00009.0.batch"
    for word, start_s in (("first", 1000), ("again", 1000), ("restored", 1001), ("late", 1000), ("again", 1001)):
        assert cluster.launch(9, f"echo {word} >> count", profile=ENDS_AT_ONCE, start_s=start_s) == 0
        wait_until(lambda: not entry.exists())
    assert (cluster.work / "count").read_text().split() == ["first", "restored"]


@thorough_only
def test_a_job_does_not_come_back_while_the_end_of_its_last_run_is_still_to_be_reported(cluster):
    cluster.controller.answers = lambda heard: (MessageType.RESPONSE_SLURM_RC, ReturnCode(return_code=11))
    assert cluster.launch(7, "true", profile=ENDS_AT_ONCE) == 0
    cluster.ended(7)
    assert cluster.launch(7, "true", restarts=1, profile=ENDS_AT_ONCE) == Errno.ESLURMD_CREDENTIAL_REVOKED
    assert (cluster.place / "spool" / "job00007.0.batch" / "status").exists()
    cluster.controller.answers = None
    wait_until(lambda: cluster.launch(7, "true", restarts=1, profile=ENDS_AT_ONCE) == 0)


@thorough_only
def test_a_job_that_has_an_epilog_to_come_is_not_over_with_its_script(site):
    site.says("epilog", "ran")
    site.start()
    assert site.launch(7, "true", profile=ENDS_AT_ONCE) == 0
    assert not ScriptEnd.of(site.ended(7).user_id).nothing_left
    assert site.terminate(7) == 0
    assert site.said("epilog") == "ran"
