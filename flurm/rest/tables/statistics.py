"""JSON tables for scheduler statistics (sdiag), fair-share data (sshare) and accounting statistics."""

from collections.abc import Callable, Iterator
from itertools import zip_longest
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

from flurm.rest.codecs import (
    BOOL,
    LIMIT32,
    LIMIT64,
    RATIO,
    REAL,
    TEXT,
    TEXTS,
    TIMESTAMP,
    U16,
    U32,
    U64,
    UNIX_TIME,
    USER,
)
from flurm.rest.record_codec import ListOf, RecordCodec, Row
from flurm.rest.tables import enums
from protocol import hostlist
from protocol.codec import message_name
from protocol.constants import NO_VAL64
from protocol.messages import AssocSharesObject, DbRollup, DbStats, SharesResponse, StatsResponse

_MAIN_EXITS = ("end_job_queue", "default_queue_depth", "max_job_start", "max_rpc_cnt", "max_sched_time", "licenses")
_BACKFILL_EXITS = (
    "end_job_queue", "bf_max_job_start", "bf_max_job_test", "state_changed", "bf_node_space_size", "bf_max_time"
)  # fmt: skip
_MESSAGE = TEXT._replace(write=lambda number, _: message_name(number))


class _RpcStats(NamedTuple):
    """The RPC counters of one message type or user. `number` is the message type or uid."""

    number: int
    total: int
    total_us: int = 0
    queued: int = 0
    dropped: int = 0
    cycle_last: int = 0
    cycle_max: int = 0

    @property
    def mean_us(self) -> int:
        """The mean time per RPC in microseconds, or NO_VAL64 if there were none."""
        return self.total_us // self.total if self.total else NO_VAL64


def _rpc_getter(*columns: str) -> Callable[[StatsResponse], list[_RpcStats]]:
    """Return a function that zips the named arrays of an sdiag response into RPC counter records."""
    return lambda stats: [_RpcStats(*entry) for entry in zip_longest(*attrgetter(*columns)(stats), fillvalue=0)]


def _mean_getter(total: str, count: str) -> Callable[[Any], int]:
    """Return a function that divides the attribute `total` by the attribute `count`, treating 0 as 1."""
    return lambda stats: getattr(stats, total) // max(getattr(stats, count), 1)


def _exit_reason_rows(key: str, names: tuple[str, ...]) -> Iterator[Row]:
    """Define a JSON field for each counter in sdiag's array `key` of why scheduling cycles ended."""

    def counter_getter(index: int) -> Callable[[StatsResponse], int]:
        """Return a getter for sdiag's count of one reason why scheduling cycles ended, or 0 if absent."""
        return lambda stats: sum(getattr(stats, key)[index : index + 1])

    return (Row(f"{key}.{name}", U32, counter_getter(index)) for index, name in enumerate(names))


def _cycles_per_minute(stats: StatsResponse) -> int:
    """Return the main scheduler's cycles per minute since the statistics' start, or 0 within a minute."""
    minutes = (stats.req_time - stats.req_time_start) // 60
    return stats.schedule_cycle_counter // minutes if minutes > 0 else 0


_TIMES = (
    Row("count", U32, "total"),
    Row("total_time", U64, "total_us"),
    Row("average_time", U64, lambda entry: entry.mean_us if entry.total else 0, until=40),
    Row("average_time", LIMIT64, "mean_us", since=41),
)
_TYPE = Row("type_id", U16, itemgetter(0)), Row("message_type", _MESSAGE, itemgetter(0))
_BY_TYPE = RecordCodec(
    "requests_of_type",
    *_TYPE,
    *_TIMES,
    *(Row(name, U64, since=41) for name in ("queued", "dropped", "cycle_last", "cycle_max")),
)
_BY_USER = RecordCodec("requests_of_user", Row("user_id", U32, "number"), Row("user", USER, "number"), *_TIMES)
_PENDING = RecordCodec("waiting_requests", *_TYPE, Row("count", U32, "total"))
_PENDING_HOSTS = RecordCodec(
    "waiting_requests_of_hosts", *_TYPE, Row("count", TEXTS, lambda pair: hostlist.expand(pair[1]))
)
_COUNTERS = """server_thread_count agent_queue_size agent_count agent_thread_count dbd_agent_queue_size
    gettimeofday_latency schedule_cycle_max schedule_cycle_last jobs_submitted jobs_started jobs_completed jobs_canceled
    jobs_failed jobs_pending jobs_running bf_backfilled_jobs bf_last_backfilled_jobs bf_backfilled_het_jobs
    bf_cycle_counter bf_cycle_sum bf_cycle_last bf_last_depth bf_last_depth_try bf_depth_sum bf_depth_try_sum
    bf_queue_len bf_queue_len_sum bf_table_size"""
_RPC_TYPE_COLUMNS = (
    f"rpc_type_{name}" for name in ("id", "cnt", "time", "queued", "dropped", "cycle_last", "cycle_max")
)

STATISTICS = RecordCodec(
    "stats_msg",
    Row("parts_packed", U32, until=44),
    Row("req_time", TIMESTAMP),
    Row("req_time_start", TIMESTAMP),
    *(Row(name, U64) for name in _COUNTERS.split()),
    *(Row(name, U64, since=41) for name in ("schedule_cycle_sum", "schedule_cycle_depth")),
    *(Row(name, U64, since=41) for name in ("bf_cycle_max", "bf_table_size_sum")),
    Row("schedule_cycle_total", U32, "schedule_cycle_counter"),
    Row("schedule_cycle_mean", U64, _mean_getter("schedule_cycle_sum", "schedule_cycle_counter")),
    Row("schedule_cycle_mean_depth", U64, _mean_getter("schedule_cycle_depth", "schedule_cycle_counter")),
    Row("schedule_cycle_per_minute", U64, _cycles_per_minute),
    Row("schedule_queue_length", U32, "schedule_queue_len"),
    *_exit_reason_rows("schedule_exit", _MAIN_EXITS),
    Row("job_states_ts", TIMESTAMP),
    Row("bf_cycle_mean", U64, _mean_getter("bf_cycle_sum", "bf_cycle_counter")),
    Row("bf_depth_mean", U64, _mean_getter("bf_depth_sum", "bf_cycle_counter")),
    Row("bf_depth_mean_try", U64, _mean_getter("bf_depth_try_sum", "bf_cycle_counter")),
    Row("bf_queue_len_mean", U64, _mean_getter("bf_queue_len_sum", "bf_cycle_counter")),
    Row("bf_table_size_mean", U64, _mean_getter("bf_table_size_sum", "bf_cycle_counter")),
    Row("bf_when_last_cycle", TIMESTAMP),
    Row("bf_active", BOOL),
    *_exit_reason_rows("bf_exit", _BACKFILL_EXITS),
    Row("rpcs_by_message_type", ListOf(_BY_TYPE), _rpc_getter(*_RPC_TYPE_COLUMNS)),
    Row("rpcs_by_user", ListOf(_BY_USER), _rpc_getter("rpc_user_id", "rpc_user_cnt", "rpc_user_time")),
    Row("pending_rpcs", ListOf(_PENDING), _rpc_getter("rpc_queue_type_id", "rpc_queue_count"), since=41),
    Row(
        "pending_rpcs_by_hostlist", ListOf(_PENDING_HOSTS), _rpc_getter("rpc_dump_types", "rpc_dump_hostlist"), since=41
    ),
)


class _Share(NamedTuple):
    """An association's sshare record and the TRES names that index its arrays."""

    assoc: AssocSharesObject
    tres_names: list[str | None]


def _tres_getter(field: str, convert: Callable[[Any], Any] = int) -> Callable[[_Share], Any]:
    """Return a function that pairs TRES names with the converted values of a share's array `field`."""
    return lambda share: zip(share.tres_names, map(convert, getattr(share.assoc, field)), strict=False)


def _list_shares(response: SharesResponse) -> list[_Share]:
    """Pair each association of an sshare response with the TRES names that index its arrays."""
    return [_Share(entry, response.tres_names) for entry in response.assoc_shares_list or ()]


_COUNT = RecordCodec("shared_count", Row("name", TEXT, itemgetter(0)), Row("value", LIMIT64, itemgetter(1)))
_USAGE = RecordCodec("shared_use", Row("name", TEXT, itemgetter(0)), Row("value", REAL, itemgetter(1)))
_FACTORS = {
    "effective_usage": "assoc.usage_efctv",
    "fairshare.factor": "assoc.fs_factor",
    "fairshare.level": "assoc.level_fs",
}
_SHARE = RecordCodec(
    "share",
    Row("id", U32, "assoc.assoc_id"),
    Row("cluster", TEXT, "assoc.cluster"),
    Row("name", TEXT, "assoc.name"),
    Row("parent", TEXT, "assoc.parent"),
    Row("partition", TEXT, "assoc.partition"),
    Row("shares_normalized", RATIO, "assoc.shares_norm"),
    Row("shares", LIMIT32, "assoc.shares_raw"),
    Row("tres.run_seconds", ListOf(_COUNT), _tres_getter("tres_run_secs")),
    Row("tres.group_minutes", ListOf(_COUNT), _tres_getter("tres_grp_mins")),
    Row("tres.usage", ListOf(_USAGE), _tres_getter("usage_tres_raw", lambda text: float(round(float(text or 0))))),
    Row("usage_normalized", RATIO, "assoc.usage_norm"),
    Row("usage", U64, "assoc.usage_raw"),
    *(Row(key, REAL, source, until=41) for key, source in _FACTORS.items()),
    *(Row(key, RATIO, source, since=42) for key, source in _FACTORS.items()),
    Row("type", enums.SHARE_TYPE, "assoc.user"),
)
SHARES = RecordCodec("shares", Row("shares", ListOf(_SHARE), _list_shares), Row("total_shares", U64, "tot_shares"))


def _rollup_getter(index: int) -> Callable[[DbStats], DbRollup]:
    """Return a function that gives the hourly (0), daily (1) or monthly (2) rollup statistics."""
    return lambda stats: (stats.dbd_rollup_stats.rollup[index : index + 1] or [DbRollup()])[0]


_ROLLUP = RecordCodec(
    "rollup",
    Row("count", U32),
    Row("last_run", UNIX_TIME, "timestamp"),
    Row("duration.last", U64, "time_last"),
    Row("duration.max", U64, "time_max"),
    Row("duration.time", U64, "time_total"),
)
_RPC_TIMES = (
    Row("count", U32, "cnt"),
    Row("time.average", U64, _mean_getter("time", "cnt")),
    Row("time.total", U64, "time"),
)
ACCOUNTING_STATISTICS = RecordCodec(
    "stats_rec",
    Row("time_start", UNIX_TIME),
    Row("rollups", ListOf(_ROLLUP), lambda stats: None, until=40),
    *(
        Row(f"rollups.{name}", _ROLLUP, _rollup_getter(n), since=41)
        for n, name in enumerate(("hourly", "daily", "monthly"))
    ),
    Row("RPCs", ListOf(RecordCodec("accounting_requests", Row("rpc", _MESSAGE, "id"), *_RPC_TIMES)), "rpc_list"),
    Row("users", ListOf(RecordCodec("accounting_users", Row("user", USER, "id"), *_RPC_TIMES)), "user_list"),
)
