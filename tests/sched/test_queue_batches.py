"""Many changes of the queue at once come to the same order as one after the other."""

from __future__ import annotations

import random

import pytest

from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.tables import put
from flurm.sched import queue
from tests.core.world import EMPTY


@pytest.mark.parametrize("one_by_one", [0, 1000])
def test_the_order_is_that_of_a_new_queue(one_by_one, monkeypatch):
    monkeypatch.setattr(queue, "_ONE_BY_ONE", one_by_one)
    chance, cluster = random.Random(1), EMPTY
    kept = queue.Queue(cluster, 0)
    for _ in range(30):
        for job_id in chance.sample(range(1, 60), chance.randrange(20)):
            cluster = put(cluster, Job(job_id, JobSpec(), priority=chance.randrange(4), submit_s=chance.randrange(3)))
        kept = kept.following(cluster, 0)
        assert kept.order == queue.queue_order(cluster, 0)
