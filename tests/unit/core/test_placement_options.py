"""extra_constraints, pack_serial_at_end, min_exempt_priority and --core-spec, with the results of Slurm 26.05."""

import pytest

from flurm.bridge.jobs.node_constraints import resolve_imported
from flurm.core import commands as c
from flurm.core.records.enums import Reason, Refusal
from protocol import messages as wire
from protocol.constants import MessageType
from tests.support.bridge.request_helpers import ALICE, dispatch_request, make_job_description, make_request_context
from tests.support.core.configured_site import ConfiguredSite

NODES = (
    "SelectType=select/cons_tres",
    "SelectTypeParameters=CR_Core",
    "NodeName=m[1-3] CPUs=4",
    "PartitionName=own Nodes=m[1-3] Default=YES",
)
EXTRA = '{"a":1.23,"b":true,"c":0,"foo":"bar","s":"12","n":null,"l":[1],"f":false}'
MATCHING = "a=1.23 a=1.230001 a>1 b=true b=1 b=foo b>false f=0 f=no c=0.0 foo<baz s<2 a>1,c=0&b=yes (a>1&c=1)|b=true"
OTHERS = "a=5;a!=x;f=foo;c=false;foo=BAR;s=12.0;zz!=1;n!=1;l!=1;a = 1.23;a= 1.23"
INVALID = "a>1&c=0|b=true a>1&&c=0 a==1 junk a>1& () a= (a>1)(c=0) (a>1 a>1)"


@pytest.fixture
def site():
    site = ConfiguredSite("SchedulerParameters=extra_constraints", *NODES)
    site.do(c.UpdateNode(now_s=site.now_s, user_id=0, names="m2", changes={"extra": EXTRA}))
    return site


def request(site, extra):
    context = make_request_context(ALICE, state=site.cluster)
    return dispatch_request(MessageType.REQUEST_SUBMIT_BATCH_JOB, make_job_description(extra=extra), context)


@pytest.mark.keys("SchedulerParameters.extra_constraints")
def test_job_runs_on_the_node_whose_extra_matches(site):
    for text in MATCHING.split():
        job = site.start(extra_constraint=request(site, text).command.spec.extra_constraint)
        assert site.nodes_of(job) == ["m2"], text
        site.end(job)


def test_job_waits_until_a_node_reports_matching_extra(site):
    jobs = [site.submit(extra_constraint=text) for text in OTHERS.split(";")]
    assert site.schedule() == []
    assert {site.job(job).reason for job in jobs} == {Reason.CONSTRAINTS}
    site.do(c.RegisterNode("m3", site.node("m3").facts, labels={"extra": '{"a":5}'}, now_s=site.now_s))
    assert site.schedule() == jobs[:1]


def test_malformed_or_oversized_extra_is_rejected(site):
    for text in (*INVALID.split(), "|".join(["a=1"] * 65), "(" * 21 + "a=1" + ")" * 21):
        assert request(site, text).code is Refusal.INVALID_EXTRA, text


def test_extra_is_free_text_by_default():
    assert request(ConfiguredSite(*NODES), "junk").command.spec.extra_constraint is None


def test_imported_job_keeps_a_valid_extra_constraint(site):
    spec, settings = site.job(site.submit()).spec, site.cluster.settings
    assert [resolve_imported(settings, spec, text).extra_constraint for text in ("a=1", "junk")] == ["a=1", None]


def test_node_extra_must_be_json(site):
    record, context = wire.NodeUpdate(node_names="m1", extra="junk"), make_request_context(0, state=site.cluster)
    assert dispatch_request(MessageType.REQUEST_UPDATE_NODE, record, context).code is Refusal.INVALID_EXTRA


@pytest.mark.keys("SchedulerParameters.pack_serial_at_end")
def test_serial_jobs_fill_nodes_from_the_end():
    site = ConfiguredSite("SchedulerParameters=pack_serial_at_end", *NODES)
    assert site.nodes_of(site.start(num_tasks=2)) == ["m1"]
    assert [site.nodes_of(site.start()) for _ in range(5)] == [["m3"]] * 4 + [["m2"]]


@pytest.mark.keys("PreemptParameters.min_exempt_priority")
@pytest.mark.parametrize(("priority", "state"), [(99, "PREEMPTED"), (100, "RUNNING")])
def test_job_at_min_exempt_priority_is_not_preempted(priority, state):
    preemption = "PreemptType=preempt/partition_prio", "PreemptMode=CANCEL", "PreemptParameters=min_exempt_priority=100"
    site = ConfiguredSite(*preemption, *NODES, "PartitionName=high Nodes=m[1-3] PriorityTier=9")
    victim = site.start(user=0, num_tasks=12, requested_priority=priority)
    site.submit(partition="high")
    site.schedule()
    assert site.state(victim).name == state


@pytest.mark.parametrize(("count", "cores"), [(0, 0b1111), (1, 0b1011), (2, 0b0011), (3, 0b0001)])
def test_core_spec_overrides_the_cores_that_the_node_reserves(count, cores):
    node = "NodeName=m1 Sockets=1 CoresPerSocket=4 CoreSpecCount=2"
    site = ConfiguredSite("AllowSpecResourcesUsage=yes", *NODES[:2], node, "PartitionName=own Nodes=m1 Default=YES")
    first, job = site.start(time_limit_min=5), site.submit(core_spec=count, cpus_per_task=4 - count)
    assert site.schedule() == [] and site.job(job).start_s > site.now_s
    site.end(first)
    assert site.schedule() == [job]
    assert site.job(job).allocation.shares[0].cores == cores
