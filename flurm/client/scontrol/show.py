"""`scontrol show`: jobs, steps, nodes, partitions, the configuration and hostlists."""

import os
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from flurm.client import cluster_selection, federation
from flurm.client.abbreviations import lookup_keyword, primary_keywords
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.hints import did_you_mean
from flurm.client.job_stream import stream_jobs
from flurm.client.nodes import load_nodes, resolve_node_address
from flurm.client.preempt_mode import inherit_preempt_mode
from flurm.client.raw_job_ids import resolve_raw_job_id
from flurm.client.scontrol import local, reservations, show_burst_buffers, show_license_topology
from flurm.client.scontrol.show_config import config_lines
from flurm.client.scontrol.show_job import format_job, format_step, threads_per_core
from flurm.client.scontrol.show_node_partition import format_node, format_partition, partitions_by_node
from flurm.client.squeue.fields import STEP_NAMES
from flurm.client.squeue.filters import JobSelector, parse_job_selectors, select_jobs
from flurm.client.text_files import read_text_file
from protocol.constants import NO_VAL, MessageType, ShowFlag
from protocol.errno import Errno
from protocol.hostlist import HostlistError, expand, fold, fold_sorted
from protocol.messages.common import LastUpdate, StepId
from protocol.messages.config import BuildInfoResponse
from protocol.messages.job_info import JobInfo, JobInfoRequest, JobInfoResponse
from protocol.messages.partitions import PartitionInfoRequest, PartitionInfoResponse
from protocol.messages.steps import StepInfoRequest, StepInfoResponse
from protocol.versions import Version

ControllerFactory = Callable[[], ControllerClient]


class ShowOptions(msgspec.Struct):
    """The display options of `scontrol show`."""

    one_line: bool = False
    details: bool = False
    all: bool = False
    verbose: bool = False
    options: dict[str, str | None] = {}
    """All parsed options, for cluster selection, --future and --quiet."""

    def notice(self, text: str) -> None:
        """Print a message such as "not found", unless --quiet is set."""
        if "quiet" not in self.options:
            print(text)


def show(args: list[str], settings: ShowOptions, controller: ControllerFactory) -> int:
    """Run `scontrol show` and return the exit status."""
    if not args:
        raise CommandError("too few arguments for keyword:show")
    name, equals, value = args[0].partition("=")
    if variadic := lookup_keyword(name, _VARIADIC_ENTITIES):
        return variadic[1]([value, *args[1:]] if equals else args[1:], settings, controller())
    if len(args) > (1 if equals else 2):
        raise CommandError("too many arguments for keyword:show")
    target = value if equals else args[1] if len(args) > 1 else None
    if offline := lookup_keyword(name, _OFFLINE_ENTITIES):
        return offline[1](target)
    if entity := lookup_keyword(name, _ENTITIES):
        return entity[1](target, settings, controller)
    raise CommandError(f"invalid entity:{name} for keyword:show {did_you_mean(name, ENTITIES)}")


def _query_flags(settings: ShowOptions) -> int:
    """Return a query's `show_flags`: LOCAL, plus ALL for --all and DETAIL for --details."""
    return int(ShowFlag.LOCAL | (ShowFlag.ALL if settings.all else 0) | (ShowFlag.DETAIL if settings.details else 0))


def _load_error(call: str, error: RpcError, settings: ShowOptions) -> CommandError:
    """Build the error for a failed query, named after the Slurm API function `call`.

    With --quiet, an invalid job ID gives an error without text.
    """
    is_silent = "quiet" in settings.options and error.number == Errno.ESLURM_INVALID_JOB_ID
    return CommandError("" if is_silent else f"{call} error: {error}")


def _show_jobs(target: str | None, settings: ShowOptions, controller: ControllerFactory) -> int:
    """Run `scontrol show job` for the job ID `target`, or for all jobs; return the exit status."""
    selector = _parse_selector(target)
    threads = None
    try:
        records = _load_jobs(selector, settings, controller())
        for job in records if selector is None else select_jobs(records, [selector]):
            if threads is None:
                threads = _load_threads_per_core(controller()) if settings.details else {}
            text = format_job(job, time.time(), one_line=settings.one_line, details=settings.details, threads=threads)
            sys.stdout.write(text)
    except RpcError as error:
        raise _load_error("slurm_load_jobs", error, settings) from error
    if is_empty := threads is None:
        settings.notice("No jobs in the system" if selector is None else f"Job {target} not found")
    return int(is_empty and selector is not None)


def _load_jobs(selector: JobSelector | None, settings: ShowOptions, controller: ControllerClient) -> Iterable[JobInfo]:
    """Fetch one job's records, or all jobs, from the clusters that scontrol's options select.

    Raises RpcError.
    """
    options, flags = settings.options, _query_flags(settings)
    choose_job_version(controller)
    all_copies = "sibling" in options or "SCONTROL_SIBLING" in os.environ
    if selector is not None:
        is_local = "local" in options or "clusters" in options or "SCONTROL_LOCAL" in os.environ
        return federation.fetch_federated_job(
            selector.job_id, controller, flags, is_local=is_local, all_copies=all_copies
        )
    members = (
        cluster_selection.federation_members(controller)
        if cluster_selection.wants_federation("scontrol", options, controller)
        else []
    )
    request, msg_type = JobInfoRequest(show_flags=flags), MessageType.REQUEST_JOB_INFO
    if not members:
        return stream_jobs(controller, msg_type, request)
    return federation.load_federated_jobs(
        members,
        lambda client: client.fetch(JobInfoResponse, msg_type, request).jobs,
        all_copies=all_copies,
    )


def choose_job_version(controller: ControllerClient) -> None:
    """Prefer a protocol version whose job records have SegmentSize. Sites without blocks skip the extra ping."""
    if _may_have_blocks(controller):
        controller.prefer_version(Version.V25_05)


def _may_have_blocks(controller: ControllerClient) -> bool:
    """Return whether slurm.conf selects topology/block or has a topology.yaml beside it."""
    config = controller.config
    if (config.topology_plugin or "").lower() == "topology/block":
        return True
    return bool(config.slurm_conf and Path(config.slurm_conf).with_name("topology.yaml").exists())


def _parse_selector(target: str | None) -> JobSelector | None:
    """Parse the optional job or step ID of `scontrol show`. Raises CommandError if it is invalid."""
    if target is None:
        return None
    try:
        (selector,) = parse_job_selectors(target)
    except ValueError:
        raise CommandError("scontrol_print_job error: Invalid job id specified") from None
    return selector


def _load_threads_per_core(controller: ControllerClient) -> dict[str, int]:
    """Fetch the threads per core by node name, or return {} if the query fails."""
    try:
        return threads_per_core(load_nodes(controller))
    except RpcError:
        return {}


def _step_number(selector: JobSelector | None) -> int:
    """Return the selected step's number, resolving names such as `batch`, or NO_VAL for all steps."""
    if selector is None or selector.step is None:
        return NO_VAL
    numbers = {name: number for number, name in STEP_NAMES.items()}
    if not selector.step.isdecimal() and selector.step not in numbers:
        raise CommandError(f"Invalid step id {selector.step}")
    return numbers[selector.step] if selector.step in numbers else int(selector.step)


def _show_steps(target: str | None, settings: ShowOptions, controller: ControllerFactory) -> int:
    """Run `scontrol show step` for a job, one step or all steps, and return the exit status."""
    selector = _parse_selector(target)
    step_id = StepId(job_id=NO_VAL, step_id=_step_number(selector), step_het_comp=NO_VAL)
    try:
        if selector is not None:
            step_id.job_id = resolve_raw_job_id((target or "").partition(".")[0], controller())
        request = StepInfoRequest(step_id=step_id, show_flags=_query_flags(settings))
        records = controller().fetch(StepInfoResponse, MessageType.REQUEST_JOB_STEP_INFO, request).job_steps
        if selector is not None and selector.task_id is not None:  # An array's last task shares the array's job ID.
            records = [step for step in records if step.step_id.job_id == step_id.job_id]
    except ValueError:
        raise CommandError(f"Invalid step id {target}") from None
    except RpcError as error:
        raise _load_error("slurm_get_job_steps", error, settings) from error
    if not records:
        if step_id.step_id != NO_VAL:
            settings.notice(f"Job step {target} not found")
            return 1
        settings.notice("No job steps in the system")
    for step in records:
        sys.stdout.write(format_step(step, one_line=settings.one_line))
    return 0


def _show_nodes(target: str | None, settings: ShowOptions, controller: ControllerFactory) -> int:
    """Run `scontrol show node` for the hostlist `target` or all nodes; return 1 if any is unknown."""
    try:
        future = ShowFlag.FUTURE if "future" in settings.options else 0
        client = controller()
        show_license_topology.request_topology_fields(client)
        records = load_nodes(client, _query_flags(settings) | ShowFlag.ALL | future)
        partitions = _load_partitions(controller(), show_all=settings.all)
    except RpcError as error:
        raise CommandError(f"slurm_load_node error: {error}") from error
    membership = partitions_by_node(partitions)
    by_name = {node.name or "": node for node in records}
    status = 0
    for name in _expand_hostlist(target) if target else by_name:
        if (node := by_name.get(name)) is None:
            settings.notice(f"Node {name} not found")
            status = 1
            continue
        sys.stdout.write(format_node(node, membership.get(name, []), one_line=settings.one_line))
    return status


def _expand_hostlist(text: str) -> list[str]:
    """Expand a hostlist into node names, raising CommandError if it is invalid."""
    try:
        return expand(text)
    except HostlistError as error:
        raise CommandError(f"Invalid hostlist: {text}: {error}") from error


def _load_partitions(controller: ControllerClient, *, show_all: bool):  # type: ignore[no-untyped-def]
    """Fetch the partition records, including hidden ones if `show_all` is set. Raises RpcError."""
    request = PartitionInfoRequest(show_flags=int(ShowFlag.ALL) if show_all else 0)
    return controller.fetch(PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, request).partition_array


def _show_partitions(target: str | None, settings: ShowOptions, controller: ControllerFactory) -> int:
    """Run `scontrol show partition` for the one named `target`, or all; return the exit status."""
    try:
        client = controller()
        show_license_topology.request_topology_fields(client)
        records = _load_partitions(client, show_all=settings.all or target is not None)
        inherit_preempt_mode(records, client)
    except RpcError as error:
        raise CommandError(f"slurm_load_partitions error: {error}") from error
    if target is not None:
        records = [partition for partition in records if partition.name == target]
        if not records:
            settings.notice(f"Partition {target} not found")
            return 1
    elif not records:
        settings.notice("No partitions in the system")
    for partition in records:
        sys.stdout.write(format_partition(partition, one_line=settings.one_line))
    return 0


def _show_assoc_mgr(args: list[str], settings: ShowOptions, controller: ControllerClient) -> int:
    """Run `scontrol show assoc_mgr`: print the controller's cached users, associations and QOS."""
    from flurm.client.scontrol import show_assoc_mgr

    return show_assoc_mgr.show(args, controller, one_line=settings.one_line)


def _show_config(target: str | None, settings: ShowOptions, controller: ControllerFactory) -> int:
    """Run `scontrol show config`: print the settings, then whether each controller is up."""
    client = controller()
    try:
        body = client.fetch(BuildInfoResponse, MessageType.REQUEST_BUILD_INFO, LastUpdate())
    except RpcError as error:
        raise CommandError(f"slurm_load_ctl_conf error: {error}") from error
    for line in config_lines(body, time.time()):
        print(line)
    print()
    ping([], controller)
    return 0


def ping(args: list[str], controller: ControllerFactory) -> int:
    """Print whether each controller is up. Return 0 if at least one is."""
    client = controller()
    roles = ["primary", *["backup"] * (len(client.addresses) - 1)]
    up = 0
    for role, address, name in zip(roles, client.addresses, client.names, strict=True):
        try:
            client.request(MessageType.REQUEST_PING, address=address)
            state, up = "UP", up + 1
        except RpcError:
            state = "DOWN"
        print(f"Slurmctld({role}) at {name} is {state}")
    return 0 if up else 1


def print_node_addresses(args: list[str], controller: ControllerFactory) -> int:
    """Run `getaddrs NODES`, which prints the address of each node's daemon."""
    if len(args) != 1:
        raise CommandError("one argument required for keyword:getaddrs")
    status = 0
    for name in _expand_hostlist(args[0]):
        try:
            host, port = resolve_node_address(controller(), name)
        except RpcError as error:
            print(f"scontrol: error: cannot resolve the address of {name}: {error}", file=sys.stderr)
            status = 1
        else:
            print(f"{name}: {host}:{port}")
    return status


def _show_hostnames(target: str | None) -> int:
    """Run `scontrol show hostnames`, which prints each name in a hostlist on its own line."""
    for name in _expand_hostlist(_hostlist_or_default(target)):
        print(name)
    return 0


def _hostlist_or_default(target: str | None) -> str:
    """Return the given hostlist, even if it is empty, or else the job's, or else one from stdin."""
    if target is not None:
        return target
    return os.environ.get("SLURM_JOB_NODELIST") or os.environ.get("SLURM_NODELIST") or _read_hostlist_from_stdin()


def _read_hostlist_from_stdin() -> str:
    """Join the words on stdin into a hostlist. Raises CommandError if stdin is a terminal."""
    if sys.stdin.isatty():
        raise CommandError("SLURM_NODELIST environment variable undefined and no host list given")
    if not (names := sys.stdin.read().split()):
        print("scontrol: error: host list is empty", file=sys.stderr)
    return ",".join(names)


def _make_hostlist_handler(*, sort: bool) -> Callable[[str | None], int]:
    """Return the handler for `scontrol show hostlist`, or for `hostlistsorted` if `sort` is set."""

    def show_hostlist(target: str | None) -> int:
        """Print node names as a compact hostlist. A `target` starting with `/` or `.` is a file of names."""
        text = _hostlist_or_default(target)
        if text.startswith(("/", ".")):
            try:
                text = ",".join(read_text_file(text).split())
            except OSError:
                raise CommandError(f"Can not open {text}") from None
        names = _expand_hostlist(text)
        print(fold_sorted(names) if sort else fold(names))
        return 0

    return show_hostlist


def _show_licenses(target: str | None, settings: ShowOptions, controller: ControllerFactory) -> int:
    """Run `scontrol show licenses` for the one named `target`, or all; return the exit status."""
    return show_license_topology.show_licenses(target, controller(), one_line=settings.one_line)


def _show_burst_buffers(target: str | None, settings: ShowOptions, controller: ControllerFactory) -> int:
    """Run `scontrol show burstbuffer` and return the exit status. `target` is ignored."""
    return show_burst_buffers.show_buffer_info(controller(), one_line=settings.one_line, verbose=settings.verbose)


def _show_topology(args: list[str], settings: ShowOptions, controller: ControllerClient) -> int:
    """Run `scontrol show topology [NAME] [unit=NAME] [node=HOSTLIST]`."""
    name, unit, nodes = None, None, None
    for arg in args:
        key, equals, value = arg.partition("=")
        if not equals and name is not None:
            raise CommandError(f"Too many arguments ({arg}), the topology name ({name}) is already defined")
        if not equals:
            name = arg
        elif key.lower() in ("unit", "switch", "block"):
            unit = value
        elif key.lower() in ("node", "nodes"):
            nodes = value
        else:
            raise CommandError(f"Unknown argument {arg}")
    return show_license_topology.show_topology(name, controller, unit, nodes)


def _show_reservations(target: str | None, settings: ShowOptions, controller: ControllerFactory) -> int:
    """Run `scontrol show reservation` for the one named `target`, or all; return the exit status."""
    return reservations.show(target, controller(), settings.notice, one_line=settings.one_line)


_OFFLINE_ENTITIES: dict[str, Callable[[str | None], int]] = {
    "hostlist": _make_hostlist_handler(sort=False),
    "hostlists[orted]": _make_hostlist_handler(sort=True),
    "hostn[ames]": _show_hostnames,
}
"""Entities that can be shown without a controller."""
_ENTITIES: dict[str, Callable[[str | None, ShowOptions, ControllerFactory], int]] = {
    "a[liases]": lambda target, settings, controller: local.show_aliases(target, controller().config),
    "d[aemons]": lambda target, settings, controller: local.show_daemons(controller()),
    "j[obs] jobid": _show_jobs,
    "sl[urmd]": lambda target, settings, controller: local.show_slurmd(controller()),
    "st[eps]": _show_steps,
    "n[odes] nodename": _show_nodes,
    "p[artitions] partitionname": _show_partitions,
    "c[onfig]": _show_config,
    "b[urstbuffer]": _show_burst_buffers,
    "f[ederation]": lambda target, settings, controller: federation.show_federation(controller()),
    "l[icenses]": _show_licenses,
    "r[eservations] reservationname": _show_reservations,
    "topoc[onf]": lambda target, settings, controller: show_license_topology.show_topoconf(controller()),
}
_VARIADIC_ENTITIES: dict[str, Callable[[list[str], ShowOptions, ControllerClient], int]] = {
    "as[soc_mgr] ca[che]": _show_assoc_mgr,
    "bb[stat] dw[stat]": lambda args, settings, controller: show_burst_buffers.show_bbstat(args, controller),
    "t[opology]": _show_topology,
}
"""Entities that take any number of arguments."""
ENTITIES = primary_keywords(_ENTITIES, _OFFLINE_ENTITIES, _VARIADIC_ENTITIES)
