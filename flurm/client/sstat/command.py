"""sstat: show the resource usage of running steps.

The controller lists the steps, and their nodes supply the measurements.
"""

import sys
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from flurm.client import federation, help_lists
from flurm.client.accounting import table
from flurm.client.accounting.connection import split_commas
from flurm.client.accounting.table import Column
from flurm.client.accounting.units import format_size, parse_display_unit
from flurm.client.accounting.usage_columns import CPU_FREQ_COLUMNS, USAGE_COLUMNS, disk_columns
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.options import flag, parse, with_arg
from flurm.client.steps.node_client import NodeClient
from flurm.client.steps.step_ids import format_step_id, make_step_id, parse_selected_step
from flurm.core.records.registry import STANDARD_TRES
from flurm.core.records.step_usage import NO_USAGE
from flurm.slurm import step_usage
from flurm.slurm.tres import format_name
from protocol import hostlist
from protocol import messages as wire
from protocol.constants import MAX_NORMAL_STEP, NO_VAL, MessageType, ShowFlag
from protocol.errno import Errno

OPTIONS = (
    *table.LAYOUT_OPTIONS,
    flag("allsteps", "a"),
    with_arg("format", "o", "format", "fields"),
    flag("helpformat", "e"),
    with_arg("jobs", "j"),
    flag("noconvert"),
    flag("pidformat", "i"),
    flag("verbose", "v"),
)
_DEFAULT_FORMAT = (
    "jobid,maxvmsize,maxvmsizenode,maxvmsizetask,avevmsize,maxrss,maxrssnode,maxrsstask,averss,maxpages,maxpagesnode,"
    "maxpagestask,avepages,mincpu,mincpunode,mincputask,avecpu,ntasks,avecpufreq,reqcpufreqmin,reqcpufreqmax,"
    "reqcpufreqgov,consumedenergy,maxdiskread,maxdiskreadnode,maxdiskreadtask,avediskread,maxdiskwrite,"
    "maxdiskwritenode,maxdiskwritetask,avediskwrite,"
) + ",".join(item.title for item in USAGE_COLUMNS if item.title.startswith("TRES"))
_PID_FORMAT = "jobid,nodelist,pids"


class _StatRow(NamedTuple):
    """An output row of sstat: a step's usage, aggregated over the nodes in `node_stats`."""

    step: wire.DbStep
    node_stats: Mapping[str, wire.StepStat]
    unit: str

    @property
    def tres_names(self) -> Mapping[int, str]:
        """The names of the standard TRES and of any others that the nodes list, by ID."""
        listed = (tres for stat in self.node_stats.values() for tres in stat.jobacct.tres_list or ())
        return {tres.id: format_name(tres.type or "", tres.name) for tres in listed} | dict(enumerate(STANDARD_TRES, 1))


COLUMNS = (
    Column("JobID", -12, lambda row: format_step_id(row.step.step_id)),
    Column("Nodelist", 20, lambda row: hostlist.fold(row.node_stats)),
    Column("NTasks", 8, lambda row: row.step.ntasks),
    Column(
        "Pids", 20, lambda row: ",".join(str(pid) for stats in row.node_stats.values() for pid in stats.step_pids.pid)
    ),
    Column("ConsumedEnergy", 14, lambda row: format_size(row.step.stats.consumed_energy, "", row.unit)),
    Column("ConsumedEnergyRaw", 17, lambda row: row.step.stats.consumed_energy),
    *USAGE_COLUMNS,
    *CPU_FREQ_COLUMNS,
    *(item._replace(width=12) if item.title.startswith("Ave") else item for item in disk_columns(None)),
)


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run sstat: print usage per running step, or per node with --pidformat; return the exit status."""
    parsed, operands = parse("sstat", OPTIONS, argv)
    options = table.collect_options(parsed)
    if help_lists.print_if_requested([table.help_format_list(COLUMNS)], options):
        return 0
    formats = [_PID_FORMAT if name == "pidformat" else text for name, text in parsed if name in ("pidformat", "format")]
    try:
        columns = table.select_columns(",".join(filter(None, formats)) or _DEFAULT_FORMAT, COLUMNS)
        job_lists = [*(text for name, text in parsed if name == "jobs"), *operands]
        targets = [parse_selected_step(item) for text in job_lists for item in split_commas(text)]
    except ValueError as error:
        raise CommandError(f"sstat: error: {error}") from error
    if not targets:
        raise CommandError("sstat: error: specify the jobs or steps with -j JOB[.STEP]")
    table.print_table(columns, _collect_rows(targets, options, controller()), options)
    return 0


def _collect_rows(
    targets: list[wire.SelectedStep], options: dict[str, str | None], controller: ControllerClient
) -> Iterator[_StatRow]:
    """Query the selected steps' nodes and yield an sstat row per step, or per node with --pidformat."""
    unit = parse_display_unit(None, converts="noconvert" not in options)
    for step, client in (
        item for target in targets for item in _find_running_steps(target, controller, all_steps="allsteps" in options)
    ):
        responses = _fetch_node_stats(step, client)
        for node_stats in [{node: stat} for node, stat in responses.items()] if "pidformat" in options else [responses]:
            if node_stats:
                yield _StatRow(_aggregate_stats(step, list(node_stats.values())), node_stats, unit)


def _find_running_steps(
    target: wire.SelectedStep, controller: ControllerClient, *, all_steps: bool
) -> list[tuple[wire.StepInfo, ControllerClient]]:
    """Return (step, cluster client) pairs for the named step or job.

    For a job, the result is its first srun step, or every step if `all_steps` is set.
    """
    job_id, step_number, component = target.step_id.job_id, target.step_id.step_id, target.step_id.step_het_comp
    try:
        job_id, controller = federation.locate_job(target, controller)
        request = wire.StepInfoRequest(step_id=make_step_id(job_id, step_number, component), show_flags=ShowFlag.ALL)
        steps = controller.fetch(wire.StepInfoResponse, MessageType.REQUEST_JOB_STEP_INFO, request).job_steps
    except RpcError as error:
        if error.is_transient:
            raise CommandError(f"sstat: error: couldn't get steps for job {job_id}: {error}") from error
        _print_error(f"couldn't get steps for job {job_id}")
        return []
    # One task shares the array's ID, which selects the steps of all tasks.
    if not all_steps or target.array_task_id != NO_VAL:
        matching = [step for step in steps if step.step_id.job_id == job_id]
        steps = matching if matching or target.array_task_id != NO_VAL else steps
    if not steps:
        _print_error(
            f"No steps running for job {job_id}"
            if step_number == NO_VAL
            else f"StepId={format_step_id(make_step_id(job_id, step_number, component))} not found running."
        )
    if not all_steps and step_number == NO_VAL:
        steps = [step for step in steps if step.step_id.step_id < MAX_NORMAL_STEP][:1]
    return [(step, controller) for step in steps]


def _fetch_node_stats(step: wire.StepInfo, controller: ControllerClient) -> dict[str, wire.StepStat]:
    """Fetch a step's statistics by node, omitting nodes on which its tasks have ended."""
    request = make_step_id(step.step_id.job_id, step.step_id.step_id, step.step_id.step_het_comp)
    responses = NodeClient(controller, hostlist.expand(step.nodes)).request_all(
        MessageType.REQUEST_JOB_STEP_STAT, request
    )
    for node, response in responses.items():
        if isinstance(response, RpcError) and response.number != Errno.ESLURM_INVALID_JOB_ID:
            _print_error(f"cannot get statistics for step {format_step_id(request)} from node {node}: {response}")
    return {node: response for node, response in responses.items() if isinstance(response, wire.StepStat)}


def _aggregate_stats(step: wire.StepInfo, responses: list[wire.StepStat]) -> wire.DbStep:
    """Combine the usage that a step's nodes report into one accounting step record."""
    tasks = sum(stat.num_tasks for stat in responses)
    used = step_usage.to_wire(
        sum((step_usage.from_wire(stat.jobacct, stat.jobacct.tres_ids) for stat in responses), NO_USAGE)
    )
    used.act_cpufreq = sum(stat.jobacct.act_cpufreq for stat in responses)
    return wire.DbStep(
        step_id=step.step_id,
        nodes=step.nodes,
        ntasks=tasks,
        req_cpufreq_min=step.cpu_freq_min,
        req_cpufreq_max=step.cpu_freq_max,
        req_cpufreq_gov=step.cpu_freq_gov,
        stats=step_usage.to_step_stats(used, tasks),
    )


def _print_error(text: str) -> None:
    """Print an sstat error to stderr, after flushing stdout to keep the output in order."""
    sys.stdout.flush()
    print(f"sstat: error: {text}", file=sys.stderr)
