"""What accounting is told of shared jobs."""

from flurm.accounting.chronicle import reports_of
from flurm.accounting.reports import Own
from flurm.core.records.cluster import Accounting
from flurm.core.records.enums import JobState
from flurm.core.watching import watched
from protocol.constants import INFINITE, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from tests.core.world import ALICE, EMPTY
from tests.federation.league import BLOBS, SCRIPT, League, Member
from tests.federation.test_jobs import away


def reported(member: Member, kind: int) -> list:
    """From its log, as if it had kept accounts and scripts."""
    cluster, told = EMPTY, []
    for command in member.log:
        change = watched(cluster.with_(accounting=Accounting("controllers", stored=("job_script",))), command)
        cluster = change.outcome.cluster
        told += [record for number, record in reports_of(change, BLOBS.__getitem__) if number == kind]
    return told


def ends(member: Member) -> list[tuple[int, int]]:
    return [(each.job_state, each.req_uid) for each in reported(member, Dbd.DBD_JOB_COMPLETE)]


def test_the_cluster_that_runs_a_job_has_its_end_and_its_script_and_the_others_have_it_revoked():
    league = League("abc")
    job = away(league)
    league.a.kill(job)
    league.talk()
    league.b.clean(job)
    league.talk()
    assert ends(league.b) == [(JobState.CANCELLED, ALICE)]
    assert ends(league.a) == ends(league.c) == [(JobStateFlag.REVOKED, INFINITE)]
    assert [each.digest for each in reported(league.b, Own.TEXT)] == [SCRIPT]


def test_a_run_that_its_origin_has_requeued_is_told_so_and_the_next_one_is_another_record():
    league = League()
    job = away(league)
    league.a.requeue(job)
    league.talk()
    league.b.clean(job)
    league.start_on(league.b)
    assert ends(league.b) == [(JobStateFlag.REQUEUE, INFINITE)]
    assert len({each.db_index for each in reported(league.b, Dbd.DBD_JOB_START)}) == 2
