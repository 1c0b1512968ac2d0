"""Jobs that come before an accounting daemon has ever answered."""

from flurm.core.records.cluster import Accounting
from tests.core.world import World


def test_they_are_taken_and_show_no_default_account_or_qos():
    world = World()
    world.cluster = world.cluster.with_(accounting=Accounting("daemon", True, ("associations",)))
    job = world.job(world.submit())
    assert job.is_pending and (job.spec.account, job.spec.qos) == (None, None)
