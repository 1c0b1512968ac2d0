"""Parsing of srun's command line into step components.

`srun A` has one component. `srun A : B` and `srun --het-group=0,1 A` have two. Outside a job, they run in a new job
with one component each. In a heterogeneous job, each runs in the job component with the same index unless --het-group
selects others. In an ordinary job, they run on separate nodes.
"""

import os
import re
from collections.abc import Mapping
from typing import NamedTuple

import protocol.messages.interactive as wire
from flurm.client import federation, plugins
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.job_fields.task_layout import is_arbitrary
from flurm.client.options import ParsedOptions, parse
from flurm.client.sbatch.request import Options
from flurm.client.srun import launch, step
from flurm.client.srun.options import OPTIONS, STEP_WIDE_OPTIONS, effective_options, inherit_cpus_per_task
from flurm.client.steps import allocation, het_environment
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.job_options import cap_nodes_to_tasks, int_option
from flurm.client.steps.terminal import pty_fd
from protocol.constants import ShowFlag
from protocol.errno import Errno
from protocol.hostlist import HostlistError, expand, fold

_SINGLE_COMPONENT_OPTIONS = ("interactive", "multi_prog", "pty")


class CommandSegment(NamedTuple):
    """The options and command of one colon-separated segment of srun's command line."""

    parsed: ParsedOptions
    command: list[str]


class StepComponent(NamedTuple):
    """A group of tasks that run one command with the same options."""

    options: Options
    command: list[str]
    variables: Mapping[str, str]
    """srun's environment as seen by this job component."""
    group: int
    """The index of the job component."""


def parse_segments(argv: list[str]) -> list[CommandSegment]:
    """Parse srun's command line into its colon-separated segments. Raises UsageError.

    A segment without a command uses the next one's.
    """
    parsed, operands = parse("srun", OPTIONS + plugins.active_hooks().options, argv, stop_at_operand=True)
    if ":" not in operands:
        return [CommandSegment(parsed, operands)]
    colon = operands.index(":")
    rest = parse_segments(operands[colon + 1 :])
    return [CommandSegment(parsed, operands[:colon] or rest[0].command), *rest]


def for_new_job(segments: list[CommandSegment], log: CommandLog) -> list[StepComponent]:
    """Return the components of a step that gets its own job. Raises CommandError."""
    if any("het_group" in dict(segment.parsed) for segment in segments):
        raise log.make_error("--het-group can only be used within a heterogeneous job")
    if any("relative" in dict(segment.parsed) for segment in segments):
        raise log.make_error("--relative can only be used within a job allocation")
    components = [
        StepComponent(
            effective_options(segment.parsed, previous=[earlier.parsed for earlier in segments[:index]]),
            segment.command,
            os.environ,
            index,
        )
        for index, segment in enumerate(segments)
    ]
    return _finalize_components(components, log)


def for_existing_job(
    segments: list[CommandSegment],
    allocs: list[wire.Allocation],
    job_id: int,
    log: CommandLog,
    *,
    pack_nodes: bool,
    exclusive_is_exact: bool = True,
) -> list[StepComponent]:
    """Return the components of a step within `allocs`, in job component order. Raises CommandError.

    Without `exclusive_is_exact`, --exclusive concerns only new allocations and does not imply --exact.
    """
    components, named_group = [], next((group for group, item in enumerate(allocs) if item.job_id == job_id), 0)
    for index, (parsed, command) in enumerate(segments):
        default_group = index if segments[1:] and allocs[1:] else named_group
        for group in _parse_het_groups(dict(parsed), default_group, len(allocs), log):
            if allocs[1:] and not allocs[group].node_cnt:
                raise log.make_error(f"Component {group} of the heterogeneous job has ended")
            variables = het_environment.component_view(group, os.environ) if allocs[1:] else os.environ
            options = {
                **effective_options(parsed, variables, [earlier.parsed for earlier in segments[:index]]),
                "jobid": str(job_id),
            }
            if not exclusive_is_exact:
                options.pop("exclusive", None)
            options = inherit_cpus_per_task(options, variables)
            fitted = step.fit_to_allocation(
                allocs[group],
                options,
                dict(parsed),
                log,
                is_component=len(segments) > len(allocs) == 1,
                pack_nodes=pack_nodes,
            )
            components.append(StepComponent(fitted, command, variables, group))
    if allocs[1:] and len({item.group for item in components}) < len(components):
        raise log.make_error(
            "A heterogeneous job component is specified twice; srun runs only one command per component"
        )
    if components[1:] and not allocs[1:] and (needed := sum(map(_min_nodes, components))) > allocs[0].node_cnt:
        raise log.make_error(
            f"The step components need {needed} separate nodes, but the job has {allocs[0].node_cnt}; check -N"
        )
    return _finalize_components(sorted(components, key=lambda item: item.group), log)


def propagate_step_options(segments: list[CommandSegment], log: CommandLog) -> list[CommandSegment]:
    """Copy step-wide options, such as --mpi, to every colon-separated segment of srun's arguments.

    Raises CommandError if their values conflict.
    """
    common: dict[str, str | None] = {}
    for name, value in (
        pair for segment in segments for pair in dict(segment.parsed).items() if pair[0] in STEP_WIDE_OPTIONS
    ):
        if common.setdefault(name, value) != value:
            raise log.make_error(
                f"--{name.replace('_', '-')} must be the same for all components of a heterogeneous step"
            )
    return [segment._replace(parsed=[*segment.parsed, *common.items()]) for segment in segments]


def resolve_jobid_option(options: Options, controller: ControllerClient, log: CommandLog) -> int:
    """Return the raw job ID for --jobid, which may name an array task such as `12_3`."""
    array, _, task = (options["jobid"] or "").partition("_")
    if not (array.isdecimal() and task.isdecimal()):
        return int_option(options, "jobid", log) or 0
    try:
        records = federation.fetch_federated_job(int(array), controller, ShowFlag.ALL)
        return next(job.job_id for job in records if job.array_task_id == int(task))
    except RpcError, StopIteration:
        raise log.make_error(f"Job {array}_{task} is not running") from None


def fetch_allocations(
    job_id: int, segments: list[CommandSegment], controller: ControllerClient, log: CommandLog
) -> list[wire.Allocation]:
    """Fetch the job's allocation, or one per component if it may be heterogeneous. Raises CommandError."""
    try:
        alloc = allocation.confirm_allocation(job_id, controller, log)
        may_be_hetjob = (
            segments[1:] or "het_group" in dict(segments[0].parsed) or het_environment.SIZE_ENV_VAR in os.environ
        )
        return allocation.fetch_components(alloc.job_id, controller) if may_be_hetjob else [alloc]
    except RpcError as error:
        has_expired = error.number == Errno.ESLURM_ALREADY_DONE
        message = (
            f"Slurm job {job_id} has expired"
            if has_expired
            else f"Unable to confirm allocation for job {job_id}: {error}"
        )
        raise log.make_error(
            f"{message}\nsrun: Check SLURM_JOB_ID environment variable. Expired or invalid job {job_id}"
        ) from error


def _parse_het_groups(cli_options: Options, default_group: int, count: int, log: CommandLog) -> list[int]:
    """Return the indexes that a --het-group such as `1,3-5` selects among `count` components."""
    text = cli_options.get("het_group", str(default_group)) or ""
    if "het_group" in cli_options and count == 1:
        raise log.make_error("--het-group can only be used within a heterogeneous job")
    if not re.fullmatch(r"[0-9]{1,9}(-[0-9]{1,9})?(,[0-9]{1,9}(-[0-9]{1,9})?)*", text):
        raise log.make_error(f'Invalid --het-group specification "{text}"')
    runs = [sorted(map(int, item.split("-"))) for item in text.split(",")]
    if (last := max(run[-1] for run in runs)) >= count:
        raise log.make_error(f"The job has no component {last}; valid components are 0 to {count - 1}")
    return sorted({group for run in runs for group in range(run[0], run[-1] + 1)})


def _min_nodes(component: StepComponent) -> int:
    """Return the lower bound of a step component's --nodes, or 1 if that is not a plain number."""
    low = (component.options.get("nodes") or "").partition("-")[0]
    return int(low) if low.isdecimal() else 1


def _finalize_components(components: list[StepComponent], log: CommandLog) -> list[StepComponent]:
    """Validate srun's step components and reconcile each one's task and node options.

    Raises CommandError for a missing command, or an option that a heterogeneous step does not support.
    """
    if not all(component.command for component in components):
        raise CommandError("srun: fatal: No command given to execute.")
    if components[1:] and (
        name := next(
            (name for name in _SINGLE_COMPONENT_OPTIONS for component in components if name in component.options), None
        )
    ):
        raise log.make_error(f"--{name.replace('_', '-')} is not supported in a heterogeneous step")
    return [component._replace(options=_finalize_options(component, log)) for component in components]


def _finalize_options(component: StepComponent, log: CommandLog) -> Options:
    """Return a step component's options with its task count, node count and node list reconciled.

    The task count covers the --multi-prog file, and there are no more nodes than tasks. --pty is dropped if there is no
    terminal.
    """
    options = dict(component.options)
    if "pty" in options and not os.isatty(pty_fd(options, log)):
        log.error("Not using a pseudo-terminal, disregarding --pty option")
        del options["pty"]
    adjusted = cap_nodes_to_tasks(launch.with_multi_prog_ntasks(component.command, options, log), log)
    return _trim_nodelist(adjusted, log)


def _trim_nodelist(options: Options, log: CommandLog) -> Options:
    """Return the options with --nodelist truncated to the node count that -N and -n allow."""
    try:
        names = list(dict.fromkeys(expand(options.get("nodelist"))))
    except HostlistError:  # Reported when the job description is built.
        return options
    bounds = ((options.get("nodes") or "").rpartition("-")[2], options.get("ntasks") or "")
    max_nodes = min((int(bound) for bound in bounds if bound.isdecimal()), default=0)
    if not 0 < max_nodes < len(names) or is_arbitrary(options):
        return options
    log.info(
        f"Warning: the node list has {len(names)} nodes, but the step can use at most {max_nodes}; "
        f"using {fold(names[:max_nodes])}"
    )
    return {**options, "nodelist": ",".join(names[:max_nodes])}
