"""Tests for jobs submitted before the accounting daemon has first responded."""

from flurm.core.records.cluster import AccountingSettings
from tests.support.core.world import World


def test_job_is_accepted_without_default_account_or_qos():
    world = World()
    world.cluster = world.cluster.with_(accounting=AccountingSettings("daemon", True, ("associations",)))
    job = world.job(world.submit())
    assert job.is_pending and (job.spec.account, job.spec.qos) == (None, None)
