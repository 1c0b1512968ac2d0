"""`flurm why` reports the actual cause, even when the obvious numbers suggest another."""

import signal

import pytest

from flurm.console.calls import _queue_row
from flurm.console.forecast import forecast_schedule
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.jobs.dependencies import parse
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Reason
from flurm.core.records.gres import Device
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import CPU, SharedResource
from flurm.observer.application import _job_cells
from flurm.sched.diagnostics.explain import explain_job
from flurm.sched.diagnostics.pending_reason import explain_pending
from flurm.sched.diagnostics.what_if import WhatIfSimulation
from tests.support.burst_buffer.virtual_cluster import BurstBufferSite
from tests.support.federation.harness import INACTIVE, FederationHarness
from tests.support.resources.gpu_site import FACTS
from tests.support.scheduling.site import SchedulingSite, make_spec

SHORT_PARTITION = "PartitionName=short Nodes=n1 MaxTime=15"


def site_with_gpus(*lines):
    site = SchedulingSite("GresTypes=gpu", "NodeName=g[1-2] CPUs=2 RealMemory=1000 Gres=gpu:2 Feature=new", *lines)
    facts, devices = FACTS.with_(cpus=2, real_memory_mib=1000), (Device("gpu", 0), Device("gpu", 1))
    for name in ("g1", "g2"):
        site.execute(c.RegisterNode(name, facts, (), reported_gres=devices, now_s=site.now_s))
    return site


def submit_hetjob(site, first, second, **second_options):
    """Submit and schedule a job with two components, and return the leader's ID."""
    follower = c.SubmitJob(second, now_s=site.now_s, **second_options)
    leader = site.execute(c.SubmitJob(first, other_components=(follower,), now_s=site.now_s)).job_id
    site.wait()
    return leader


@pytest.mark.parametrize(
    ("options", "expected"),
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
def test_explains_what_is_missing_when_enough_cpus_are_idle(options, expected):
    site = SchedulingSite()
    site.run(2, min_nodes=2, memory_per_node_mib=800)
    assert f"is waiting for {expected};" in site.explain(site.run(**options))


@pytest.mark.parametrize(
    ("cpus", "used_gpus", "requested_gpus", "expected"),
    [
        (2, (0, 2), 1, "1 gres/gpu (2 idle, 0 of them on nodes with idle CPUs)"),
        (1, (1, 1), 2, "2 gres/gpu (2 idle, at most 1 on one node)"),
        (1, (2, 2), 1, "1 gres/gpu (0 idle)"),
    ],
)
def test_explains_why_idle_gpus_are_unusable(cpus, used_gpus, requested_gpus, expected):
    site = site_with_gpus()
    site.run(cpus, required_nodes="g1", tres_per_node=f"gres/gpu:{used_gpus[0]}")
    site.run(required_nodes="g2", tres_per_node=f"gres/gpu:{used_gpus[1]}")
    assert f"is waiting for {expected}, 1 CPU" in site.explain(site.run(tres_per_node=f"gres/gpu:{requested_gpus}"))


ONE_GPU, TWO_GPUS = {"tres_per_job": "gres/gpu:1"}, {"tres_per_job": "gres/gpu:2"}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (
            ONE_GPU | {"memory_per_node_mib": 500},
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
        (TWO_GPUS | {"excluded_nodes": "g1"}, "2 gres/gpu (1 idle)"),
        (TWO_GPUS | {"max_nodes": 1}, "2 gres/gpu (2 idle, at most 1 on one node)"),
        (TWO_GPUS | {"num_tasks": 1}, "2 gres/gpu (2 idle, at most 1 on one node)"),
        (
            ONE_GPU | {"cpus_per_tres": "gres/gpu:2"},
            "6 of 8 CPUs in service are idle (2 on nodes that match the request)",
        ),
        (
            ONE_GPU | {"cpus_per_tres": "gres/gpu:2"},
            "(2 idle, 0 of them on nodes with enough idle CPUs), 2 CPUs and 200 MiB of memory",
        ),
    ],
)
def test_resources_on_unusable_nodes_are_not_reported_as_free(options, expected):
    site = site_with_gpus()
    site.run(2, min_nodes=2, memory_per_node_mib=800, tres_per_node="gres/gpu:1")
    assert expected in site.explain(site.run(**options))


def test_explanation_includes_default_cpus_per_gpu():
    site = site_with_gpus("DefCpuPerGPU=2")
    site.run(2, min_nodes=2, features="new")
    assert "(4 idle, 0 of them on nodes with enough idle CPUs), 2 CPUs and 200 MiB of memory" in site.explain(
        site.run(**ONE_GPU)
    )


def test_explains_node_deleted_since_last_cycle():
    site = SchedulingSite()
    site.run(4)
    waiting = site.run()
    job = site.cluster.jobs[waiting]
    job = job.with_(spec=job.spec.with_(required_nodes="gone"), reason=Reason.RESOURCES)
    assert "that the cluster no longer has" in explain_pending(site.cluster, job, {}, site.now_s)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (c.DeleteNodes(0, "n[2-3]", now_s=0), "the cluster no longer has"),
        (c.UpdatePartition(0, "debug", changes={"nodes": "n1"}, now_s=0), "partition debug does not have"),
    ],
    ids=["deleted", "out of the partition"],
)
@pytest.mark.parametrize(
    ("cpus", "nodes", "required", "missing"), [(1, 1, "n2", "n2"), (2, 2, "n[1-2]", "n2"), (6, 3, "n[1-3]", "n[2-3]")]
)
def test_explanation_names_missing_required_nodes(change, expected, cpus, nodes, required, missing):
    site = SchedulingSite(nodes=3)
    job = site.run(cpus, required_nodes=required, min_nodes=nodes, begin_s=site.now_s + 60)
    site.execute(change.with_(now_s=site.now_s))
    site.wait(60)
    assert site.explain(job) == f"Job {job} cannot start as requested: it requires {missing}, which {expected}."


@pytest.mark.parametrize("required", ["n[1-2]", "ALL"])
def test_required_nodes_are_not_blamed_for_other_cause(required):
    site = SchedulingSite()
    job = site.run(4, required_nodes=required, min_nodes=2, begin_s=site.now_s + 60)
    site.execute(c.UpdatePartition(0, "debug", changes={"max_cpus_per_node": 1}, now_s=site.now_s))
    site.wait(60)
    assert site.explain(job).endswith("it needs 4 CPUs, but partition debug provides at most 2.")


def test_explanation_accounts_for_reserved_cpus():
    site = SchedulingSite()
    site.reserve(nodes="n2")
    outside, waiting = site.run(2), site.run()
    assert "2 of 4 CPUs in service are idle (2 on reserved nodes)" in site.explain(waiting)
    site.cancel(waiting), site.cancel(outside), site.run(2, reservation="r")
    assert "is next to start in reservation r, where 0 of 2 CPUs" in site.explain(site.run(reservation="r"))


def test_explains_reserved_licenses():
    site = SchedulingSite("Licenses=sim:2")
    site.reserve(nodes="n2", plain={"licenses": "sim:2"})
    assert site.explain(site.run(licenses="sim")).endswith("(unused: 2 of sim); too many of them are reserved.")


def test_explains_precedence_of_other_partition():
    site = SchedulingSite(SHORT_PARTITION)
    site.run(1, 5, required_nodes="n2"), site.run(4)
    assert "jobs in other partitions have priority on these nodes" in site.explain(site.run(partition="short"))


def test_multi_partition_explanation_names_usable_partition():
    site = SchedulingSite(SHORT_PARTITION)
    site.run(4)
    assert "is next to start in partition debug," in site.explain(site.run(1, 60, partitions=("short", "debug")))
    assert "behind 1 job in partition debug" in site.explain(site.run())


@pytest.mark.parametrize("partitions", [("one", "two"), ("two", "one")])
def test_multi_partition_explanation_gives_earliest_start(partitions):
    site = SchedulingSite("PartitionName=one Nodes=n1", "PartitionName=two Nodes=n2")
    site.run(2, 30, partition="one"), site.run(2, 10, partition="two")
    job, expected_s = site.run(partitions=partitions), site.now_s + 600
    assert site.plan.verdicts[job].start_s == expected_s and "is next to start in partition two," in site.explain(job)
    site.wait(600)
    assert (site.states(job), site.job(job).start_s) == ("RUNNING", expected_s)


@pytest.mark.parametrize("is_hetjob", [False, True])
def test_no_start_is_expected_after_reservation_end(is_hetjob):
    site, spec = SchedulingSite(), make_spec(reservation="r")
    site.run(4, 30)
    site.reserve(minutes=20, flags="IGN_JOBS", nodes="n[1-2]")
    first = c.SubmitJob(spec, now_s=site.now_s)
    job = site.execute(first.with_(other_components=(first,) * is_hetjob)).job_id
    site.wait()
    assert site.plan.verdicts[job].blocks and "expected" not in site.explain(job)


def test_explanation_names_component_that_blocks_hetjob():
    site = SchedulingSite(SHORT_PARTITION)
    first = submit_hetjob(site, make_spec(), make_spec(1, 60, partition="short"))
    cause = "cannot start as requested: it needs 60 minutes, but partition short allows at most 15 minutes."
    assert [site.explain(first), site.explain(first + 1)] == [
        f"Job 1+0 must start together with component 1+1, which {cause}",
        f"Job 1+1 {cause}",
    ]
    with_reason = site.job(first).with_(reason=site.reason(first))
    assert explain_pending(site.cluster, with_reason, {}, site.now_s) == "Job 1+0 is pending: PartitionTimeLimit."


def test_explains_held_component():
    site = SchedulingSite()
    first = submit_hetjob(site, make_spec(), make_spec(), hold=True)
    assert site.explain(first) == (
        "Job 1+0 must start together with component 1+1, which is held by the user; release it "
        "with `flurm scontrol release 1`."
    )


def test_hetjob_counts_as_one_queued_job():
    site = SchedulingSite()
    site.run(2)
    first, second = (submit_hetjob(site, make_spec(1), make_spec(2)) for _ in range(2))
    assert ", and for resources for its other components at the same time" in site.explain(first)
    assert "behind 1 job in" in site.explain(second + 1)
    assert [row["job"] for row in forecast_schedule(site.cluster, site.now_s, 1, ())["rows"]][1:3] == ["2+0", "2+1"]


def test_admin_hold_advice_refers_to_operator():
    site = SchedulingSite()
    job = site.submit()
    site.execute(c.UpdateJob(0, Target(job), priority=0, now_s=site.now_s))
    assert (
        site.explain(job) == "Job 1 is held by the admin; an operator can release it with `flurm scontrol release 1`."
    )


def test_explains_singleton_dependency():
    site = SchedulingSite()
    site.run()
    job = site.execute(c.SubmitJob(make_spec(), dependencies=parse("singleton"), now_s=site.now_s)).job_id
    assert site.explain(job).endswith("singleton(unfulfilled); jobs with the same user and job name run one at a time.")


def test_failed_dependency_explanation_suggests_remedies():
    site = SchedulingSite()
    first = site.run()
    job = site.execute(c.SubmitJob(make_spec(), dependencies=parse(f"afterok:{first}"), now_s=site.now_s)).job_id
    site.cancel(first)
    assert site.explain(job).endswith(
        "(failed); cancel the job, or clear the dependency with `flurm scontrol update job=2 dependency=`."
    )


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"cpus": 9}, "it needs 9 CPUs, but partition debug provides at most 4"),
        ({"cpus": 3, "min_nodes": 3, "max_nodes": 5}, "it needs 3 to 5 nodes, but partition debug allows 1 to 2"),
        ({"minutes": 200}, "it needs 200 minutes, but user alice in account physics has the limit MaxWall=100 minutes"),
    ],
)
def test_oversized_job_explanation_gives_request_and_limit(options, expected):
    site = SchedulingSite("AccountingStorageEnforce=limits")
    site.set_limits("physics", "alice", max_wall_pj=100)
    assert site.explain(site.run(**options)) == f"Job 1 cannot start as requested: {expected}."


def test_no_start_is_expected_after_floating_reservation():
    site = SchedulingSite()
    site.reserve(in_s=1800, flags="TIME_FLOAT", nodes="ALL")
    assert site.explain(site.run(1, 31)).endswith(
        "r, which always starts 30 minutes from now (with --time=30 the job would end before the reservation starts)."
    )


def test_explains_licenses_used_outside_cluster():
    site = SchedulingSite()
    site.put_rows(SharedResource("tool@db", 1, count=10, flags=1, allowed={"here": 8}, last_consumed=7))
    assert "5 of tool@db are in use outside the cluster (LastConsumed)" in site.explain(site.run(licenses="tool@db:4"))


@pytest.mark.parametrize("memory_mib", [0, 500])
def test_non_consumable_memory_is_not_mentioned(memory_mib):
    site = SchedulingSite("SelectTypeParameters=CR_CPU")
    site.run(4)
    assert "is waiting for 1 CPU;" in site.explain(site.run(memory_per_node_mib=memory_mib))


@pytest.mark.parametrize("partitions", [("old", "debug"), ("debug", "old")])
def test_cause_in_usable_partition_takes_precedence_over_down_partition(partitions):
    site = SchedulingSite(SHORT_PARTITION, "PartitionName=old Nodes=n1 State=DOWN", "Licenses=a")
    site.run(licenses="a")
    assert "is waiting for the licenses a" in site.explain(site.run(licenses="a", partitions=partitions))
    assert "partition old is down" in site.explain(site.run(1, 60, partitions=("short", "old")))


def test_start_is_unknown_behind_unlimited_job():
    site = SchedulingSite()
    site.run(2, UNLIMITED), site.run(2, 30)
    wide = site.run(4)
    assert site.explain(wide).endswith("memory; its start time is unknown because a job ahead of it has no time limit.")
    site.cancel(wide)
    assert "it is expected to start at 2030-03-1" in site.explain(site.run(2))


@pytest.mark.parametrize(("minutes", "time_min", "is_late"), [(39, None, True), (40, None, False), (39, 5, False)])
def test_explains_expected_start_too_late_for_deadline(minutes, time_min, is_late):
    site = SchedulingSite()
    site.run(4, 30)
    job = site.run(1, 10, time_min_min=time_min, deadline_s=site.now_s + 60 * minutes)
    explanation = site.explain(job)
    assert ("too late for its deadline" in explanation, "expected to start" in explanation) == (is_late, not is_late)
    assert forecast_schedule(site.cluster, site.now_s, 1, ())["too_late"] == [str(job)] * is_late


def test_advice_for_time_min_job_suggests_lower_time_min():
    site = SchedulingSite()
    site.reserve(in_s=1800, flags="MAINT", nodes="ALL")
    assert "(with --time-min=30 the job would end before" in site.explain(site.run(1, 50, time_min_min=40))


@pytest.mark.parametrize(
    ("limit", "options", "expected"),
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
def test_temporary_limit_does_not_hide_permanent_one(limit, options, expected):
    site = SchedulingSite("AccountingStorageEnforce=limits")
    site.set_limits("physics", "alice", grp_jobs=1, **limit)
    first, job = site.run(), site.run(**options)
    assert site.explain(job).startswith(f"Job {job} {expected}")
    site.cancel(first)
    assert site.states(job) == ("RUNNING" if expected == "is pending because" else "PENDING")


def test_run_minutes_explanation_uses_time_min():
    site = SchedulingSite("AccountingStorageEnforce=limits")
    site.set_limits("physics", grp_tres_run_mins={CPU: 30})
    site.run(1, 28)
    assert "with 28 already used, and the job needs 5 more" in site.explain(site.run(1, 60, time_min_min=5))


def test_multi_partition_component_is_explained_in_usable_partition():
    site = SchedulingSite("AccountingStorageEnforce=limits", SHORT_PARTITION)
    site.set_limits("physics", max_jobs=2)
    site.run(), site.run()
    component = c.SubmitJob(make_spec(1, 60, partitions=("short", "debug")), now_s=site.now_s)
    job = site.execute(component.with_(other_components=(component,))).job_id
    site.wait()
    assert "is pending because" in site.explain(job)


def test_reason_comes_from_partition_that_has_required_node():
    site = SchedulingSite(SHORT_PARTITION, "PartitionName=long Nodes=n2")
    assert site.reason(site.run(1, 60, partitions=("long", "short"), required_nodes="n1")) == "PartitionTimeLimit"


@pytest.mark.keys("SelectTypeParameters.CR_CPU")
def test_sibling_threads_of_allocated_cores_are_not_idle():
    threads = "NodeName=two Sockets=1 CoresPerSocket=2 ThreadsPerCore=2 RealMemory=1000"
    site = SchedulingSite("SelectTypeParameters=CR_CPU", threads, "PartitionName=p Nodes=two")
    *_, third = (site.run(partition="p") for _ in range(3))
    assert "0 of 4 CPUs in service are idle" in site.explain(third)


def test_explains_requeue_delay_and_special_exit():
    site = SchedulingSite()
    delayed, special = site.run(), site.run()
    site.execute(c.RequeueJob(0, Target(delayed), now_s=site.now_s))
    site.execute(c.RequeueJob(0, Target(special), hold=True, special_exit=True, now_s=site.now_s))
    assert site.explain(delayed).startswith("Job 1 was requeued and is not eligible to start for another ")
    assert site.explain(special).startswith(
        "Job 2 is held because its previous run ended in state SPECIAL_EXIT; release it with `flurm scontrol release"
    )


def test_powering_down_node_is_not_reported_as_out_of_service():
    site = SchedulingSite("SuspendProgram=/bin/off", "ResumeProgram=/bin/on", "SuspendTime=600")
    site.execute(c.UpdateNode(now_s=site.now_s, user_id=0, names="n1", state="power_down"))
    site.execute(c.PowerSaveTick(now_s=site.now_s))
    job = site.run(required_nodes="n1")
    assert (
        site.explain(job) == "Job 1 needs nodes that must finish powering down before they can be powered up again: n1."
    )
    site.execute(c.UpdateNode(now_s=site.now_s, user_id=0, names="n1", state="drain", reason="fan"))
    site.wait()
    assert site.explain(job) == "Job 1 needs nodes that are out of service: n1."


@pytest.mark.parametrize(("min_job_age_s", "minutes"), [(3600, 30), (300, 15)])
def test_forecast_applies_after_delay_only_until_dependency_is_purged(min_job_age_s, minutes):
    site = SchedulingSite()
    site.cluster = site.cluster.with_(settings=site.cluster.settings.with_(min_job_age_s=min_job_age_s))
    first = site.run(minutes=10)
    site.execute(c.SubmitJob(make_spec(), dependencies=parse(f"after:{first}+30"), now_s=site.now_s))
    replay = WhatIfSimulation(site.cluster, site.now_s)
    list(replay.iter_event_times())
    assert (replay.runs[1].start_s - site.now_s) == 60 * minutes


def patch_job(site, job_id, **changes):
    """Change a job's record directly and return its ID."""
    site.cluster = site.cluster.with_(jobs=site.cluster.jobs.set(job_id, site.job(job_id).with_(**changes)))
    return job_id


def debug_job(site, job_id):
    return " ".join(explain_job(site.cluster, job_id, site.now_s).sentences)


def observer_columns(site, job_id):
    """Return the state and the nodes or reason that the observer shows for a job."""
    return _job_cells(_queue_row(site.job(job_id), site.now_s))[3::3]


def test_explains_stopped_job_and_running_prolog():
    site = SchedulingSite()
    stopped, in_prolog = site.run(), patch_job(site, site.run(), prolog_nodes=1)
    site.execute(c.KillJob(0, Target(stopped), signal.SIGSTOP, now_s=site.now_s))
    assert (
        site.explain(stopped) == "Job 1 was stopped by a signal, but its time limit still applies; "
        "resume it with `flurm scancel -f -s CONT 1`."
    )
    assert observer_columns(site, stopped) == ["STOPPED", "n1"]
    assert site.explain(in_prolog) == "Job 2 is waiting for the Prolog to finish on its allocated nodes."


def test_explains_requeued_job_waiting_for_cleanup():
    site = SchedulingSite()
    job = site.run()
    site.cluster = apply(site.cluster, c.RequeueJob(0, Target(job), now_s=site.now_s)).cluster
    assert site.explain(job).startswith("Job 1 was requeued and is still COMPLETING: n1 has not finished cleaning up")
    assert observer_columns(site, job) == ["COMPLETING", "n1"]


def test_explains_requeued_job_waiting_for_stage_out():
    site = BurstBufferSite()
    job = site.run_with_buffer()
    site.do(c.RequeueJob(0, Target(job), now_s=site.now_s))
    site.do(c.EpilogDone(job, "n1", now_s=site.now_s))
    assert (
        debug_job(site, job).count(
            "was requeued and is waiting for the burst buffer data of its previous run to be staged out"
        )
        == 1
    )


def test_explains_inactive_federation_member():
    federation = FederationHarness()
    job = federation.a.submit()
    federation.states["a"] = INACTIVE
    federation.announce()
    assert debug_job(federation.a, job).endswith("cannot start on this cluster, which is INACTIVE in its federation.")


@pytest.mark.parametrize(("next_state", "expected"), [(None, "must reboot first"), ("down", "are out of service")])
def test_rebooting_node_is_out_of_service_only_with_next_state_down(next_state, expected):
    site = SchedulingSite()
    site.run(required_nodes="n1")
    site.execute(c.RebootNodes(0, "n1", asap=True, next_state=next_state, now_s=site.now_s))
    job = site.run(required_nodes="n1")
    assert site.explain(job) == f"Job 2 needs nodes that {expected}: n1."
    assert "never" not in debug_job(site, job)


@pytest.mark.parametrize(("minutes", "deadline_in_s"), [(UNLIMITED, 0), (60, 1200)])
def test_debug_job_omits_start_time_when_why_does(minutes, deadline_in_s):
    site = SchedulingSite()
    site.run(4, minutes)
    job = site.run(deadline_s=deadline_in_s and site.now_s + deadline_in_s)
    assert debug_job(site, job).endswith("The next scheduling cycle will leave the job pending (Resources).")


def test_the_observer_names_the_limit_as_squeue_does():
    site = SchedulingSite()
    job = patch_job(site, site.submit(), reason=Reason.LIMIT, reason_text="AssocMaxJobsLimit")
    assert observer_columns(site, job) == ["PENDING", "AssocMaxJobsLimit"]
