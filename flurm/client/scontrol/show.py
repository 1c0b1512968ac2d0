"""`scontrol show`: jobs, steps, nodes, partitions, the configuration, host lists."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from flurm.client import clusters, federation
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.hints import meant
from flurm.client.job_names import own_id
from flurm.client.nodes import address_of, load_nodes
from flurm.client.preemption import give_clusters_mode
from flurm.client.scontrol import local, reservations, show_buffers, show_features
from flurm.client.scontrol.show_cluster import node_text, partition_text, partitions_of
from flurm.client.scontrol.show_config import config_lines
from flurm.client.scontrol.show_job import job_text, step_text, threads_per_core
from flurm.client.shortened import find, in_full
from flurm.client.squeue.chosen import JobSelector, named, parse_job_selectors
from flurm.client.squeue.fields import STEP_NAMES
from flurm.client.text_files import text_of
from protocol.constants import NO_VAL, MessageType, ShowFlag
from protocol.errno import Errno
from protocol.hostlist import HostlistError, expand, fold, fold_sorted
from protocol.messages import (
    BuildInfoResponse,
    JobInfo,
    JobInfoRequest,
    JobInfoResponse,
    LastUpdate,
    PartitionInfoRequest,
    PartitionInfoResponse,
    StepId,
    StepInfoRequest,
    StepInfoResponse,
)

__all__ = ["Settings", "addresses", "ping", "show"]

Ask = Callable[[], Controller]


class Settings(msgspec.Struct):
    """How things are shown."""

    one_line: bool = False
    details: bool = False
    all: bool = False
    verbose: bool = False
    options: dict[str, str | None] = {}
    """For what they say of clusters, of FUTURE nodes and of being quiet."""

    def tell(self, text: str) -> None:
        """Say that there is nothing to show."""
        if "quiet" not in self.options:
            print(text)


def show(words: list[str], settings: Settings, controller: Ask) -> int:
    """Show an entity; the exit status."""
    if not words:
        raise CommandError("too few arguments for keyword:show")
    if status := find(words[0], _STATUS):
        return status[1](words[1:], settings, controller())
    name, equals, value = words[0].partition("=")
    if len(words) > (1 if equals else 2):
        raise CommandError("too many arguments for keyword:show")
    which = value if equals else words[1] if len(words) > 1 else None
    if here := find(name, _HERE):
        return here[1](which)
    if entity := find(name, _ENTITIES):
        return entity[1](which, settings, controller)
    raise CommandError(f"invalid entity:{name} for keyword:show {meant(name, ENTITIES)}")


def _flags(settings: Settings) -> int:
    return int(ShowFlag.LOCAL | (ShowFlag.ALL if settings.all else 0) | (ShowFlag.DETAIL if settings.details else 0))


def _failure(call: str, error: Refused, settings: Settings) -> CommandError:
    is_untold = "quiet" in settings.options and error.number == Errno.ESLURM_INVALID_JOB_ID
    return CommandError("" if is_untold else f"{call} error: {error}")


def _jobs(which: str | None, settings: Settings, controller: Ask) -> int:
    selector = _selector(which)
    try:
        found = _load_jobs(selector, settings, controller())
    except Refused as error:
        raise _failure("slurm_load_jobs", error, settings) from error
    if selector is not None:
        found = list(named(found, [selector]))
    if not found:
        if selector is not None:
            settings.tell(f"Job {which} not found")
            return 1
        settings.tell("No jobs in the system")
    threads = _threads(controller()) if settings.details and found else {}
    for job in found:
        text = job_text(job, time.time(), one_line=settings.one_line, details=settings.details, threads=threads)
        sys.stdout.write(text)
    return 0


def _load_jobs(selector: JobSelector | None, settings: Settings, controller: Controller) -> list[JobInfo]:
    options, flags = settings.options, _flags(settings)
    every_copy = "sibling" in options or "SCONTROL_SIBLING" in os.environ
    if selector is not None:
        is_local = "local" in options or "clusters" in options or "SCONTROL_LOCAL" in os.environ
        return federation.job(selector.job_id, controller, flags, is_local=is_local, every_copy=every_copy)
    members = clusters.with_siblings(controller) if clusters.wants_federation("scontrol", options, controller) else []
    asked, kind = JobInfoRequest(show_flags=flags), MessageType.REQUEST_JOB_INFO
    return federation.jobs_of(
        members or [controller], lambda each: each.fetch(JobInfoResponse, kind, asked).jobs, every_copy=every_copy
    )


def _selector(which: str | None) -> JobSelector | None:
    if which is None:
        return None
    try:
        (selector,) = parse_job_selectors(which)
    except ValueError:
        raise CommandError("scontrol_print_job error: Invalid job id specified") from None
    return selector


def _threads(controller: Controller) -> dict[str, int]:
    try:
        return threads_per_core(load_nodes(controller))
    except Refused:
        return {}


def _step_number(selector: JobSelector | None) -> int:
    """A step has a number, or a name that stands for one; NO_VAL: all steps."""
    if selector is None or selector.step is None:
        return NO_VAL
    numbers = {name: number for number, name in STEP_NAMES.items()}
    if not selector.step.isdecimal() and selector.step not in numbers:
        raise CommandError(f"Invalid step id {selector.step}")
    return numbers[selector.step] if selector.step in numbers else int(selector.step)


def _steps(which: str | None, settings: Settings, controller: Ask) -> int:
    selector = _selector(which)
    step_id = StepId(job_id=NO_VAL, step_id=_step_number(selector), step_het_comp=NO_VAL)
    try:
        if selector is not None:
            step_id.job_id = own_id((which or "").partition(".")[0], controller())
        asked = StepInfoRequest(step_id=step_id, show_flags=_flags(settings))
        found = controller().fetch(StepInfoResponse, MessageType.REQUEST_JOB_STEP_INFO, asked).job_steps
        if selector is not None and selector.task_id is not None:  # the last task has the id of its array
            found = [each for each in found if each.step_id.job_id == step_id.job_id]
    except ValueError:
        raise CommandError(f"Invalid step id {which}") from None
    except Refused as error:
        raise _failure("slurm_get_job_steps", error, settings) from error
    if not found:
        if step_id.step_id != NO_VAL:
            settings.tell(f"Job step {which} not found")
            return 1
        settings.tell("No job steps in the system")
    for each in found:
        sys.stdout.write(step_text(each, one_line=settings.one_line))
    return 0


def _nodes(which: str | None, settings: Settings, controller: Ask) -> int:
    try:
        future = ShowFlag.FUTURE if "future" in settings.options else 0
        found = load_nodes(controller(), _flags(settings) | ShowFlag.ALL | future)
        parts = _load_partitions(controller(), show_all=settings.all)
    except Refused as error:
        raise CommandError(f"slurm_load_node error: {error}") from error
    member = partitions_of(parts)
    by_name = {node.name or "": node for node in found}
    status = 0
    for name in _expanded(which) if which else by_name:
        if (node := by_name.get(name)) is None:
            settings.tell(f"Node {name} not found")
            status = 1
            continue
        sys.stdout.write(node_text(node, member.get(name, []), one_line=settings.one_line))
    return status


def _expanded(text: str) -> list[str]:
    try:
        return expand(text)
    except HostlistError as error:
        raise CommandError(f"Invalid hostlist: {text}: {error}") from error


def _load_partitions(controller: Controller, *, show_all: bool):  # type: ignore[no-untyped-def]
    asked = PartitionInfoRequest(show_flags=int(ShowFlag.ALL) if show_all else 0)
    return controller.fetch(PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, asked).partition_array


def _partitions(which: str | None, settings: Settings, controller: Ask) -> int:
    try:
        asked = controller()
        found = _load_partitions(asked, show_all=settings.all or which is not None)
        give_clusters_mode(found, asked)
    except Refused as error:
        raise CommandError(f"slurm_load_partitions error: {error}") from error
    if which is not None:
        found = [part for part in found if part.name == which]
        if not found:
            settings.tell(f"Partition {which} not found")
            return 1
    elif not found:
        settings.tell("No partitions in the system")
    for part in found:
        sys.stdout.write(partition_text(part, one_line=settings.one_line))
    return 0


def _assoc_mgr(words: list[str], settings: Settings, controller: Controller) -> int:
    from flurm.client.scontrol import show_assoc_mgr

    return show_assoc_mgr.show(words, controller, one_line=settings.one_line)


def _config(which: str | None, settings: Settings, controller: Ask) -> int:
    found = controller()
    try:
        body = found.fetch(BuildInfoResponse, MessageType.REQUEST_BUILD_INFO, LastUpdate())
    except Refused as error:
        raise CommandError(f"slurm_load_ctl_conf error: {error}") from error
    for line in config_lines(body, time.time()):
        print(line)
    print()
    ping([], controller)
    return 0


def ping(words: list[str], controller: Ask) -> int:
    """Say of each controller whether it answers; 0 where one does."""
    found = controller()
    roles = ["primary", *["backup"] * (len(found.addresses) - 1)]
    up = 0
    for role, address, name in zip(roles, found.addresses, found.names, strict=True):
        try:
            found.ask(MessageType.REQUEST_PING, address=address)
            state, up = "UP", up + 1
        except Refused:
            state = "DOWN"
        print(f"Slurmctld({role}) at {name} is {state}")
    return 0 if up else 1


def addresses(words: list[str], controller: Ask) -> int:
    """`getaddrs NODES`: where their daemons listen."""
    if len(words) != 1:
        raise CommandError("one argument required for keyword:getaddrs")
    status = 0
    for name in _expanded(words[0]):
        try:
            host, port = address_of(controller(), name)
        except Refused as error:
            print(f"scontrol: error: cannot resolve the address of {name}: {error}", file=sys.stderr)
            status = 1
        else:
            print(f"{name}: {host}:{port}")
    return status


def _hostnames(which: str | None) -> int:
    for name in _expanded(_hosts_meant(which)):
        print(name)
    return 0


def _hosts_meant(which: str | None) -> str:
    """The list that is given, also an empty one; else the job's, else that of the input."""
    if which is not None:
        return which
    return os.environ.get("SLURM_JOB_NODELIST") or os.environ.get("SLURM_NODELIST") or _from_stdin()


def _from_stdin() -> str:
    if sys.stdin.isatty():
        raise CommandError("SLURM_NODELIST environment variable undefined and no host list given")
    if not (names := sys.stdin.read().split()):
        print("scontrol: error: host list is empty", file=sys.stderr)
    return ",".join(names)


def _hostlist(*, in_order: bool) -> Callable[[str | None], int]:
    def command(which: str | None) -> int:
        text = _hosts_meant(which)
        if text.startswith(("/", ".")):
            try:
                text = ",".join(text_of(Path(text).read_bytes()).split())
            except OSError:
                raise CommandError(f"Can not open {text}") from None
        names = _expanded(text)
        print(fold_sorted(names) if in_order else fold(names))
        return 0

    return command


def _licenses(which: str | None, settings: Settings, controller: Ask) -> int:
    return show_features.licenses(which, controller(), one_line=settings.one_line)


def _buffers(which: str | None, settings: Settings, controller: Ask) -> int:
    return show_buffers.buffers(controller(), one_line=settings.one_line, verbose=settings.verbose)


def _topology(which: str | None, settings: Settings, controller: Ask) -> int:
    return show_features.topology(which, controller())


def _reservations(which: str | None, settings: Settings, controller: Ask) -> int:
    return reservations.show(which, controller(), settings.tell, one_line=settings.one_line)


_HERE: dict[str, Callable[[str | None], int]] = {
    "hostlist": _hostlist(in_order=False),
    "hostlists[orted]": _hostlist(in_order=True),
    "hostn[ames]": _hostnames,
}
"""What needs no controller."""
_ENTITIES: dict[str, Callable[[str | None, Settings, Ask], int]] = {
    "a[liases]": lambda which, settings, controller: local.aliases(which, controller().config),
    "d[aemons]": lambda which, settings, controller: local.daemons(controller()),
    "j[obs] jobid": _jobs,
    "sl[urmd]": lambda which, settings, controller: local.slurmd(controller()),
    "st[eps]": _steps,
    "n[odes] nodename": _nodes,
    "p[artitions] partitionname": _partitions,
    "c[onfig]": _config,
    "b[urstbuffer]": _buffers,
    "f[ederation]": lambda which, settings, controller: federation.show(controller()),
    "l[icenses]": _licenses,
    "r[eservations] reservationname": _reservations,
    "t[opology]": _topology,
}
_STATUS: dict[str, Callable[[list[str], Settings, Controller], int]] = {
    "as[soc_mgr] ca[che]": _assoc_mgr,
    "bb[stat] dw[stat]": lambda words, settings, controller: show_buffers.status(words, controller),
}
"""What takes any number of words."""
ENTITIES = in_full(_ENTITIES, _HERE, _STATUS)
