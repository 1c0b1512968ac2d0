"""Every field of every kind of job must match the job info that a real slurmctld sent."""

import pytest

from flurm.accounting.jobcomp import collect_jobcomp_fields
from flurm.bridge.info.job_filter import in_listing_order, is_hidden
from flurm.bridge.info.jobs import job_info, time_limit_min
from flurm.bridge.info.resources import node_bits
from flurm.bridge.jobs.fields import split_fields
from flurm.client.jobs import reason_or_nodes
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import ArrayTask, Job
from flurm.core.records.nodes import Partition
from flurm.core.records.record import UNLIMITED
from protocol.codec import pack, unpack
from protocol.constants import MEM_PER_CPU, NO_VAL
from protocol.messages import JobInfo
from protocol.versions import Version
from tests.support.bridge import recorded, recorded_state
from tests.support.bridge.recorded_jobs import CASES, UNTRACKED_FIELDS
from tests.support.core.world import World


@pytest.mark.parametrize(("release", "version", "moment"), CASES)
@pytest.mark.parametrize("query", ["jobs0", "jobs2"])
def test_every_job_field_matches_slurmctld(release, version, moment, query):
    cluster = recorded_state.build_cluster(release, moment, version)
    mismatches = {}
    for expected in recorded.load_reply(release, moment, query, version).record.jobs:
        info = job_info(cluster, cluster.jobs[expected.job_id], version, int(query[-1]), {1001: "alice"}.get)
        actual = recorded.round_trip_record(info, version)
        ignored = ["array_task_str"] if (expected.name, moment) == ("holes", "mixed") else []
        if diff := recorded.diff_fields(actual, expected, *UNTRACKED_FIELDS.get(expected.name, ()), *ignored):
            mismatches[expected.job_id, expected.name] = diff
    assert not mismatches


@pytest.mark.parametrize(("release", "version", "moment"), CASES)
def test_jobs_are_listed_in_the_order_of_slurmctld(release, version, moment):
    cluster = recorded_state.build_cluster(release, moment, version)
    expected = [job.job_id for job in recorded.load_reply(release, moment, "jobs2", version).record.jobs]
    assert in_listing_order(cluster) == expected


@pytest.mark.parametrize("version", Version)
def test_every_release_can_read_every_job(version):
    cluster = recorded_state.build_cluster("22.05", "mixed", 0x2600)
    for job in cluster.jobs.values():
        info = job_info(cluster, job, version, 2, {1001: "alice"}.get)
        decoded = unpack(JobInfo, pack(info, version), version)
        assert (decoded.name, decoded.job_state, decoded.nodes) == (job.script.name, int(job.state), info.nodes)
        assert (decoded.step_id.job_id or decoded.job_id) == job.id


def job_info_for(version: int = Version.V22_05, **fields: object) -> JobInfo:
    cluster = recorded_state.build_cluster_without_jobs("22.05", "idle", 0x2600)
    spec, script = split_fields(fields)
    job = Job(7, recorded_state.SPEC.with_(**spec), recorded_state.SCRIPT.with_(**script), partition="debug")
    return job_info(cluster, job, version, 0, lambda uid: None)


def test_out_of_range_nice_is_clamped():
    assert (job_info_for(nice=-(1 << 32)).nice, job_info_for(nice=1 << 32).nice) == (0, NO_VAL - 1)


def test_memory_per_cpu_is_distinguished_from_memory_per_node():
    assert job_info_for(memory_per_cpu_mib=100).pn_min_memory == MEM_PER_CPU | 100
    assert job_info_for(memory_per_cpu_mib=None, memory_per_node_mib=100).pn_min_memory == 100


def test_a_script_shows_its_arguments_to_22_05_only():
    assert job_info_for(argv=("/a/s.sh", "x", "y")).command == "/a/s.sh x y"
    assert job_info_for(Version.V24_11, argv=("/a/s.sh", "x", "y")).command == "/a/s.sh"


def test_node_list_with_deleted_node_has_no_bitmap():
    info = job_info_for(required_nodes="n[1-2],gone")
    assert (info.req_nodes, info.req_node_inx) == ("n[1-2],gone", None)


def test_the_time_limit_comes_from_the_job_then_the_partition():
    job = Job(1, recorded_state.SPEC, partition="p")
    assert (
        time_limit_min(job.with_(spec=recorded_state.SPEC.with_(time_limit_min=3)), Partition("p", default_time_min=9))
        == 3
    )
    assert time_limit_min(job, Partition("p", default_time_min=9)) == 9
    assert time_limit_min(job, Partition("p", max_time_min=60)) == 60
    assert time_limit_min(job, None) == UNLIMITED


def test_pending_array_tasks_are_encoded_as_bitmap():
    cluster = recorded_state.build_cluster_without_jobs("22.05", "idle", 0x2600)
    array = ArrayTask(7, waiting=0b1010, max_running=2, count=10, highest=9)
    info = job_info(cluster, Job(7, recorded_state.SPEC, partition="debug", array=array), 0x2600, 0, lambda uid: None)
    assert (info.array_task_str, info.array_task_id, info.array_max_tasks) == ("0x00A", NO_VAL, 2)


def test_job_only_in_hidden_partitions_is_hidden_without_show_all():
    cluster = recorded_state.build_cluster_without_jobs("22.05", "idle", 0x2600)
    hidden = Partition("secret", "n1", 1, hidden=True)
    cluster = cluster.with_(partitions=cluster.partitions.set("secret", hidden))
    only = Job(1, recorded_state.SPEC.with_(partitions=("secret",)), partition="secret")
    both = Job(2, recorded_state.SPEC.with_(partitions=("secret", "debug")), partition="secret")
    assert is_hidden(cluster, only, 0)
    assert not is_hidden(cluster, only, 1)
    assert not is_hidden(cluster, both, 0)


@pytest.mark.parametrize(("digest", "flags"), [("0" * 64, [1, 1]), (None, [0, 0])])
def test_hetjob_components_inherit_batch_flag_from_leader(digest, flags):
    cluster = recorded_state.build_cluster_without_jobs("22.05", "idle", 0x2600)
    first, second = (Job(job_id, recorded_state.SPEC, partition="debug", het_components=(7, 8)) for job_id in (7, 8))
    first = first.with_(script=first.script.with_(digest=digest))
    cluster = cluster.with_(jobs=cluster.jobs.update({7: first, 8: second}))
    assert [job_info(cluster, job, 0x2600, 0, lambda uid: None).batch_flag for job in (first, second)] == flags


def test_completing_job_shows_only_nodes_still_completing():
    world = World()
    job_id = world.start(num_tasks=4, min_cpus=4)
    world.kill(job_id)

    def reported_nodes(completing):
        info = job_info(world.cluster, world.job(job_id).with_(completing=completing), Version.V22_05, 0, str)
        return info.nodes, info.num_nodes, info.node_inx

    assert [reported_nodes(mask)[:2] for mask in (0b11, 0b10, 0)] == [("n[1-2]", 2), ("n2", 1), ("n[1-2]", 2)]
    assert reported_nodes(0b10)[2] == node_bits(world.cluster, 0b10)


def test_squeue_shows_completing_nodes_but_jobcomp_has_all():
    world = World()
    job_id = world.start(num_tasks=4, min_cpus=4)
    world.kill(job_id)
    job = world.job(job_id).with_(completing=0b10, state=JobState.TIMEOUT)
    assert reason_or_nodes(job_info(world.cluster, job, Version.V22_05, 0, str)) == "n2"
    facts = collect_jobcomp_fields(world.cluster, job)
    assert (facts["nodes"], facts["total_nodes"]) == ("n[1-2]", 2)
