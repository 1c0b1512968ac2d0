"""Tests of counters that eventually outgrow their wire fields."""

import pytest

from flurm.bridge.info.stats import Counters, RpcStats, stats_response
from flurm.bridge.nodes import control_messages
from flurm.core.records.cluster import Cluster
from protocol.codec import decode_body, encode_body
from protocol.constants import MessageType
from protocol.versions import NEWEST, OLDEST
from tests.support.core.world import World


def round_trip(msg_type, record, version):
    return decode_body(msg_type, encode_body(msg_type, record, version), version)


@pytest.mark.parametrize("version", [OLDEST, NEWEST])
def test_sdiag_means_stay_correct_when_sums_overflow(version):
    counters = Counters(by_type={1008: RpcStats((1 << 32) + 5)}, by_user={0: RpcStats((1 << 32) + 5)})
    for _ in range(10):
        counters.scheduler.add(1 << 30, 7, 7)
        counters.backfill.add(9, 1 << 30, 1 << 30, 1 << 30, 0, 1)
    stats = round_trip(MessageType.RESPONSE_STATS_INFO, stats_response(counters, Cluster(), 1), version)
    main = [total / stats.schedule_cycle_counter for total in (stats.schedule_cycle_sum, stats.schedule_cycle_depth)]
    backfill = [total / stats.bf_cycle_counter for total in (stats.bf_cycle_sum, stats.bf_queue_len_sum)]
    assert (main, backfill, stats.rpc_type_cnt, stats.rpc_user_cnt) == ([1 << 30, 7], [9, 1 << 30], [5], [5])


def test_restart_count_wraps_at_16_bits_in_credentials():
    """A crontab job that runs every minute reaches this count after 46 days."""
    world = World()
    job = world.job(world.start())
    restart_counts = []
    for restarts in (65_535, 65_536, 65_537):
        restarted_job = job.with_(restarts=restarts)
        request = control_messages.build_termination(
            job.id, restarted_job, world.node("n1"), version=NEWEST, now_s=1, cluster=world.cluster
        )
        restart_counts.append(round_trip(*request, NEWEST).slurm_cred.credential.job_restart_cnt)
    assert restart_counts == [65_535, 0, 1]
