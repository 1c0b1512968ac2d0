"""Numbers that only grow come to exceed their fields on the wire."""

import pytest

from flurm.bridge.nodes import orders
from flurm.bridge.shown.stats import Calls, Counters, stats_response
from flurm.core.records.cluster import Cluster
from protocol.codec import decode_body, encode_body
from protocol.constants import MessageType
from protocol.versions import NEWEST, OLDEST
from tests.core.world import World


def over_the_wire(msg_type, record, version):
    return decode_body(msg_type, encode_body(msg_type, record, version), version)


@pytest.mark.parametrize("version", [OLDEST, NEWEST])
def test_sdiag_shows_the_means_of_passes_whose_sums_are_too_large(version):
    counters = Counters(by_type={1008: Calls((1 << 32) + 5)}, by_user={0: Calls((1 << 32) + 5)})
    for _ in range(10):
        counters.scheduler.add(1 << 30, 7, 7)
        counters.backfill.add(9, 1 << 30, 1 << 30, 1 << 30, 0, 1)
    shown = over_the_wire(MessageType.RESPONSE_STATS_INFO, stats_response(counters, Cluster(), 1), version)
    main = [each / shown.schedule_cycle_counter for each in (shown.schedule_cycle_sum, shown.schedule_cycle_depth)]
    backfill = [each / shown.bf_cycle_counter for each in (shown.bf_cycle_sum, shown.bf_queue_len_sum)]
    assert (main, backfill, shown.rpc_type_cnt, shown.rpc_user_cnt) == ([1 << 30, 7], [9, 1 << 30], [5], [5])


def test_nodes_are_told_of_a_job_that_a_crontab_has_run_every_minute_for_46_days():
    world = World()
    job = world.job(world.start())
    runs = []
    for restarts in (65_535, 65_536, 65_537):
        late = job.with_(restarts=restarts)
        told = orders.termination(job.id, late, world.node("n1"), version=NEWEST, now_s=1, cluster=world.cluster)
        runs.append(over_the_wire(*told, NEWEST).slurm_cred.credential.job_restart_cnt)
    assert runs == [65_535, 0, 1]
