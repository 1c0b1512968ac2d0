"""Tests of how a federation runs a job with fault tolerance options."""

from flurm.core.federation.viable import viable_clusters
from flurm.core.records.fault_tolerance import FaultTolerance
from flurm.core.records.federation import FederationMember, Membership, cluster_bit
from flurm.core.records.jobs import JobSpec
from tests.support.federation.harness import FederationHarness


def test_job_with_options_stays_on_its_origin():
    federation = Membership("f", 1, {1: FederationMember(name="a"), 2: FederationMember(name="b")})
    spec = JobSpec(fault_tolerance=FaultTolerance(retries=1))
    assert viable_clusters(federation, spec) == cluster_bit(1)
    assert "runs only on the cluster" in viable_clusters(federation, spec.with_(clusters="b")).text


def test_requeue_of_a_federated_job_uses_no_retry():
    fed = FederationHarness()
    job_id = fed.a.submit(fault_tolerance=FaultTolerance(retries=1))
    assert fed.a.schedule() == [job_id]
    fed.a.requeue(job_id)
    fed.a.finish_epilogs(job_id)
    for _ in range(2):
        fed.a.update(job_id, begin_s=0)
        assert fed.a.schedule() == [job_id]
        fed.a.end(job_id, 1 << 8)
    assert fed.a.state(job_id).is_finished
