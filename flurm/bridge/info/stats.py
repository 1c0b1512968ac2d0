"""The counters behind `sdiag`, and their conversion to the wire.

`Counters` is a plain mutable record that the controller's processes update and read directly. Durations of requests and
scheduling cycles are in microseconds, as sdiag prints them.
"""

import msgspec

from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from protocol.messages import StatsResponse

_EXIT_REASONS = 6
_BACKFILL_EXIT_REASONS = 6
_MAX_UINT32 = 0xFFFFFFFF
"""The limit of most wire fields. RPC counts wrap around. Cycle statistics restart, to keep their means correct."""


class RpcStats(msgspec.Struct):
    """The number of requests served and their total duration."""

    count: int = 0
    total_us: int = 0

    def add(self, duration_us: int) -> None:
        """Record one request."""
        self.count += 1
        self.total_us += duration_us


class SchedulerStats(msgspec.Struct):
    """Statistics of the main scheduler's cycles."""

    count: int = 0
    last_us: int = 0
    longest_us: int = 0
    total_us: int = 0
    total_depth: int = 0
    queue_length: int = 0
    exits: list[int] = msgspec.field(default_factory=lambda: [0] * _EXIT_REASONS)
    """Exit counts: end of queue, default queue depth, max job start, licenses, RPC count, time."""

    def add(self, duration_us: int, depth: int, queue_length: int) -> None:
        """Record a completed cycle that examined `depth` of `queue_length` jobs."""
        duration_us = min(duration_us, _MAX_UINT32)
        if max(self.total_us + duration_us, self.total_depth + depth) > _MAX_UINT32:
            self.count = self.total_us = self.total_depth = self.exits[0] = 0
        self.count += 1
        self.last_us = duration_us
        self.longest_us = max(self.longest_us, duration_us)
        self.total_us += duration_us
        self.total_depth += depth
        self.queue_length = queue_length
        self.exits[0] += 1


class BackfillStats(msgspec.Struct):
    """Statistics of the backfill scheduler's cycles."""

    count: int = 0
    is_active: bool = False
    last_us: int = 0
    longest_us: int = 0
    total_us: int = 0
    last_s: int = 0
    """The start time of the last cycle."""
    last_depth: int = 0
    last_depth_tried: int = 0
    total_depth: int = 0
    total_depth_tried: int = 0
    queue_length: int = 0
    total_queue_length: int = 0
    table_size: int = 0
    total_table_size: int = 0
    started_jobs: int = 0
    """The number of jobs backfilled since the controller started."""
    started_jobs_since_reset: int = 0
    exits: list[int] = msgspec.field(default_factory=lambda: [0] * _BACKFILL_EXIT_REASONS)
    """Exit counts: end of queue, max job start, max job test, system state change, node space size, time."""

    def add(self, duration_us: int, depth: int, tried: int, queue_length: int, table_size: int, now_s: int) -> None:
        """Record a completed backfill cycle for sdiag.

        The cycle examined `depth` of `queue_length` jobs and tried to schedule `tried` of them.
        """
        duration_us = min(duration_us, _MAX_UINT32)
        sums = self.count, self.total_depth, self.total_depth_tried, self.total_queue_length, self.total_table_size
        if max(sums) + max(1, depth, tried, queue_length, table_size) > _MAX_UINT32:
            self.count = self.total_us = self.total_depth = self.total_depth_tried = self.exits[0] = 0
            self.total_queue_length = self.total_table_size = 0
        self.count += 1
        self.last_us, self.last_s = duration_us, now_s
        self.longest_us = max(self.longest_us, duration_us)
        self.total_us += duration_us
        self.last_depth, self.last_depth_tried = depth, tried
        self.total_depth += depth
        self.total_depth_tried += tried
        self.queue_length = queue_length
        self.total_queue_length += queue_length
        self.table_size = table_size
        self.total_table_size += table_size
        self.exits[0] += 1


class Counters(msgspec.Struct):
    """The sdiag statistics that cannot be derived from the cluster state."""

    since_s: int = 0
    jobs_submitted: int = 0
    jobs_started: int = 0
    jobs_completed: int = 0
    jobs_cancelled: int = 0
    jobs_failed: int = 0
    open_requests: int = 0
    agents: int = 0
    """RPCs in flight to nodes and clients. They do not occupy a thread while they wait."""
    agent_queue: int = 0
    """RPCs that could not be delivered and are waiting for a retry."""
    scheduler: SchedulerStats = msgspec.field(default_factory=SchedulerStats)
    backfill: BackfillStats = msgspec.field(default_factory=BackfillStats)
    by_type: dict[int, RpcStats] = {}
    """Requests by message type."""
    by_user: dict[int, RpcStats] = {}
    """Requests by uid."""

    def count_request(self, msg_type: int, uid: int, duration_us: int) -> None:
        """Count one served request."""
        for table, key in ((self.by_type, msg_type), (self.by_user, uid)):
            (table.get(key) or table.setdefault(int(key), RpcStats())).add(duration_us)

    def reset(self, now_s: int) -> None:
        """Reset the counters (`sdiag --reset`), except the agent gauges and the total of backfilled jobs."""
        started = self.backfill.started_jobs
        fresh = Counters(since_s=now_s, agents=self.agents, agent_queue=self.agent_queue)
        for name in self.__struct_fields__:
            setattr(self, name, getattr(fresh, name))
        self.backfill.started_jobs = started


def stats_response(counters: Counters, cluster: Cluster, now_s: int, dbd_queue_size: int = 0) -> StatsResponse:
    """Build the response for `sdiag`."""
    main, backfill = counters.scheduler, counters.backfill
    by_type, by_user = list(counters.by_type.items()), list(counters.by_user.items())
    running = sum(1 for job_id in cluster.active if cluster.jobs[job_id].state is JobState.RUNNING)
    return StatsResponse(
        parts_packed=1,
        req_time=now_s,
        req_time_start=counters.since_s,
        server_thread_count=max(1, counters.open_requests),
        agent_queue_size=counters.agent_queue,
        agent_count=counters.agents,
        dbd_agent_queue_size=dbd_queue_size,
        jobs_submitted=counters.jobs_submitted,
        jobs_started=counters.jobs_started,
        jobs_completed=counters.jobs_completed,
        jobs_canceled=counters.jobs_cancelled,
        jobs_failed=counters.jobs_failed,
        jobs_pending=len(cluster.pending),
        jobs_running=running,
        job_states_ts=now_s,
        schedule_cycle_max=main.longest_us,
        schedule_cycle_last=main.last_us,
        schedule_cycle_sum=main.total_us,
        schedule_cycle_counter=main.count,
        schedule_cycle_depth=main.total_depth,
        schedule_exit=list(main.exits),
        schedule_queue_len=main.queue_length,
        bf_backfilled_jobs=backfill.started_jobs,
        bf_last_backfilled_jobs=backfill.started_jobs_since_reset,
        bf_cycle_counter=backfill.count,
        bf_cycle_sum=backfill.total_us,
        bf_cycle_last=backfill.last_us,
        bf_cycle_max=backfill.longest_us,
        bf_last_depth=backfill.last_depth,
        bf_last_depth_try=backfill.last_depth_tried,
        bf_depth_sum=backfill.total_depth,
        bf_depth_try_sum=backfill.total_depth_tried,
        bf_queue_len=backfill.queue_length,
        bf_queue_len_sum=backfill.total_queue_length,
        bf_table_size=backfill.table_size,
        bf_table_size_sum=backfill.total_table_size,
        bf_when_last_cycle=backfill.last_s,
        bf_active=int(backfill.is_active),
        bf_exit=list(backfill.exits),
        rpc_type_size=len(by_type),
        rpc_type_id=[msg_type for msg_type, _ in by_type],
        rpc_type_cnt=[calls.count & _MAX_UINT32 for _, calls in by_type],
        rpc_type_time=[calls.total_us for _, calls in by_type],
        rpc_user_size=len(by_user),
        rpc_user_id=[uid for uid, _ in by_user],
        rpc_user_cnt=[calls.count & _MAX_UINT32 for _, calls in by_user],
        rpc_user_time=[calls.total_us for _, calls in by_user],
    )
