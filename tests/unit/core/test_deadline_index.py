"""The timer tick skips running jobs that have nothing due."""

import random

from immutables import Map

from flurm.core.jobs.timers import find_due_work
from flurm.core.records.enums import MailType
from tests.support.call_count import count_calls
from tests.support.core.world import World


def test_tick_finds_the_same_work_as_checking_every_job():
    rng, world = random.Random(1), World(nodes=20)
    for _ in range(40):
        world.start(
            time_limit_min=rng.randint(1, 5),
            mail_type=int(rng.choice([0, MailType.END, MailType.TIME_50])),
            warn_signal=rng.choice([0, 10]),
            warn_time_s=rng.choice([0, 30, 100, 900]),
            deadline_s=rng.choice([0, world.now_s + 330]),
        )
    unindexed = world.cluster.with_(active=Map(dict.fromkeys(world.cluster.active, 0)))
    for now_s in range(world.now_s, world.now_s + 400, 5):
        assert find_due_work(world.cluster, now_s) == find_due_work(unindexed, now_s)


def test_distant_mails_signals_and_deadlines_add_no_work_to_a_tick():
    def tick_cost(**options):
        world = World()
        world.start(time_limit_min=30, **options)
        return count_calls(lambda: find_due_work(world.cluster, world.now_s))

    assert tick_cost() >= tick_cost(mail_type=int(MailType.END), warn_signal=10, warn_time_s=60, deadline_s=99_999)
