"""Helpers that `unit/federation/test_jobs.py` shares with other test modules."""

from flurm.core.records.federation import FederationPhase
from tests.support.federation.harness import FederationHarness


def start_remote_job(fed: FederationHarness, **spec) -> int:
    """Submit a job to cluster a, start it on cluster b and return its ID."""
    job = fed.a.submit(**spec)
    assert fed.start_on(fed.b) == [job]
    return job


def submit_locked_job(fed: FederationHarness) -> int:
    """Submit a job to cluster a, let cluster b lock it without starting it, and return its ID."""
    job = fed.a.submit()
    fed.deliver_all()
    fed.b.schedule()
    fed.deliver_all()
    assert fed.a.job(job).federation.phase is FederationPhase.LENT
    return job
