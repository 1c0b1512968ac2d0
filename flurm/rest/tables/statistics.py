"""What sdiag and sshare tell, and the figures of the keeper of accounts."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import zip_longest
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

from flurm.rest.kinds import BOOL, LIMIT32, LIMIT64, MOMENT, RATIO, REAL, SECONDS, TEXT, TEXTS, U16, U32, U64, USER
from flurm.rest.shapes import Many, Row, Shape
from flurm.rest.tables import words
from protocol import hostlist
from protocol.codec import message_name
from protocol.constants import NO_VAL64
from protocol.messages import AssocSharesObject, DbRollup, DbStats, SharesResponse, StatsResponse

__all__ = ["ACCOUNTING_STATISTICS", "SHARES", "STATISTICS"]

_MAIN_EXITS = ("end_job_queue", "default_queue_depth", "max_job_start", "max_rpc_cnt", "max_sched_time", "licenses")
_BACKFILL_EXITS = (
    "end_job_queue", "bf_max_job_start", "bf_max_job_test", "state_changed", "bf_node_space_size", "bf_max_time"
)  # fmt: skip
_MESSAGE = TEXT._replace(write=lambda number, _: message_name(number))


class _Requests(NamedTuple):
    """Those of one type, or of one user."""

    number: int
    total: int
    total_us: int = 0
    queued: int = 0
    dropped: int = 0
    cycle_last: int = 0
    cycle_max: int = 0

    @property
    def mean_us(self) -> int:
        return self.total_us // self.total if self.total else NO_VAL64


def _requests(*columns: str) -> Callable[[StatsResponse], list[_Requests]]:
    return lambda stats: [_Requests(*each) for each in zip_longest(*attrgetter(*columns)(stats), fillvalue=0)]


def _mean(total: str, count: str) -> Callable[[Any], int]:
    return lambda stats: getattr(stats, total) // max(getattr(stats, count), 1)


def _exits(key: str, names: tuple[str, ...]) -> Iterator[Row]:
    def count(index: int) -> Callable[[StatsResponse], int]:
        return lambda stats: sum(getattr(stats, key)[index : index + 1])

    return (Row(f"{key}.{name}", U32, count(index)) for index, name in enumerate(names))


def _cycles_per_minute(stats: StatsResponse) -> int:
    minutes = (stats.req_time - stats.req_time_start) // 60
    return stats.schedule_cycle_counter // minutes if minutes > 0 else 0


_TIMES = (
    Row("count", U32, "total"),
    Row("total_time", U64, "total_us"),
    Row("average_time", U64, lambda each: each.mean_us if each.total else 0, until=40),
    Row("average_time", LIMIT64, "mean_us", since=41),
)
_TYPE = Row("type_id", U16, itemgetter(0)), Row("message_type", _MESSAGE, itemgetter(0))
_BY_TYPE = Shape(
    "requests_of_type",
    *_TYPE,
    *_TIMES,
    *(Row(name, U64, since=41) for name in ("queued", "dropped", "cycle_last", "cycle_max")),
)
_BY_USER = Shape("requests_of_user", Row("user_id", U32, "number"), Row("user", USER, "number"), *_TIMES)
_WAITING = Shape("waiting_requests", *_TYPE, Row("count", U32, "total"))
_WAITING_FOR = Shape("waiting_requests_of_hosts", *_TYPE, Row("count", TEXTS, lambda pair: hostlist.expand(pair[1])))
_PLAIN = """server_thread_count agent_queue_size agent_count agent_thread_count dbd_agent_queue_size
    gettimeofday_latency schedule_cycle_max schedule_cycle_last jobs_submitted jobs_started jobs_completed jobs_canceled
    jobs_failed jobs_pending jobs_running bf_backfilled_jobs bf_last_backfilled_jobs bf_backfilled_het_jobs
    bf_cycle_counter bf_cycle_sum bf_cycle_last bf_last_depth bf_last_depth_try bf_depth_sum bf_depth_try_sum
    bf_queue_len bf_queue_len_sum bf_table_size"""
_OF_TYPES = (f"rpc_type_{name}" for name in ("id", "cnt", "time", "queued", "dropped", "cycle_last", "cycle_max"))

STATISTICS = Shape(
    "stats_msg",
    Row("parts_packed", U32, until=44),
    Row("req_time", MOMENT),
    Row("req_time_start", MOMENT),
    *(Row(name, U64) for name in _PLAIN.split()),
    *(Row(name, U64, since=41) for name in ("schedule_cycle_sum", "schedule_cycle_depth")),
    *(Row(name, U64, since=41) for name in ("bf_cycle_max", "bf_table_size_sum")),
    Row("schedule_cycle_total", U32, "schedule_cycle_counter"),
    Row("schedule_cycle_mean", U64, _mean("schedule_cycle_sum", "schedule_cycle_counter")),
    Row("schedule_cycle_mean_depth", U64, _mean("schedule_cycle_depth", "schedule_cycle_counter")),
    Row("schedule_cycle_per_minute", U64, _cycles_per_minute),
    Row("schedule_queue_length", U32, "schedule_queue_len"),
    *_exits("schedule_exit", _MAIN_EXITS),
    Row("job_states_ts", MOMENT),
    Row("bf_cycle_mean", U64, _mean("bf_cycle_sum", "bf_cycle_counter")),
    Row("bf_depth_mean", U64, _mean("bf_depth_sum", "bf_cycle_counter")),
    Row("bf_depth_mean_try", U64, _mean("bf_depth_try_sum", "bf_cycle_counter")),
    Row("bf_queue_len_mean", U64, _mean("bf_queue_len_sum", "bf_cycle_counter")),
    Row("bf_table_size_mean", U64, _mean("bf_table_size_sum", "bf_cycle_counter")),
    Row("bf_when_last_cycle", MOMENT),
    Row("bf_active", BOOL),
    *_exits("bf_exit", _BACKFILL_EXITS),
    Row("rpcs_by_message_type", Many(_BY_TYPE), _requests(*_OF_TYPES)),
    Row("rpcs_by_user", Many(_BY_USER), _requests("rpc_user_id", "rpc_user_cnt", "rpc_user_time")),
    Row("pending_rpcs", Many(_WAITING), _requests("rpc_queue_type_id", "rpc_queue_count"), since=41),
    Row("pending_rpcs_by_hostlist", Many(_WAITING_FOR), _requests("rpc_dump_types", "rpc_dump_hostlist"), since=41),
)


class _Share(NamedTuple):
    """A row of sshare, and the names of the resources that it counts."""

    of: AssocSharesObject
    names: list[str | None]


def _by_name(field: str, convert: Callable[[Any], Any] = int) -> Callable[[_Share], Any]:
    return lambda share: zip(share.names, map(convert, getattr(share.of, field)), strict=False)


def _rows(answer: SharesResponse) -> list[_Share]:
    return [_Share(each, answer.tres_names) for each in answer.assoc_shares_list or ()]


_COUNT = Shape("shared_count", Row("name", TEXT, itemgetter(0)), Row("value", LIMIT64, itemgetter(1)))
_USE = Shape("shared_use", Row("name", TEXT, itemgetter(0)), Row("value", REAL, itemgetter(1)))
_FACTORS = {"effective_usage": "of.usage_efctv", "fairshare.factor": "of.fs_factor", "fairshare.level": "of.level_fs"}
_SHARE = Shape(
    "share",
    Row("id", U32, "of.assoc_id"),
    Row("cluster", TEXT, "of.cluster"),
    Row("name", TEXT, "of.name"),
    Row("parent", TEXT, "of.parent"),
    Row("partition", TEXT, "of.partition"),
    Row("shares_normalized", RATIO, "of.shares_norm"),
    Row("shares", LIMIT32, "of.shares_raw"),
    Row("tres.run_seconds", Many(_COUNT), _by_name("tres_run_secs")),
    Row("tres.group_minutes", Many(_COUNT), _by_name("tres_grp_mins")),
    Row("tres.usage", Many(_USE), _by_name("usage_tres_raw", lambda text: float(round(float(text or 0))))),
    Row("usage_normalized", RATIO, "of.usage_norm"),
    Row("usage", U64, "of.usage_raw"),
    *(Row(key, REAL, source, until=41) for key, source in _FACTORS.items()),
    *(Row(key, RATIO, source, since=42) for key, source in _FACTORS.items()),
    Row("type", words.SHARE_TYPE, "of.user"),
)
SHARES = Shape("shares", Row("shares", Many(_SHARE), _rows), Row("total_shares", U64, "tot_shares"))


def _rollup(index: int) -> Callable[[DbStats], DbRollup]:
    return lambda stats: (stats.dbd_rollup_stats.rollup[index : index + 1] or [DbRollup()])[0]


_ROLLUP = Shape(
    "rollup",
    Row("count", U32),
    Row("last_run", SECONDS, "timestamp"),
    Row("duration.last", U64, "time_last"),
    Row("duration.max", U64, "time_max"),
    Row("duration.time", U64, "time_total"),
)
_SPENT = Row("count", U32, "cnt"), Row("time.average", U64, _mean("time", "cnt")), Row("time.total", U64, "time")
ACCOUNTING_STATISTICS = Shape(
    "stats_rec",
    Row("time_start", SECONDS),
    Row("rollups", Many(_ROLLUP), lambda stats: None, until=40),
    *(Row(f"rollups.{name}", _ROLLUP, _rollup(n), since=41) for n, name in enumerate(("hourly", "daily", "monthly"))),
    Row("RPCs", Many(Shape("accounting_requests", Row("rpc", _MESSAGE, "id"), *_SPENT)), "rpc_list"),
    Row("users", Many(Shape("accounting_users", Row("user", USER, "id"), *_SPENT)), "user_list"),
)
