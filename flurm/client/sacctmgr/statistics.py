"""`sacctmgr show stats`: what the keeper of accounts has counted of roll-ups and requests."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

from flurm.client import texts
from flurm.client.accounting import table
from flurm.client.counted import Calls, stamp
from protocol.constants import DbdMessageType, MessageType
from protocol.messages import DbRollup, DbRpcObj, DbStats

__all__ = ["lines"]

_RULE = "*" * 67
_ORDERS: dict[str, Callable[[Calls], tuple[int, ...]]] = {
    "count": lambda calls: (calls.made, calls.mean_us),
    "ave_time": lambda calls: (calls.mean_us,),
    "total_time": lambda calls: (calls.total_us,),
}
_NAMES = {int(each): each.name for each in DbdMessageType} | {MessageType.REQUEST_PERSIST_INIT: "SLURM_PERSIST_INIT"}


def lines(stats: DbStats, words: list[str]) -> Iterator[str]:
    """A word may say which requests come first. Raises ValueError."""
    order = table.named(" ".join(words) or "count", _ORDERS, "order")

    def in_order(counted: list[DbRpcObj] | None) -> list[Calls]:
        return sorted((Calls(each.id, each.cnt, each.time) for each in counted or ()), key=order, reverse=True)

    yield f"{_RULE}\nsacctmgr show stats output at {stamp(int(time.time()))}"
    yield f"{'Data since':30}{stamp(stats.time_start)}\nAll statistics are in microseconds\n{_RULE}"
    yield from _rollups(("\nInternal DBD rollup", "\nUser RPC rollup call"), stats.dbd_rollup_stats.rollup)
    for cluster in stats.rollup_stats or ():
        if any(each.time_total for each in cluster.rollup):
            yield f"\nCluster '{cluster.cluster_name}' rollup statistics"
            yield from _rollups(("Hour ", "Day  ", "Month"), cluster.rollup)
    yield "\nRemote Procedure Call statistics by message type"
    for calls in in_order(stats.rpc_list):
        yield f"\t{_NAMES.get(calls.number, 'Unknown'):25}({calls.number:5}) {calls}"
    yield "\nRemote Procedure Call statistics by user"
    for calls in in_order(stats.user_list):
        yield f"\t{texts.user_name(calls.number):20}({calls.number:10}) {calls}"


def _rollups(titles: tuple[str, ...], rollups: list[DbRollup]) -> Iterator[str]:
    for title, each in zip(titles, rollups, strict=False):
        if each.time_total:
            yield f"{title} last ran {stamp(each.timestamp)}"
            yield f"\tLast cycle:   {each.time_last}\n\tMax cycle:    {each.time_max}"
            yield f"\tTotal time:   {each.time_total}\n\tTotal cycles: {each.count}"
            yield f"\tMean cycle:   {each.time_total // (each.count or 1)}"
