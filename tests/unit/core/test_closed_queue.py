"""A drained controller rejects new jobs but continues to run existing ones."""

from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.records.enums import JobState, Refusal
from flurm.core.snapshot import dump, load
from tests.support.core.world import ALICE, ROOT, World, rejection_code


def test_closed_queue_rejects_all_submissions_until_reopened():
    world = World()
    assert world.do(c.CloseQueue(now_s=1000, user_id=ROOT, reason="backup")) == Done()
    assert world.submit_rejected() is Refusal.SUBMISSIONS_DISABLED
    assert rejection_code(world.try_submit(user=ROOT)) is Refusal.SUBMISSIONS_DISABLED
    world.do(c.OpenQueue(now_s=1001, user_id=ROOT))
    assert world.submit()


def test_pending_jobs_start_while_queue_is_closed():
    world = World()
    job_id = world.submit()
    world.do(c.CloseQueue(now_s=1000, user_id=ROOT))
    assert world.schedule() == [job_id]
    assert world.state(job_id) is JobState.RUNNING


def test_only_administrators_close_and_open_the_queue():
    world = World()
    assert rejection_code(world.do(c.CloseQueue(now_s=1000, user_id=ALICE))) is Refusal.USER_ID_MISSING
    world.do(c.CloseQueue(now_s=1000, user_id=ROOT))
    assert rejection_code(world.do(c.OpenQueue(now_s=1000, user_id=ALICE))) is Refusal.USER_ID_MISSING
    assert world.submit_rejected() is Refusal.SUBMISSIONS_DISABLED


def test_a_closed_queue_is_still_closed_after_a_restart():
    world = World()
    world.do(c.CloseQueue(now_s=1000, user_id=ROOT, reason="backup"))
    assert load(dump(world.cluster)).closed == "backup"
