"""Batched and individual updates of the pending queue produce the same order."""

import random

import pytest

from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.tables import put_job
from flurm.sched import queue
from tests.support.core.world import EMPTY_CLUSTER


@pytest.mark.parametrize("batch_threshold", [0, 1000])
def test_incremental_queue_matches_rebuilt_queue(batch_threshold, monkeypatch):
    monkeypatch.setattr(queue, "_MAX_SINGLE_MOVES", batch_threshold)
    rng, cluster = random.Random(1), EMPTY_CLUSTER
    incremental = queue.PendingQueue(cluster, 0)
    for _ in range(30):
        for job_id in rng.sample(range(1, 60), rng.randrange(20)):
            cluster = put_job(cluster, Job(job_id, JobSpec(), priority=rng.randrange(4), submit_s=rng.randrange(3)))
        incremental = incremental.advance(cluster, 0)
        assert incremental.order == queue.queue_order(cluster, 0)
