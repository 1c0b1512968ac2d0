"""Tests for schedule forecasts with burst buffers, federation and temporarily unavailable nodes."""

from flurm.console.forecast import forecast_schedule
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.record import UNLIMITED
from flurm.sched.diagnostics.what_if import WhatIfSimulation
from tests.support.burst_buffer.virtual_cluster import BurstBufferSite
from tests.support.core.configured_site import ConfiguredSite
from tests.support.federation.harness import FederationHarness
from tests.support.power.site import CloudSite


def forecast_intervals(site) -> dict[int, tuple[int, int]]:
    """Return each job's forecast (start, end) in minutes from now."""
    replay = WhatIfSimulation(site.cluster, site.now_s)
    list(replay.iter_event_times())
    return {job.id: ((job.start_s - site.now_s) // 60, (job.end_s - site.now_s) // 60) for job in replay.runs}


def test_forecast_powers_up_nodes():
    site = CloudSite()
    waking = site.allocate("c1", time_limit_min=10)
    site.advance()
    first, second = (site.submit(required_nodes="c2", min_cpus=2, num_tasks=2, time_limit_min=5) for _ in range(2))
    assert forecast_intervals(site) == {waking: (0, 10), first: (0, 5), second: (5, 10)}


def test_forecast_uses_configured_gpus_of_unregistered_node():
    site = CloudSite("GresTypes=gpu", "NodeName=g1 CPUs=2 RealMemory=1000 Gres=gpu:a100:1 State=CLOUD")
    first, second = (site.submit(tres_per_node="gres:gpu:1", time_limit_min=5) for _ in range(2))
    assert forecast_intervals(site) == {first: (0, 5), second: (5, 10)}


def test_forecast_respects_max_powered_nodes():
    site = CloudSite("SlurmctldParameters=max_powered_nodes=2")
    job = site.submit(required_nodes="c1", time_limit_min=5)
    assert forecast_intervals(site) == {job: (1, 6)}


def test_forecast_respects_burst_buffer_capacity():
    site = BurstBufferSite()
    staging, waiting = site.submit_with_buffer(8, time_limit_min=10), site.submit_with_buffer(8, time_limit_min=5)
    assert forecast_intervals(site) == {staging: (0, 10), waiting: (10, 15)}


def test_forecast_includes_reboots_and_resume_after():
    site = ConfiguredSite()
    site.do(c.RebootNodes(now_s=site.now_s, user_id=0, names="n1", asap=True))
    drain = c.UpdateNode(now_s=site.now_s, user_id=0, names="n2", state="drain", reason="fan")
    drain = drain.with_(changes={"resume_s": site.now_s + 600})
    assert site.do(drain)
    first, second = (site.submit(required_nodes=name, time_limit_min=5) for name in ("n1", "n2"))
    assert forecast_intervals(site) == {first: (0, 5), second: (10, 15)}


def test_forecast_assumes_sibling_gets_job_locks():
    federation = FederationHarness()
    first, second = (federation.a.submit(time_limit_min=5) for _ in range(2))
    federation.deliver_all()
    assert forecast_intervals(federation.b) == {first: (0, 5), second: (5, 10)}


def test_job_running_on_sibling_is_not_pending_at_origin():
    federation = FederationHarness()
    federation.a.submit()
    federation.start_on(federation.b)
    assert forecast_schedule(federation.a.cluster, federation.a.now_s, 1, ())["waiting"] == 0


def test_suspended_job_has_no_forecast_end():
    site = ConfiguredSite()
    job = site.submit(time_limit_min=5)
    site.schedule()
    site.do(c.LaunchDone(job, 0, now_s=site.now_s))
    site.do(c.SuspendJob(0, Target(job), now_s=site.now_s))
    assert [row["end"] for row in forecast_schedule(site.cluster, site.now_s + 600, 1, ())["rows"]] == ["suspended"]


def test_a_job_without_a_time_limit_has_no_end():
    site = ConfiguredSite("PartitionName=long Nodes=ALL")
    site.submit(time_limit_min=UNLIMITED, partitions=("long",))
    assert [row["end"] for row in forecast_schedule(site.cluster, site.now_s, 1, ())["rows"]] == ["none"]
