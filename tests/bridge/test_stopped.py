"""A job between SIGSTOP and SIGCONT."""

from flurm.bridge.shown.jobs import job_info
from flurm.bridge.states import job_state_compact
from protocol.versions import NEWEST
from tests.core.world import World


def test_it_is_shown_as_stopped_until_it_goes_on_or_ends():
    world = World()
    job, shown = world.start(digest="script"), []
    for signal in (19, 10, 18, 19, 9):
        world.kill(job, signal=signal)
        world.clean(job)
        shown.append(job_state_compact(job_info(world.cluster, world.job(job), NEWEST, 0, str).job_state))
    assert shown == ["ST", "ST", "R", "ST", "CA"]
