"""Tests of the accounting events for federated jobs."""

from flurm.accounting.event_types import FlurmEventType
from flurm.accounting.events import events_for_change
from flurm.core.change_set import apply_tracked
from flurm.core.records.cluster import AccountingSettings
from flurm.core.records.enums import JobState
from protocol.constants import INFINITE, JobStateFlag
from protocol.constants import DbdMessageType as Dbd
from tests.support.core.world import ALICE, EMPTY_CLUSTER
from tests.support.federation.harness import BLOBS, SCRIPT, FederationHarness, MemberCluster, start_remote_job


def replay_events(member: MemberCluster, kind: int) -> list:
    """Replay a member's log with accounting and script storage enabled, and return the events of one kind."""
    cluster, events = EMPTY_CLUSTER, []
    for command in member.log:
        change = apply_tracked(
            cluster.with_(accounting=AccountingSettings("controllers", stored=("job_script",))), command
        )
        cluster = change.outcome.cluster
        events += [record for msg_type, record in events_for_change(change, BLOBS.__getitem__) if msg_type == kind]
    return events


def job_ends(member: MemberCluster) -> list[tuple[int, int]]:
    """Return (state, requesting UID) for each of a member's job completion events."""
    return [(event.job_state, event.req_uid) for event in replay_events(member, Dbd.DBD_JOB_COMPLETE)]


def test_running_cluster_records_end_and_script_and_others_record_revoked():
    fed = FederationHarness("abc")
    job = start_remote_job(fed)
    fed.a.kill(job)
    fed.deliver_all()
    fed.b.finish_epilogs(job)
    fed.deliver_all()
    assert job_ends(fed.b) == [(JobState.CANCELLED, ALICE)]
    assert job_ends(fed.a) == job_ends(fed.c) == [(JobStateFlag.REVOKED, INFINITE)]
    assert [event.digest for event in replay_events(fed.b, FlurmEventType.TEXT)] == [SCRIPT]


def test_run_requeued_by_origin_is_recorded_and_next_run_has_new_record():
    fed = FederationHarness()
    job = start_remote_job(fed)
    fed.a.requeue(job)
    fed.deliver_all()
    fed.b.finish_epilogs(job)
    fed.start_on(fed.b)
    assert job_ends(fed.b) == [(JobStateFlag.REQUEUE, INFINITE)]
    assert len({event.db_index for event in replay_events(fed.b, Dbd.DBD_JOB_START)}) == 2
