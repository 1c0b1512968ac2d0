"""`sacctmgr show stats`: the accounting server's rollup and RPC statistics."""

import time
from collections.abc import Callable, Iterator

from flurm.client import formatting
from flurm.client.accounting import table
from flurm.client.rpc_stats import RpcStats, format_time_with_epoch
from protocol.constants import DbdMessageType, MessageType
from protocol.messages.accounting_usage import DbRollup, DbRpcObj, DbStats

_RULE = "*" * 67
_SORT_KEYS: dict[str, Callable[[RpcStats], tuple[int, ...]]] = {
    "count": lambda calls: (calls.calls, calls.mean_us),
    "ave_time": lambda calls: (calls.mean_us,),
    "total_time": lambda calls: (calls.total_us,),
}
_MESSAGE_NAMES = {int(msg_type): msg_type.name for msg_type in DbdMessageType} | {
    MessageType.REQUEST_PERSIST_INIT: "SLURM_PERSIST_INIT"
}


def format_statistics(stats: DbStats, args: list[str]) -> Iterator[str]:
    """Yield the lines of `sacctmgr show stats`.

    `args` may name the sort order of the RPCs. Raises ValueError.
    """
    sort_key = table.match_keyword(" ".join(args) or "count", _SORT_KEYS, "order")

    def sort_calls(records: list[DbRpcObj] | None) -> list[RpcStats]:
        """Convert wire RPC counters to `RpcStats`, in descending order of the selected sort key."""
        return sorted(
            (RpcStats(record.id, record.cnt, record.time) for record in records or ()), key=sort_key, reverse=True
        )

    yield f"{_RULE}\nsacctmgr show stats output at {format_time_with_epoch(int(time.time()))}"
    yield f"{'Data since':30}{format_time_with_epoch(stats.time_start)}\nAll statistics are in microseconds\n{_RULE}"
    yield from _format_rollups(("\nInternal DBD rollup", "\nUser RPC rollup call"), stats.dbd_rollup_stats.rollup)
    for cluster in stats.rollup_stats or ():
        if any(rollup.time_total for rollup in cluster.rollup):
            yield f"\nCluster '{cluster.cluster_name}' rollup statistics"
            yield from _format_rollups(("Hour ", "Day  ", "Month"), cluster.rollup)
    yield "\nRemote Procedure Call statistics by message type"
    for calls in sort_calls(stats.rpc_list):
        yield f"\t{_MESSAGE_NAMES.get(calls.key, 'Unknown'):25}({calls.key:5}) {calls}"
    yield "\nRemote Procedure Call statistics by user"
    for calls in sort_calls(stats.user_list):
        yield f"\t{formatting.user_name(calls.key):20}({calls.key:10}) {calls}"


def _format_rollups(titles: tuple[str, ...], rollups: list[DbRollup]) -> Iterator[str]:
    """Yield the timing lines of each usage rollup that has run, under its entry in `titles`."""
    for title, rollup in zip(titles, rollups, strict=False):
        if rollup.time_total:
            yield f"{title} last ran {format_time_with_epoch(rollup.timestamp)}"
            yield f"\tLast cycle:   {rollup.time_last}\n\tMax cycle:    {rollup.time_max}"
            yield f"\tTotal time:   {rollup.time_total}\n\tTotal cycles: {rollup.count}"
            yield f"\tMean cycle:   {rollup.time_total // (rollup.count or 1)}"
