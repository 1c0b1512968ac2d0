"""The replicated places of job directories, and where they let the next run start."""

import pytest
from immutables import Map

from flurm.bridge.context import Context
from flurm.bridge.extensions import forward_data
from flurm.bridge.jobs.copies import handle_report
from flurm.bridge.jobs.single_copies import summarize_single_copies
from flurm.core import commands as c
from flurm.core.records.copies import CopyCount, JobDirectory
from flurm.core.records.enums import JobState, Reason
from flurm.jobdir.newest_files import Position, is_newest
from flurm.sched.diagnostics.pending_reason import explain_pending
from flurm.sched.results import PendingReason
from protocol.extensions import encode_request
from protocol.job_copies import (
    CopyReport,
    DirectoryPlace,
    GetJobCopies,
    JobCopies,
    JobFiles,
    JobGroup,
    SingleCopies,
    directory_copy_name,
)
from protocol.job_directory import RESTORING, UNPACKING, marker_text
from protocol.versions import NEWEST
from tests.support.core.copied_job import COPIED, Lab
from tests.support.core.quarantine import EXIT_3
from tests.support.core.world import ALICE, BOB


def test_job_with_a_copy_moves_when_its_node_is_lost():
    (lab := Lab()).set_state("n1", "down")
    assert lab.next_nodes() == ("n2",)


@pytest.mark.parametrize(
    ("directory", "down", "reason"),
    [
        (COPIED, "n[1-2]", "its copy is on n2, which cannot be reached"),
        (JobDirectory(0, 0, "n1", problem="no room"), "n1", "it has no copy (no room)"),
    ],
)
def test_job_waits_for_a_copy_until_its_owner_excludes_the_node(directory, down, reason):
    (lab := Lab(directory, excluded_nodes="n2")).set_state(down, "down")
    assert lab.next_nodes() is None
    assert f"because {reason}; to start afresh elsewhere, use" in lab.why() and "ExcNodeList=n2,n1`" in lab.why()
    lab.update(lab.id, excluded_nodes="n2,n1")
    assert lab.next_nodes() == ("n3",)


def test_job_leaves_a_drained_node_only_after_the_last_copy():
    (lab := Lab()).set_state("n1", "drain")
    lab.end(lab.id, EXIT_3)
    assert lab.next_nodes() is None and "once its last files on n1 have been copied" in lab.why()
    lab.report(COPIED.with_(generation=2, is_final=True))
    assert lab.next_nodes() == ("n2",)


def offer_copy(lab, holder, run=0, name=None):
    name = name or directory_copy_name(lab.job(lab.id).script.job_dir.rpartition("/")[2], 0)
    report = CopyReport(holder, [], 0, 0, "", held=[JobFiles(lab.id, name, run, is_final=False)])
    if command := getattr(handle_report(report, Context(lab.cluster, NEWEST, 0, 0, lab.now_s)), "command", None):
        lab.do(command)


def test_job_continues_from_a_healed_copy_whose_holder_reports_it():
    (lab := Lab()).set_state("n[1-2]", "down")
    offer_copy(lab, "n3", name="job-1-ffffff.0")
    assert lab.next_nodes() is None
    offer_copy(lab, "n3")
    assert lab.next_nodes() == ("n3",)


def test_job_whose_machines_have_left_waits_for_one_that_may_have_a_healed_copy():
    (lab := Lab(JobDirectory(0, 0, "gone1", "gone2", generation=1))).set_state("n1", "down")
    assert lab.next_nodes() is None and "ExcNodeList=n1`" in lab.why()
    lab.update(lab.id, excluded_nodes="n1")
    assert lab.next_nodes() == ("n2",)


def on_two_nodes():
    lab = Lab(min_nodes=2, min_cpus=2, num_tasks=2)
    lab.report(JobDirectory(1, 0, "n2", "n3", generation=1))
    return lab


def test_job_that_lost_the_holder_of_its_copy_is_not_advised_to_start_afresh():
    (lab := on_two_nodes()).set_state("n2", "down")
    lab.finish_epilogs(lab.id)
    assert lab.next_nodes() is None
    assert "it can use other nodes once its last files on n1 have been copied" in lab.why()
    assert "ExcNodeList" not in lab.why()
    missing = {lab.id: PendingReason(Reason.NODE_NOT_AVAIL, missing_nodes="n2")}
    assert "cannot return to n2, and can use" in explain_pending(lab.cluster, lab.job(lab.id), missing, lab.now_s)
    lab.report(COPIED.with_(holder="n3", generation=2, is_final=True))
    assert lab.next_nodes() == ("n1", "n3")


def stopped_beside_busy_node(lab, name):
    lab.end(lab.id, EXIT_3)
    lab.update(lab.id, begin_s=lab.now_s + 5)
    lab.start(user=BOB, required_nodes=name)
    return lab


def complete_copies(lab):
    for directory in lab.job(lab.id).directories:
        lab.report(directory.with_(is_final=True))


def test_retry_leaves_its_busy_node_once_its_copy_has_the_last_state():
    lab = stopped_beside_busy_node(Lab(), "n1")
    assert lab.next_nodes() is None and "once its last files on n1 have been copied" in lab.why()
    complete_copies(lab)
    assert lab.next_nodes() == ("n2",)


def test_job_on_two_nodes_replaces_the_busy_one():
    complete_copies(lab := stopped_beside_busy_node(on_two_nodes(), "n2"))
    assert lab.next_nodes() == ("n1", "n3")


def test_job_prefers_its_own_node_while_that_is_free():
    (lab := Lab(JobDirectory(0, 0, "n3", "n1", generation=1), excluded_nodes="n[1-2]")).end(lab.id, EXIT_3)
    lab.update(lab.id, excluded_nodes=None)
    complete_copies(lab)
    assert lab.next_nodes() == ("n3",)


def test_final_copy_of_an_earlier_run_does_not_move_a_job():
    (lab := Lab()).end(lab.id, EXIT_3)
    complete_copies(lab)
    assert lab.next_nodes() == ("n1",)
    assert stopped_beside_busy_node(lab, "n1").next_nodes() is None


def test_running_job_on_a_silent_node_is_not_simply_called_running():
    (lab := Lab()).do(c.NodesMissing(("n1",), now_s=lab.now_s))
    assert lab.state(lab.id) is JobState.RUNNING
    assert "is listed as RUNNING, but n1 has stopped responding" in lab.why()


def test_job_on_a_network_file_system_needs_no_copy():
    (lab := Lab(JobDirectory(0, 0, "n1", is_shared=True))).set_state("n1", "down")
    assert lab.next_nodes() == ("n2",)


def test_report_of_an_earlier_run_is_ignored():
    lab = Lab(later := JobDirectory(0, 1, "n2", "n3", generation=1))
    lab.report(COPIED.with_(generation=9, is_final=True))
    assert lab.job(lab.id).directories == (later,)


@pytest.mark.parametrize(("problem", "holder"), [("", "n2"), ("no room", "")])
def test_copy_that_a_run_started_from_counts_until_the_run_fails_to_make_its_own(problem, holder):
    (lab := Lab()).report(JobDirectory(0, 1, "n3", problem=problem))
    assert [(item.node, item.holder) for item in lab.job(lab.id).directories] == [("n3", holder)]


def test_job_that_two_nodes_report_as_single_counts_once_until_they_leave_the_cluster():
    lab = Lab()
    counts = Map(
        n1=CopyCount(3, 2, "no room", (4, 5)), n2=CopyCount(9, 9, "n3 is down", (5,)), gone=CopyCount(1, 1, "", (6,))
    )
    single = summarize_single_copies(lab.cluster.with_(copy_counts=counts))
    assert single == SingleCopies(10, ["2 on n1: no room", "9 on n2: n3 is down"], [4], [JobGroup(4, "4-5", count=2)])


@pytest.mark.parametrize(
    ("node", "rank", "marker", "expected"),
    [
        ("b", 0, marker_text("0" * 64, 1), True),
        ("a", 0, marker_text("0" * 64, 0), False),
        ("c", 0, marker_text("0" * 64, 1), False),
        ("d", 0, marker_text("0" * 64, 1), True),
        ("b", 0, b"", True),
        ("a", 0, b"", False),
        ("b", 0, RESTORING, False),
        ("b", 0, UNPACKING, False),
    ],
    ids=["own", "older", "other rank", "shared", "marker deleted", "new", "half restored", "half unpacked"],
)
def test_only_the_newest_directory_of_a_rank_stays(node, rank, marker, expected):
    newest = DirectoryPlace(0, 1, "b", "c", 0, True, False, False, "")
    assert is_newest(JobCopies([newest], {0: ["a", "b"], 1: ["b", "c"]}), Position(1, node, rank), marker) is expected


@pytest.mark.parametrize(("uid", "is_told"), [(ALICE, True), (BOB, False)])
def test_only_the_owner_learns_where_the_directories_are(uid, is_told):
    lab = Lab()
    reply = forward_data(encode_request(GetJobCopies(lab.id)), Context(lab.cluster, NEWEST, uid, uid, lab.now_s))
    assert ('"holder":"n2"' in repr(reply)) is is_told
