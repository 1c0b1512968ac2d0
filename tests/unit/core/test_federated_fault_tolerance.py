"""Tests of where a federation may run a job with fault tolerance options."""

from flurm.core.federation.viable import viable_clusters
from flurm.core.records.fault_tolerance import FaultTolerance
from flurm.core.records.federation import FederationMember, Membership, cluster_bit
from flurm.core.records.jobs import JobSpec


def test_job_with_options_stays_on_its_origin():
    federation = Membership("f", 1, {1: FederationMember(name="a"), 2: FederationMember(name="b")})
    spec = JobSpec(fault_tolerance=FaultTolerance(retries=1))
    assert viable_clusters(federation, spec) == cluster_bit(1)
    assert "runs only on the cluster" in viable_clusters(federation, spec.with_(clusters="b")).text
