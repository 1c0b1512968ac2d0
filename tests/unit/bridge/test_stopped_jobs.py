"""Tests of a job's reported state between SIGSTOP and SIGCONT."""

from flurm.bridge.info.jobs import job_info
from flurm.slurm.state_names import format_job_state_compact
from protocol.versions import NEWEST
from tests.support.core.world import World


def test_job_is_shown_as_stopped_until_continued_or_killed():
    world = World()
    job, states = world.start(digest="script"), []
    for signal in (19, 10, 18, 19, 9):
        world.kill(job, signal=signal)
        world.finish_epilogs(job)
        states.append(format_job_state_compact(job_info(world.cluster, world.job(job), NEWEST, 0, str).job_state))
    assert states == ["ST", "ST", "R", "ST", "CA"]
