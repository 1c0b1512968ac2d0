"""sdiag: show the controller's job, scheduler and RPC statistics."""

from collections.abc import Callable, Iterator

from flurm.client import cluster_selection, formatting
from flurm.client.connection import VERSION, ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.options import JSON_YAML_OPTIONS, UsageError, flag, parse, with_arg
from flurm.client.rpc_stats import RpcStats, format_time_with_epoch
from protocol.codec import message_name
from protocol.constants import MessageType, StatsCommand
from protocol.messages.stats import StatsRequest, StatsResponse

OPTIONS = (
    flag("all", "a"),
    flag("no_trunc"),  # Ignored, since hostlists are never truncated.
    flag("reset", "r"),
    flag("sort_by_id", "i"),
    flag("sort_by_time", "t"),
    flag("sort_by_time2", "T"),
    with_arg("clusters", "M", "cluster", "clusters"),
    *JSON_YAML_OPTIONS,
)
_RULE = "*" * 55


SortKey = Callable[[RpcStats], int]
_SORT_KEYS: dict[str, SortKey] = {
    "sort_by_id": lambda rpc: rpc.key,
    "sort_by_time": lambda rpc: -rpc.total_us,
    "sort_by_time2": lambda rpc: -rpc.mean_us,
}


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run sdiag: print or reset the controller's statistics and return the exit status."""
    parsed, operands = parse("sdiag", OPTIONS, argv)
    if operands:
        raise UsageError(f"sdiag: error: Unknown arguments: {' '.join(operands)}")
    options = dict(parsed)
    client = cluster_selection.single_cluster("sdiag", options, controller)()
    if [name for name, _ in parsed if name in ("all", "reset")][-1:] == ["reset"]:
        _request_stats(client, StatsCommand.RESET, "slurm_reset_statistics")
        print("Reset scheduling statistics")
        return 0
    if options.keys() & {"json", "yaml"}:
        from flurm.client.structured_output import StructuredPrinter

        return StructuredPrinter("sdiag", options, client).print_resource("diag/")
    stats = _request_stats(client, StatsCommand.GET, "slurm_get_statistics")
    sort_key = next((_SORT_KEYS[name] for name, _ in reversed(parsed) if name in _SORT_KEYS), lambda rpc: -rpc.calls)
    print(
        *_summary_lines(stats),
        *_main_scheduler_lines(stats),
        *_backfill_lines(stats),
        *_rpc_lines(stats, sort_key),
        sep="\n",
    )
    return 0


def _request_stats(controller: ControllerClient, command: StatsCommand, error_prefix: str) -> StatsResponse:
    """Get or reset the controller's statistics. Raises a CommandError with `error_prefix`."""
    try:
        return controller.fetch(StatsResponse, MessageType.REQUEST_STATS_INFO, StatsRequest(command))
    except RpcError as error:
        raise CommandError(f"{error_prefix}: {error}", 255) from error


def _summary_lines(stats: StatsResponse) -> Iterator[str]:
    """Yield sdiag's opening section: timestamps, thread and agent counts, and job counts."""
    yield _RULE
    yield f"sdiag output at {format_time_with_epoch(stats.req_time)}"
    yield f"Data since      {format_time_with_epoch(stats.req_time_start)}"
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
    yield f"Job states ts:  {format_time_with_epoch(stats.job_states_ts)}"
    yield f"Jobs pending:   {stats.jobs_pending}"
    yield f"Jobs running:   {stats.jobs_running}\n"


def _main_scheduler_lines(stats: StatsResponse) -> Iterator[str]:
    """Yield sdiag's section on the main scheduler's cycles."""
    cycles, seconds = stats.schedule_cycle_counter, stats.req_time - stats.req_time_start
    yield "Main schedule statistics (microseconds):"
    yield f"\tLast cycle:   {stats.schedule_cycle_last}"
    yield f"\tMax cycle:    {stats.schedule_cycle_max}"
    yield f"\tTotal cycles: {cycles}"
    if cycles:
        yield f"\tMean cycle:   {stats.schedule_cycle_sum // cycles}"
        yield f"\tMean depth cycle:  {stats.schedule_cycle_depth // cycles}"
    if seconds > 60:
        yield f"\tCycles per minute: {cycles // (seconds // 60)}"
    yield f"\tLast queue length: {stats.schedule_queue_len}\n"


def _backfill_lines(stats: StatsResponse) -> Iterator[str]:
    """Yield sdiag's section on the backfill scheduler, then the gettimeofday() latency."""

    def mean_line(title: str, total: int) -> list[str]:
        """Return a line with the mean per backfill cycle, or no line if no cycle has run."""
        return [f"\t{title}: {total // stats.bf_cycle_counter}"] if stats.bf_cycle_counter else []

    warning = " (WARNING: data obtained in the middle of backfilling execution.)" if stats.bf_active else ""
    yield "Backfilling stats" + warning
    yield f"\tTotal backfilled jobs (since last slurm start): {stats.bf_backfilled_jobs}"
    yield f"\tTotal backfilled jobs (since last stats cycle start): {stats.bf_last_backfilled_jobs}"
    yield f"\tTotal backfilled heterogeneous job components: {stats.bf_backfilled_het_jobs}"
    yield f"\tTotal cycles: {stats.bf_cycle_counter}"
    yield f"\tLast cycle when: {format_time_with_epoch(stats.bf_when_last_cycle)}"
    yield f"\tLast cycle: {stats.bf_cycle_last}"
    yield f"\tMax cycle:  {stats.bf_cycle_max}"
    yield from mean_line("Mean cycle", stats.bf_cycle_sum)
    yield f"\tLast depth cycle: {stats.bf_last_depth}"
    yield f"\tLast depth cycle (try sched): {stats.bf_last_depth_try}"
    yield from mean_line("Depth Mean", stats.bf_depth_sum)
    yield from mean_line("Depth Mean (try depth)", stats.bf_depth_try_sum)
    yield f"\tLast queue length: {stats.bf_queue_len}"
    yield from mean_line("Queue length mean", stats.bf_queue_len_sum)
    yield f"\tLast table size: {stats.bf_table_size}"
    yield from mean_line("Mean table size", stats.bf_table_size_sum)
    yield f"\nLatency for 1000 calls to gettimeofday(): {stats.gettimeofday_latency} microseconds\n"


def _rpc_lines(stats: StatsResponse, sort_key: SortKey) -> Iterator[str]:
    """Yield sdiag's RPC statistics by message type and by user, then the pending RPCs."""
    yield "Remote Procedure Call statistics by message type"
    for rpc in sorted(map(RpcStats, stats.rpc_type_id, stats.rpc_type_cnt, stats.rpc_type_time), key=sort_key):
        yield f"\t{_rpc_name(rpc.key):40}({rpc.key:5}) {rpc}"
    yield "\nRemote Procedure Call statistics by user"
    for rpc in sorted(map(RpcStats, stats.rpc_user_id, stats.rpc_user_cnt, stats.rpc_user_time), key=sort_key):
        yield f"\t{formatting.user_name(rpc.key):16}({rpc.key:8}) {rpc}"
    yield "\nPending RPC statistics"
    if not stats.rpc_queue_type_id:
        yield "\tNo pending RPCs"
    for msg_type, count in zip(stats.rpc_queue_type_id, stats.rpc_queue_count, strict=False):
        yield f"\t{_rpc_name(msg_type):40}({msg_type:5}) count:{count:<6}"
    if stats.rpc_dump_types:
        yield "\nPending RPCs"
    for index, (msg_type, hosts) in enumerate(zip(stats.rpc_dump_types, stats.rpc_dump_hostlist, strict=False), 1):
        yield f"\t{index:2}: {_rpc_name(msg_type):36} {hosts}"


def _rpc_name(msg_type: int) -> str:
    """Return the name of a message type in the commands' default protocol version, 22.05."""
    return message_name(msg_type, VERSION)
