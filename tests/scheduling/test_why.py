"""`flurm why` tells the cause that counts, where the obvious figures would point elsewhere."""

import signal

import pytest

from flurm.console.names import _queue_row
from flurm.console.timetable import timetable
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs.dependencies import parse
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Reason
from flurm.core.records.gres import Device
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, SharedResource
from flurm.observer.application import _job
from flurm.sched.explain import explain
from flurm.sched.replay import Replay
from flurm.sched.why import why
from tests.buffers.site import Depot
from tests.federation.league import INACTIVE, League
from tests.resources.gpu_site import FACTS
from tests.scheduling.site import Site, spec_of

SHORT = "PartitionName=short Nodes=n1 MaxTime=15"


def with_cards(*lines):
    site = Site("GresTypes=gpu", "NodeName=g[1-2] CPUs=2 RealMemory=1000 Gres=gpu:2 Feature=new", *lines)
    facts, found = FACTS.with_(cpus=2, real_memory_mib=1000), (Device("gpu", 0), Device("gpu", 1))
    for name in ("g1", "g2"):
        site.do(c.RegisterNode(name, facts, (), found=found, now_s=site.now_s))
    return site


def with_parts(site, first, second, **of_second):
    follower = c.SubmitJob(second, now_s=site.now_s, **of_second)
    leader = site.do(c.SubmitJob(first, followers=(follower,), now_s=site.now_s)).job_id
    site.wait()
    return leader


@pytest.mark.parametrize(
    ("asked", "said"),
    [
        (
            {"memory_per_node_mib": 500},
            "1 CPU and 500 MiB of memory (400 MiB free on nodes with idle CPUs, at most 200 MiB on one node)",
        ),
        (
            {"memory_per_cpu_mib": 300},
            "1 CPU and 300 MiB of memory (400 MiB free on nodes with idle CPUs, at most 200 MiB on one node)",
        ),
        ({"memory_per_node_mib": 0}, "1 CPU and all the memory of its nodes"),
        ({"cpus_per_task": 2, "min_cpus": 2}, "2 CPUs and 200 MiB of memory, with 2 CPUs per task"),
        ({"num_tasks": 2, "min_cpus": 2, "excluded_nodes": "n1"}, "2 CPUs and 200 MiB of memory, not on n1"),
    ],
)
def test_a_job_that_waits_beside_enough_idle_cpus_is_told_what_else_it_lacks(asked, said):
    site = Site()
    site.run(2, min_nodes=2, memory_per_node_mib=800)
    assert f"is waiting for {said};" in site.why(site.run(**asked))


@pytest.mark.parametrize(
    ("cpus", "cards", "asked", "said"),
    [
        (2, (0, 2), 1, "1 gres/gpu (2 idle, 0 of them on nodes with idle CPUs)"),
        (1, (1, 1), 2, "2 gres/gpu (2 idle, at most 1 on one node)"),
        (1, (2, 2), 1, "1 gres/gpu (0 idle)"),
    ],
)
def test_a_job_that_waits_beside_enough_idle_cards_is_told_why_they_do_not_do(cpus, cards, asked, said):
    site = with_cards()
    site.run(cpus, required_nodes="g1", tres_per_node=f"gres/gpu:{cards[0]}")
    site.run(required_nodes="g2", tres_per_node=f"gres/gpu:{cards[1]}")
    assert f"is waiting for {said}, 1 CPU" in site.why(site.run(tres_per_node=f"gres/gpu:{asked}"))


ONE_CARD, TWO_CARDS = {"tres_per_job": "gres/gpu:1"}, {"tres_per_job": "gres/gpu:2"}


@pytest.mark.parametrize(
    ("asked", "said"),
    [
        (
            ONE_CARD | {"memory_per_node_mib": 500},
            "500 MiB of memory (400 MiB free on nodes with idle CPUs, at most 200 MiB on one node)",
        ),
        (
            {"features": "new", "memory_per_node_mib": 500},
            "500 MiB of memory (400 MiB free on nodes with idle CPUs, at most 200 MiB on one node)",
        ),
        (
            {"required_nodes": "g1", "memory_per_node_mib": 500},
            "500 MiB of memory (200 MiB free on nodes with idle CPUs)",
        ),
        (TWO_CARDS | {"excluded_nodes": "g1"}, "2 gres/gpu (1 idle)"),
        (TWO_CARDS | {"max_nodes": 1}, "2 gres/gpu (2 idle, at most 1 on one node)"),
        (TWO_CARDS | {"num_tasks": 1}, "2 gres/gpu (2 idle, at most 1 on one node)"),
        (
            ONE_CARD | {"cpus_per_tres": "gres/gpu:2"},
            "6 of 8 CPUs in service are idle (2 on nodes that match the request)",
        ),
        (
            ONE_CARD | {"cpus_per_tres": "gres/gpu:2"},
            "(2 idle, 0 of them on nodes with enough idle CPUs), 2 CPUs and 200 MiB of memory",
        ),
    ],
)
def test_what_is_idle_where_a_job_cannot_use_it_is_not_told_as_free_for_it(asked, said):
    site = with_cards()
    site.run(2, min_nodes=2, memory_per_node_mib=800, tres_per_node="gres/gpu:1")
    assert said in site.why(site.run(**asked))


def test_the_cpus_that_come_with_a_card_by_default_are_told():
    site = with_cards("DefCpuPerGPU=2")
    site.run(2, min_nodes=2, features="new")
    assert "(4 idle, 0 of them on nodes with enough idle CPUs), 2 CPUs and 200 MiB of memory" in site.why(
        site.run(**ONE_CARD)
    )


def test_a_job_whose_node_was_deleted_since_the_last_pass_is_told_so():
    site = Site()
    site.run(4)
    waiting = site.run()
    job = site.cluster.jobs[waiting]
    job = job.with_(spec=job.spec.with_(required_nodes="gone"), reason=Reason.RESOURCES)
    assert "that the cluster no longer has" in why(site.cluster, job, {}, site.now_s)


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (c.DeleteNodes(0, "n[2-3]", now_s=0), "the cluster no longer has"),
        (c.UpdatePartition(0, "debug", changes={"nodes": "n1"}, now_s=0), "partition debug does not have"),
    ],
    ids=["deleted", "out of the partition"],
)
@pytest.mark.parametrize(
    ("cpus", "nodes", "named", "gone"), [(1, 1, "n2", "n2"), (2, 2, "n[1-2]", "n2"), (6, 3, "n[1-3]", "n[2-3]")]
)
def test_a_job_is_told_which_of_the_nodes_that_it_names_are_gone(change, said, cpus, nodes, named, gone):
    site = Site(nodes=3)
    job = site.run(cpus, required_nodes=named, min_nodes=nodes, begin_s=site.now_s + 60)
    site.do(change.with_(now_s=site.now_s))
    site.wait(60)
    assert site.why(job) == f"Job {job} cannot start as requested: it requires {gone}, which {said}."


@pytest.mark.parametrize("named", ["n[1-2]", "ALL"])
def test_a_job_that_lacks_something_else_is_not_told_of_the_nodes_that_it_names(named):
    site = Site()
    job = site.run(4, required_nodes=named, min_nodes=2, begin_s=site.now_s + 60)
    site.do(c.UpdatePartition(0, "debug", changes={"max_cpus_per_node": 1}, now_s=site.now_s))
    site.wait(60)
    assert site.why(job).endswith("it needs 4 CPUs, but partition debug provides at most 2.")


def test_idle_cpus_are_told_to_be_reserved_and_a_job_in_a_reservation_is_told_of_its_own():
    site = Site()
    site.reserve(nodes="n2")
    outside, waiting = site.run(2), site.run()
    assert "2 of 4 CPUs in service are idle (2 on reserved nodes)" in site.why(waiting)
    site.cancel(waiting), site.cancel(outside), site.run(2, reservation="r")
    assert "is next to start in reservation r, where 0 of 2 CPUs" in site.why(site.run(reservation="r"))


def test_licenses_that_nobody_uses_are_told_to_be_reserved():
    site = Site("Licenses=sim:2")
    site.reserve(nodes="n2", plain={"licenses": "sim:2"})
    assert site.why(site.run(licenses="sim")).endswith("(unused: 2 of sim); too many of them are reserved.")


def test_the_first_of_a_partition_is_told_that_another_partition_goes_before():
    site = Site(SHORT)
    site.run(1, 5, required_nodes="n2"), site.run(4)
    assert "jobs in other partitions have priority on these nodes" in site.why(site.run(partition="short"))


def test_a_job_with_several_partitions_is_told_of_the_one_in_which_it_has_its_turn():
    site = Site(SHORT)
    site.run(4)
    assert "is next to start in partition debug," in site.why(site.run(1, 60, partitions=("short", "debug")))
    assert "behind 1 job in partition debug" in site.why(site.run())


@pytest.mark.parametrize("partitions", [("one", "two"), ("two", "one")])
def test_a_job_with_several_partitions_is_told_its_earliest_start(partitions):
    site = Site("PartitionName=one Nodes=n1", "PartitionName=two Nodes=n2")
    site.run(2, 30, partition="one"), site.run(2, 10, partition="two")
    job, expected_s = site.run(partitions=partitions), site.now_s + 600
    assert site.plan.verdicts[job].start_s == expected_s and "is next to start in partition two," in site.why(job)
    site.wait(600)
    assert (site.states(job), site.job(job).start_s) == ("RUNNING", expected_s)


@pytest.mark.parametrize("are_parts", [False, True])
def test_no_start_is_promised_in_a_reservation_that_is_over_by_then(are_parts):
    site, asked = Site(), spec_of(reservation="r")
    site.run(4, 30)
    site.reserve(minutes=20, flags="IGN_JOBS", nodes="n[1-2]")
    first = c.SubmitJob(asked, now_s=site.now_s)
    job = site.do(first.with_(followers=(first,) * are_parts)).job_id
    site.wait()
    assert site.plan.verdicts[job].blocks and "expected" not in site.why(job)


def test_a_part_is_not_blamed_for_what_another_asks():
    site = Site(SHORT)
    first = with_parts(site, spec_of(), spec_of(1, 60, partition="short"))
    cause = "cannot start as requested: it needs 60 minutes, but partition short allows at most 15 minutes."
    assert [site.why(first), site.why(first + 1)] == [
        f"Job 1+0 must start together with component 1+1, which {cause}",
        f"Job 1+1 {cause}",
    ]
    told = site.job(first).with_(reason=site.reason(first))
    assert why(site.cluster, told, {}, site.now_s) == "Job 1+0 is pending: PartitionTimeLimit."


def test_a_part_is_told_that_another_is_held():
    site = Site()
    first = with_parts(site, spec_of(), spec_of(), hold=True)
    assert site.why(first) == (
        "Job 1+0 must start together with component 1+1, which is held by the user; release it "
        "with `scontrol release 1`."
    )


def test_parts_wait_together_and_count_as_one_job():
    site = Site()
    site.run(2)
    first, second = (with_parts(site, spec_of(1), spec_of(2)) for _ in range(2))
    assert ", and for resources for its other components at the same time" in site.why(first)
    assert "behind 1 job in" in site.why(second + 1)
    assert [row["job"] for row in timetable(site.cluster, site.now_s, 1, ())["rows"]][1:3] == ["2+0", "2+1"]


def test_the_owner_is_not_told_to_release_what_an_administrator_holds():
    site = Site()
    job = site.submit()
    site.do(c.UpdateJob(0, Target(job), priority=0, now_s=site.now_s))
    assert site.why(job) == "Job 1 is held by the admin; an operator can release it with `scontrol release 1`."


def test_a_singleton_is_told_what_that_means():
    site = Site()
    site.run()
    job = site.do(c.SubmitJob(spec_of(), dependencies=parse("singleton"), now_s=site.now_s)).job_id
    assert site.why(job).endswith("singleton(unfulfilled); jobs with the same user and job name run one at a time.")


def test_who_waits_in_vain_is_told_the_ways_out():
    site = Site()
    first = site.run()
    job = site.do(c.SubmitJob(spec_of(), dependencies=parse(f"afterok:{first}"), now_s=site.now_s)).job_id
    site.cancel(first)
    assert site.why(job).endswith(
        "(failed); cancel the job, or clear the dependency with `scontrol update job=2 dependency=`."
    )


@pytest.mark.parametrize(
    ("asked", "said"),
    [
        ({"cpus": 9}, "it needs 9 CPUs, but partition debug provides at most 4"),
        ({"cpus": 3, "min_nodes": 3, "max_nodes": 5}, "it needs 3 to 5 nodes, but partition debug allows 1 to 2"),
        ({"minutes": 200}, "it needs 200 minutes, but user alice in account physics has the limit MaxWall=100 minutes"),
    ],
)
def test_too_large_a_job_is_told_both_figures(asked, said):
    site = Site("AccountingStorageEnforce=limits")
    site.limit("physics", "alice", max_wall_pj=100)
    assert site.why(site.run(**asked)) == f"Job 1 cannot start as requested: {said}."


def test_no_start_is_promised_behind_a_reservation_that_floats():
    site = Site()
    site.reserve(in_s=1800, flags="TIME_FLOAT", nodes="ALL")
    assert site.why(site.run(1, 31)).endswith(
        "r, which always starts 30 minutes from now (with --time=30 the job would end before the reservation starts)."
    )


def test_licenses_that_no_job_holds_are_told_to_be_in_use_elsewhere():
    site = Site()
    site.rows(SharedResource("tool@db", 1, count=10, flags=1, allowed={"here": 8}, last_consumed=7))
    assert "5 of tool@db are in use outside the cluster (LastConsumed)" in site.why(site.run(licenses="tool@db:4"))


@pytest.mark.parametrize("memory_mib", [0, 500])
def test_nobody_waits_for_memory_where_it_is_not_counted(memory_mib):
    site = Site("SelectTypeParameters=CR_CPU")
    site.run(4)
    assert "is waiting for 1 CPU;" in site.why(site.run(memory_per_node_mib=memory_mib))


@pytest.mark.parametrize("partitions", [("old", "debug"), ("debug", "old")])
def test_a_partition_that_is_down_is_not_blamed_where_an_open_one_has_a_cause(partitions):
    site = Site(SHORT, "PartitionName=old Nodes=n1 State=DOWN", "Licenses=a")
    site.run(licenses="a")
    assert "is waiting for the licenses a" in site.why(site.run(licenses="a", partitions=partitions))
    assert "partition old is down" in site.why(site.run(1, 60, partitions=("short", "old")))


def test_a_start_is_not_foretold_by_the_end_of_a_job_that_has_none():
    site = Site()
    site.run(2, UNLIMITED), site.run(2, 30)
    wide = site.run(4)
    assert site.why(wide).endswith("memory; its start time is unknown because a job ahead of it has no time limit.")
    site.cancel(wide)
    assert "it is expected to start at 2030-03-1" in site.why(site.run(2))


@pytest.mark.parametrize(("minutes", "least", "is_late"), [(39, None, True), (40, None, False), (39, 5, False)])
def test_a_start_that_is_too_late_for_the_deadline_is_not_promised(minutes, least, is_late):
    site = Site()
    site.run(4, 30)
    job = site.run(1, 10, time_min_min=least, deadline_s=site.now_s + 60 * minutes)
    said = site.why(job)
    assert ("too late for its deadline" in said, "expected to start" in said) == (is_late, not is_late)
    assert timetable(site.cluster, site.now_s, 1, ())["too_late"] == [str(job)] * is_late


def test_a_job_with_a_least_time_is_told_to_lower_that_to_get_before_a_reservation():
    site = Site()
    site.reserve(in_s=1800, flags="MAINT", nodes="ALL")
    assert "(with --time-min=30 the job would end before" in site.why(site.run(1, 50, time_min_min=40))


@pytest.mark.parametrize(
    ("limit", "asked", "said"),
    [
        ({"max_wall_pj": 20}, {"minutes": 30}, "cannot start as requested: it needs 30 minutes"),
        ({"max_wall_pj": 20}, {"minutes": 30, "time_min_min": 5}, "cannot start as requested: it needs 30 minutes"),
        ({"max_wall_pj": 20}, {"minutes": 20}, "is pending because"),
        ({"max_tres_pj": {CPU: 2}}, {"cpus": 3}, "cannot start as requested: it needs 3 (cpu),"),
        ({"grp_tres": {CPU: 3}}, {"min_nodes": 2, "exclusive": 0}, "cannot start as requested: it needs 4 (cpu),"),
        ({"grp_tres": {CPU: 3}}, {"exclusive": 0}, "is pending because"),
        ({"max_tres_mins_pj": {CPU: 20}}, {"minutes": 30}, "cannot start as requested: it needs 30 (cpu),"),
        ({"max_tres_mins_pj": {CPU: 20}}, {"minutes": 30, "time_min_min": 5}, "is pending because"),
    ],
)
def test_a_limit_that_will_pass_does_not_hide_one_that_stays(limit, asked, said):
    site = Site("AccountingStorageEnforce=limits")
    site.limit("physics", "alice", grp_jobs=1, **limit)
    first, job = site.run(), site.run(**asked)
    assert site.why(job).startswith(f"Job {job} {said}")
    site.cancel(first)
    assert site.states(job) == ("RUNNING" if said == "is pending because" else "PENDING")


def test_a_job_that_can_do_with_less_time_is_not_told_that_it_never_fits_the_minutes_of_its_group():
    site = Site("AccountingStorageEnforce=limits")
    site.limit("physics", grp_tres_run_mins={CPU: 30})
    site.run(1, 28)
    assert "with 28 already used, and the job needs 5 more" in site.why(site.run(1, 60, time_min_min=5))


def test_a_part_with_several_partitions_is_told_of_one_in_which_it_can_run():
    site = Site("AccountingStorageEnforce=limits", SHORT)
    site.limit("physics", max_jobs=2)
    site.run(), site.run()
    part = c.SubmitJob(spec_of(1, 60, partitions=("short", "debug")), now_s=site.now_s)
    job = site.do(part.with_(followers=(part,))).job_id
    site.wait()
    assert "is pending because" in site.why(job)


def test_a_limit_of_the_partition_that_has_its_node_tells_more_than_that_another_lacks_it():
    site = Site(SHORT, "PartitionName=long Nodes=n2")
    assert site.reason(site.run(1, 60, partitions=("long", "short"), required_nodes="n1")) == "PartitionTimeLimit"


def test_the_other_threads_of_jobs_cores_are_not_called_idle():
    threads = "NodeName=two Sockets=1 CoresPerSocket=2 ThreadsPerCore=2 RealMemory=1000"
    site = Site("SelectTypeParameters=CR_CPU", threads, "PartitionName=p Nodes=two")
    *_, third = (site.run(partition="p") for _ in range(3))
    assert "0 of 4 CPUs in service are idle" in site.why(third)


def test_a_job_that_was_requeued_is_told_so():
    site = Site()
    delayed, special = site.run(), site.run()
    site.do(c.RequeueJob(0, Target(delayed), now_s=site.now_s))
    site.do(c.RequeueJob(0, Target(special), hold=True, special_exit=True, now_s=site.now_s))
    assert site.why(delayed).startswith("Job 1 was requeued and is not eligible to start for another ")
    assert site.why(special).startswith(
        "Job 2 is held because its previous run ended in state SPECIAL_EXIT; release it with `scontrol release"
    )


def test_a_node_that_is_powering_down_is_not_called_out_of_service():
    site = Site("SuspendProgram=/bin/off", "ResumeProgram=/bin/on", "SuspendTime=600")
    site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names="n1", state="power_down"))
    site.do(c.LookAtPower(now_s=site.now_s))
    job = site.run(required_nodes="n1")
    assert site.why(job) == "Job 1 needs nodes that must finish powering down before they can be powered up again: n1."
    site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names="n1", state="drain", reason="fan"))
    site.wait()
    assert site.why(job) == "Job 1 needs nodes that are out of service: n1."


@pytest.mark.parametrize(("remembered_s", "minutes"), [(3600, 30), (300, 15)])
def test_the_timetable_counts_a_delay_for_as_long_as_the_other_job_is_remembered(remembered_s, minutes):
    site = Site()
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(min_job_age_s=remembered_s))
    first = site.run(minutes=10)
    site.do(c.SubmitJob(spec_of(), dependencies=parse(f"after:{first}+30"), now_s=site.now_s))
    replay = Replay(site.cluster, site.now_s)
    list(replay.moments())
    assert (replay.runs[1].start_s - site.now_s) == 60 * minutes


def changed(site, job_id, **changes):
    site.cluster = site.cluster.with_(jobs=site.cluster.jobs.set(job_id, site.job(job_id).with_(**changes)))
    return job_id


def debug_job(site, job_id):
    return " ".join(explain(site.cluster, job_id, site.now_s).sentences)


def observed(site, job_id):
    return _job(_queue_row(site.job(job_id), site.now_s))[3::3]


def test_a_job_that_has_its_nodes_and_does_not_work_is_told_why():
    site = Site()
    stopped, early = site.run(), changed(site, site.run(), preparing=1)
    site.do(c.KillJob(0, Target(stopped), signal.SIGSTOP, now_s=site.now_s))
    assert (
        site.why(stopped)
        == "Job 1 was stopped by a signal, but its time limit still applies; resume it with `scancel -f -s CONT 1`."
    )
    assert observed(site, stopped) == ["STOPPED", "n1"]
    assert site.why(early) == "Job 2 is waiting for the Prolog to finish on its allocated nodes."


def test_a_requeued_job_whose_last_run_is_being_cleared_away_waits():
    site = Site()
    job = site.run()
    site.cluster = apply(site.cluster, c.RequeueJob(0, Target(job), now_s=site.now_s)).cluster
    assert site.why(job) == "Job 1 was requeued and is waiting for its previous run to be cleaned up on n1."
    assert observed(site, job) == ["COMPLETING", "n1"]


def test_a_requeued_job_whose_data_are_staged_out_does_not_wait_for_room():
    site = Depot()
    job = site.run()
    site.do(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.do(c.EpilogDone(job, "n1", now_s=site.now_s))
    assert (
        debug_job(site, job).count(
            "was requeued and is waiting for the burst buffer data of its previous run to be staged out"
        )
        == 1
    )


def test_a_job_of_a_cluster_that_is_inactive_in_its_federation_is_told_so():
    league = League()
    job = league.a.submit()
    league.states["a"] = INACTIVE
    league.announce()
    assert debug_job(league.a, job).endswith("cannot start on this cluster, which is INACTIVE in its federation.")


@pytest.mark.parametrize(("next_state", "said"), [(None, "must reboot first"), ("down", "are out of service")])
def test_a_node_that_reboots_is_called_out_of_service_only_if_it_stays_so(next_state, said):
    site = Site()
    site.run(required_nodes="n1")
    site.do(c.RebootNodes(0, "n1", asap=True, next_state=next_state, now_s=site.now_s))
    job = site.run(required_nodes="n1")
    assert site.why(job) == f"Job 2 needs nodes that {said}: n1."
    assert "never" not in debug_job(site, job)


@pytest.mark.parametrize(("minutes", "deadline_in_s"), [(UNLIMITED, 0), (60, 1200)])
def test_debug_job_expects_no_start_that_why_does_not(minutes, deadline_in_s):
    site = Site()
    site.run(4, minutes)
    job = site.run(deadline_s=deadline_in_s and site.now_s + deadline_in_s)
    assert debug_job(site, job).endswith("The next scheduling cycle will leave the job pending (Resources).")


def test_the_observer_names_the_limit_as_squeue_does():
    site = Site()
    job = changed(site, site.submit(), reason=Reason.LIMIT, reason_text="AssocMaxJobsLimit")
    assert observed(site, job) == ["PENDING", "AssocMaxJobsLimit"]
