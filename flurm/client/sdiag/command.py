"""sdiag: what the controller has counted of jobs, scheduling passes and requests."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from flurm.client import clusters, texts
from flurm.client.connection import VERSION, Controller
from flurm.client.counted import Calls, stamp
from flurm.client.errors import CommandError, Refused
from flurm.client.options import DOCUMENTS, UsageError, flag, parse, takes
from protocol.codec import message_name
from protocol.constants import MessageType, StatsCommand
from protocol.messages import StatsRequest, StatsResponse

__all__ = ["OPTIONS", "run"]

OPTIONS = (
    flag("all", "a"),
    flag("no_trunc"),  # no list of hosts is cut anyway
    flag("reset", "r"),
    flag("sort_by_id", "i"),
    flag("sort_by_time", "t"),
    flag("sort_by_time2", "T"),
    takes("clusters", "M", "cluster", "clusters"),
    *DOCUMENTS,
)
_RULE = "*" * 55


Order = Callable[[Calls], int]
_ORDERS: dict[str, Order] = {
    "sort_by_id": lambda calls: calls.number,
    "sort_by_time": lambda calls: -calls.total_us,
    "sort_by_time2": lambda calls: -calls.mean_us,
}


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Print the figures, or have them begin anew."""
    given, operands = parse("sdiag", OPTIONS, argv)
    if operands:
        raise UsageError(f"sdiag: error: Unknown arguments: {' '.join(operands)}")
    options = dict(given)
    asked = clusters.one("sdiag", options, controller)()
    if [name for name, _ in given if name in ("all", "reset")][-1:] == ["reset"]:
        _ask(asked, StatsCommand.RESET, "slurm_reset_statistics")
        print("Reset scheduling statistics")
        return 0
    if options.keys() & {"json", "yaml"}:
        from flurm.client.documents import Printer

        return Printer("sdiag", options, asked).answer("diag/")
    stats = _ask(asked, StatsCommand.GET, "slurm_get_statistics")
    order = next((_ORDERS[name] for name, _ in reversed(given) if name in _ORDERS), lambda calls: -calls.made)
    print(*_controller(stats), *_main_passes(stats), *_backfill(stats), *_requests(stats, order), sep="\n")
    return 0


def _ask(controller: Controller, command: StatsCommand, failure: str) -> StatsResponse:
    try:
        return controller.fetch(StatsResponse, MessageType.REQUEST_STATS_INFO, StatsRequest(command))
    except Refused as error:
        raise CommandError(f"{failure}: {error}", 255) from error


def _controller(stats: StatsResponse) -> Iterator[str]:
    yield _RULE
    yield f"sdiag output at {stamp(stats.req_time)}"
    yield f"Data since      {stamp(stats.req_time_start)}"
    yield _RULE
    yield f"Server thread count:  {stats.server_thread_count}"
    yield f"Agent queue size:     {stats.agent_queue_size}"
    yield f"Agent count:          {stats.agent_count}"
    yield f"Agent thread count:   {stats.agent_thread_count}"
    yield f"DBD Agent queue size: {stats.dbd_agent_queue_size}\n"
    yield f"Jobs submitted: {stats.jobs_submitted}"
    yield f"Jobs started:   {stats.jobs_started}"
    yield f"Jobs completed: {stats.jobs_completed}"
    yield f"Jobs canceled:  {stats.jobs_canceled}"
    yield f"Jobs failed:    {stats.jobs_failed}\n"
    yield f"Job states ts:  {stamp(stats.job_states_ts)}"
    yield f"Jobs pending:   {stats.jobs_pending}"
    yield f"Jobs running:   {stats.jobs_running}\n"


def _main_passes(stats: StatsResponse) -> Iterator[str]:
    passes, seconds = stats.schedule_cycle_counter, stats.req_time - stats.req_time_start
    yield "Main schedule statistics (microseconds):"
    yield f"\tLast cycle:   {stats.schedule_cycle_last}"
    yield f"\tMax cycle:    {stats.schedule_cycle_max}"
    yield f"\tTotal cycles: {passes}"
    if passes:
        yield f"\tMean cycle:   {stats.schedule_cycle_sum // passes}"
        yield f"\tMean depth cycle:  {stats.schedule_cycle_depth // passes}"
    if seconds > 60:
        yield f"\tCycles per minute: {passes // (seconds // 60)}"
    yield f"\tLast queue length: {stats.schedule_queue_len}\n"


def _backfill(stats: StatsResponse) -> Iterator[str]:
    def mean(title: str, total: int) -> list[str]:
        return [f"\t{title}: {total // stats.bf_cycle_counter}"] if stats.bf_cycle_counter else []

    yield "Backfilling stats" + " (WARNING: data obtained in the middle of backfilling execution.)" * stats.bf_active
    yield f"\tTotal backfilled jobs (since last slurm start): {stats.bf_backfilled_jobs}"
    yield f"\tTotal backfilled jobs (since last stats cycle start): {stats.bf_last_backfilled_jobs}"
    yield f"\tTotal backfilled heterogeneous job components: {stats.bf_backfilled_het_jobs}"
    yield f"\tTotal cycles: {stats.bf_cycle_counter}"
    yield f"\tLast cycle when: {stamp(stats.bf_when_last_cycle)}"
    yield f"\tLast cycle: {stats.bf_cycle_last}"
    yield f"\tMax cycle:  {stats.bf_cycle_max}"
    yield from mean("Mean cycle", stats.bf_cycle_sum)
    yield f"\tLast depth cycle: {stats.bf_last_depth}"
    yield f"\tLast depth cycle (try sched): {stats.bf_last_depth_try}"
    yield from mean("Depth Mean", stats.bf_depth_sum)
    yield from mean("Depth Mean (try depth)", stats.bf_depth_try_sum)
    yield f"\tLast queue length: {stats.bf_queue_len}"
    yield from mean("Queue length mean", stats.bf_queue_len_sum)
    yield f"\tLast table size: {stats.bf_table_size}"
    yield from mean("Mean table size", stats.bf_table_size_sum)
    yield f"\nLatency for 1000 calls to gettimeofday(): {stats.gettimeofday_latency} microseconds\n"


def _requests(stats: StatsResponse, order: Order) -> Iterator[str]:
    yield "Remote Procedure Call statistics by message type"
    for calls in sorted(map(Calls, stats.rpc_type_id, stats.rpc_type_cnt, stats.rpc_type_time), key=order):
        yield f"\t{_name(calls.number):40}({calls.number:5}) {calls}"
    yield "\nRemote Procedure Call statistics by user"
    for calls in sorted(map(Calls, stats.rpc_user_id, stats.rpc_user_cnt, stats.rpc_user_time), key=order):
        yield f"\t{texts.user_name(calls.number):16}({calls.number:8}) {calls}"
    yield "\nPending RPC statistics"
    if not stats.rpc_queue_type_id:
        yield "\tNo pending RPCs"
    for number, count in zip(stats.rpc_queue_type_id, stats.rpc_queue_count, strict=False):
        yield f"\t{_name(number):40}({number:5}) count:{count:<6}"
    if stats.rpc_dump_types:
        yield "\nPending RPCs"
    for place, (number, hosts) in enumerate(zip(stats.rpc_dump_types, stats.rpc_dump_hostlist, strict=False), 1):
        yield f"\t{place:2}: {_name(number):36} {hosts}"


def _name(msg_type: int) -> str:
    return message_name(msg_type, VERSION)
