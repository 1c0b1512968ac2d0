"""Which clusters a command asks: its own, those of `-M NAMES` or SLURM_CLUSTERS, or all of its federation.

The accounting daemon knows where the controllers of other clusters are; a controller knows its siblings. Where
slurm.conf names no accounting, the own cluster is all there is, and is asked as if it had not been named.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from flurm.client.errors import CommandError, Refused
from flurm.core.records.case import lowered
from protocol.constants import SELECT_CONS_TRES, MessageType
from protocol.messages import DbCluster, DbClusterCond, DbFederation, JobDescription, WillRunResponse
from protocol.versions import OLDEST, Version

if TYPE_CHECKING:
    from flurm.client.connection import Controller

__all__ = [
    "addresses_now",
    "choose",
    "federation_of",
    "first_other",
    "in_turn",
    "named",
    "of_the_allocation",
    "one",
    "soonest_sibling",
    "wants_federation",
    "with_siblings",
    "working_cluster",
]

Home = Callable[[], "Controller"]
Options = Mapping[str, str | None]
_VARIABLE = "SLURM_CLUSTERS"


def named(program: str, options: Options, home: Home) -> list[Controller]:
    """Those that are named and can be reached, by name; none where none is named. Raises CommandError."""
    if options.get("clusters") == "":  # an unset variable does not mean the own cluster
        raise CommandError(f"{program}: error: --clusters requires at least one cluster name")
    text = options.get("clusters") or os.environ.get(_VARIABLE)
    if not text:
        return []
    from flurm.config.accounting import keeper_of

    if home().config.accounting_storage_type is None or keeper_of(home().config) == "nobody":
        if other := first_other(text, home()):
            raise _not_reached(program, other, bool(options.get("clusters")))
        return []
    found = [home().of_cluster(each) for each in _registered(program, text, home())]
    if not found:
        raise _not_reached(program, text, bool(options.get("clusters")))
    return found


def one(program: str, options: Options, home: Home) -> Home:
    """For a command that takes no more. Raises CommandError."""
    found = named(program, options, home)
    if found[1:]:
        raise CommandError(f"{program}: fatal: Only one cluster can be used at a time with {program}")
    return (lambda: found[0]) if found else home


def in_turn(found: Sequence[Controller], show: Callable[[Controller], object], *, header: bool = True) -> int:
    """Show each under its name; one that fails keeps no other from it. The exit status."""
    status = 0
    for number, each in enumerate(found):
        if header:
            print("\n" * bool(number) + f"CLUSTER: {each.cluster}", flush=True)
        try:
            show(each)
        except CommandError as error:
            print(error, file=sys.stderr)
            status = max(status, error.status)
    return status


def choose(program: str, found: Sequence[Controller], jobs: Sequence[JobDescription], home: Home) -> Controller:
    """Of those that are named, where all parts of a job would have started first; of equals where fewer are preempted,
    and then at home. In a federation the job stays within those. Raises CommandError."""
    for job in jobs:
        job.clusters = ",".join(each.cluster or "" for each in found) or None
    return _soonest(program, found, jobs) if found[1:] else found[0] if found else home()


def soonest_sibling(chosen: Controller, job: JobDescription) -> Controller:
    """For --test-only: of its federation, as far as the job may go there, who would start it first. Arrays stay at
    home. Where none would, the one that was chosen says why."""
    names = job.clusters.split(",") if job.clusters else None
    members = [] if job.array_inx else [each for each in with_siblings(chosen) if not names or each.cluster in names]
    offers = []
    for each in members if members[1:] else ():
        with contextlib.suppress(Refused):
            offers.append((each.fetch(WillRunResponse, MessageType.REQUEST_JOB_WILL_RUN, job).start_time, each))
    return min(offers, key=lambda offer: offer[0])[1] if offers else chosen


def working_cluster(controller: Controller) -> str:
    """SLURM_WORKING_CLUSTER, by which an srun in an allocation finds its way to another cluster."""
    (host, port), version = controller.addresses[0], getattr(controller, "version", None) or OLDEST
    return f"{controller.cluster}:{host}:{port}:{version:d}" + f":{SELECT_CONS_TRES}" * (version < Version.V23_11)


def of_the_allocation(typed: Options, home: Home) -> Controller:
    """Where the job is that an srun is in. Raises CommandError."""
    if typed.get("clusters"):
        return one("srun", typed, home)()
    found = re.fullmatch(
        r"([^:]+):\[?(.+?)\]?:(\d{1,5}):\d{4,5}(?::\d{1,3})?", os.environ.get("SLURM_WORKING_CLUSTER", "")
    )
    if found is None:
        return home()
    return home().of_cluster(DbCluster(name=found[1], control_host=found[2], control_port=int(found[3])))


def wants_federation(program: str, options: Options, controller: Controller) -> bool:
    """Whether options, variables such as SQUEUE_FEDERATION or FederationParameters ask for all of it."""
    said = {word for word in ("local", "federation", "sibling") if word in options}
    said = said or {word for word in ("local", "federation", "sibling") if f"{program}_{word}".upper() in os.environ}
    if "local" in said or options.get("clusters") or os.environ.get(_VARIABLE):
        return False
    return bool(said) or "fed_display" in (controller.config.federation_parameters or "").lower()


def federation_of(controller: Controller) -> DbFederation:
    """As that controller knows it; without a name where it is in none. Raises Refused."""
    return controller.fetch(DbFederation, MessageType.REQUEST_FED_INFO)


def with_siblings(controller: Controller) -> list[Controller]:
    """The cluster, and after it those of its siblings that have an address; none where it is in no federation."""
    try:
        members = federation_of(controller).cluster_list or []
    except Refused:  # the next request will say so
        return []
    own = lowered(controller.cluster or "")
    members.sort(key=lambda each: (each.name != own, each.name))
    return [controller.of_cluster(each) for each in members if each.name == own or each.control_port]


def addresses_now(controller: Controller) -> list[tuple[str, int]]:
    """Where the accounting daemon has that cluster's controller; nowhere where it does not say."""
    try:
        found = _registered("flurm", controller.cluster or "", controller)
    except CommandError:
        return []
    return [(each.control_host or "", each.control_port) for each in found]


def first_other(given: str | None, home: Controller) -> str | None:
    """For who stays with the own cluster: the first other one that `-M` or the variable names."""
    names = (given or os.environ.get(_VARIABLE) or "").split(",")
    return next((name for name in names if name and home.cluster and name not in (home.cluster, "all")), None)


def _soonest(program: str, found: Sequence[Controller], jobs: Sequence[JobDescription]) -> Controller:
    """One of a federation answers for all of it."""
    offers, federations, failure = [], set[str](), None
    for each in (each for each in found if each.federation not in federations):
        try:
            answers = [each.fetch(WillRunResponse, MessageType.REQUEST_JOB_WILL_RUN, job) for job in jobs]
        except Refused as error:
            print(f"{program}: error: Problem with submit to cluster {each.cluster}: {error}", file=sys.stderr)
            failure = error
            continue
        federations |= {each.federation} if each.federation else set()
        preempted = sum(len(answer.preemptee_job_id or ()) for answer in answers)
        offers.append(((max(answer.start_time for answer in answers), preempted, each.is_remote), each))
    if not offers:
        raise CommandError(
            f"{program}: error: Can't run on any of the specified clusters\n{_NO_DATABASE.format(program, failure)}"
        )
    return min(offers, key=lambda offer: offer[0])[1]


def _registered(program: str, text: str, home: Controller) -> list[DbCluster]:
    from flurm.client.accounting.asking import accounts, parts
    from protocol.constants import DbdMessageType

    names = [] if "all" in parts(lowered(text)) else parts(lowered(text))
    with accounts(program, home) as asked:
        known = asked.items(DbdMessageType.DBD_GET_CLUSTERS, DbClusterCond(cluster_list=[*names] or None))
    for name in (name for name in names if all(each.name != name for each in known)):
        print(f"{program}: error: No cluster '{name}' known by database.", file=sys.stderr)
    return [each for each in known if each.control_port]


def _not_reached(program: str, text: str, is_option: bool) -> CommandError:
    return CommandError(
        f"{program}: error: '{text}' can't be reached now, or it is an invalid entry for "
        f"{'--cluster' if is_option else _VARIABLE}.  Use 'sacctmgr list clusters' to see available clusters."
    )


_NO_DATABASE = (
    "{}: error: There is a problem talking to the database: {}.  Only local cluster communication is available, "
    "remove --cluster from your command line or contact your admin to resolve the problem."
)
"""Slurm's words for it, though the database is well."""
