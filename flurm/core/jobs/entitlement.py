"""Whether a job may have the account, the QOS and the reservation that it names, and room in the queue: asked when it
is submitted, and again when it is changed: then of what is new in it, for the rules may have changed under it."""

from collections.abc import Container, Iterable

from flurm.core import rejection_texts
from flurm.core.effects import Rejected
from flurm.core.jobs import accounts, open_times
from flurm.core.jobs.defaults import partition_names, time_limit_of, with_defaults
from flurm.core.places import licenses
from flurm.core.policy import mcs, tally, waivers
from flurm.core.policy.terms import ENFORCE_USAGE_THRES, Bound, groups_in, terms_of
from flurm.core.records import bulk
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.memo import Memo
from flurm.core.reservations import access

_COMPLETED = Memo[JobSpec, JobSpec]("settings partitions reservations registry accounting machine_version")


def completed(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """The job with all that its user has left open."""
    known = _COMPLETED.of(cluster)
    if (found := known.get(spec)) is None:
        found = _completed(cluster, spec)
        if bulk.size_of_spec(spec) <= bulk.SMALL:
            known[spec] = found
    return found


def _completed(cluster: Cluster, spec: JobSpec) -> JobSpec:
    spec = accounts.without_strange_account(cluster, spec.with_(partitions=partition_names(cluster, spec)))
    spec = mcs.with_default_label(cluster.settings.mcs, accounts.filled_in(cluster, spec))
    spec = with_defaults(cluster, spec)  # its QOS may free it of MinNodes
    if spec.takes_max_time and spec.time_limit_min is None and (most := open_times.allowed(cluster, spec)):
        return spec.with_(time_limit_min=most)
    return spec


def refusal(cluster: Cluster, spec: JobSpec, tasks: int, was: Job | None = None) -> Rejected | None:
    """Why so many tasks of a `completed` job are kept out."""
    if cluster.machine_version < 2:
        return None
    before = was.spec if was and _keeps_its_terms(was, spec) else None
    if code := _of_changes(cluster, before, spec) if before else _of_terms(cluster, spec):
        is_list = code is Refusal.INVALID_QOS and "," in (spec.qos or "")
        return Rejected(code, rejection_texts.SEVERAL_QOS.render(cluster) if is_list else None)
    if was is None and not mcs.has_valid_label(cluster.settings.mcs, spec):
        return Rejected(Refusal.INVALID_MCS_LABEL)
    counted = groups_in(cluster, was.spec, was.possible_partitions) if was else ()
    for name in spec.partitions if cluster.accounting.has_limits else ():
        terms = terms_of(cluster, spec, name)
        bound = tally.too_many(cluster, terms, tasks, counted)
        if bound is None and terms.denies:
            bound = beyond_reach(cluster, spec, name, {*_broken(cluster, before, name)} if before else ())
        if bound is not None:
            return Rejected(Refusal.ACCOUNTING_POLICY, None if was else bound.reason)
    return None


def beyond_reach(cluster: Cluster, spec: JobSpec, partition: str, spared: Container[Bound] = ()) -> Bound | None:
    """The first limit, other than these, that a job breaks in a partition by what it asks for."""
    ways = (_broken(cluster, way, partition) for (way,) in licenses.ways([spec]))
    return _bars_all(next((each for each in broken if each not in spared), None) for broken in ways)


def refusal_together(cluster: Cluster, specs: list[JobSpec]) -> Rejected | None:
    """Why the parts of a heterogeneous job are kept out, each of which would be taken alone."""
    if not any(licenses.may_be_asked(cluster, licenses.of_all(way)) for way in licenses.ways(specs)):
        return Rejected(Refusal.INVALID_LICENSES, rejection_texts.TOO_MANY_LICENSES.render(cluster))
    ways = licenses.ways(completed(cluster, each) for each in specs)
    bound = _bars_all(tally.beyond_reach_together(cluster, [_timed(cluster, part) for part in way]) for way in ways)
    return None if bound is None else Rejected(Refusal.ACCOUNTING_POLICY, bound.reason)


def _keeps_its_terms(was: Job, spec: JobSpec) -> bool:
    """Its account, its QOS, the right to that, and its partitions."""
    then, now = ((each.account, each.qos, waivers.QOS in each.waivers) for each in (was.spec, spec))
    return then == now and was.possible_partitions == spec.partitions


def _of_terms(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    return accounts.refusal(cluster, spec) or _of_qos(cluster, spec) or access.refusal(cluster, spec)


def _of_changes(cluster: Cluster, before: JobSpec, spec: JobSpec) -> Refusal | None:
    if spec.wckey != before.wckey and (code := accounts.refusal_of_key(cluster, spec)):
        return code
    is_wider = spec.reservation and spec.min_nodes > before.min_nodes
    return access.refusal(cluster, spec) if is_wider or spec.reservation != before.reservation else None


def _broken(cluster: Cluster, spec: JobSpec, partition: str) -> Iterable[Bound]:
    return tally.beyond_reach(cluster, spec, partition, time_limit_of(Job(0, spec), cluster.partitions[partition]))


def _timed(cluster: Cluster, spec: JobSpec) -> tuple[JobSpec, dict[str, int]]:
    return spec, {name: time_limit_of(Job(0, spec), cluster.partitions[name]) for name in spec.partitions}


def _bars_all(broken: Iterable[Bound | None]) -> Bound | None:
    """The limit that the first choice of licenses breaks, unless some choice breaks none."""
    bounds = [*broken]
    return None if None in bounds else bounds[0]


def _of_qos(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    every, enforced = [terms_of(cluster, spec, name) for name in spec.partitions], cluster.settings.enforce_part_limits
    welcome = (accounts.is_qos_welcome(spec, cluster.partitions[name]) for name in spec.partitions)
    if not all(accounts.has_its_qos(cluster, terms) for terms in every) or (
        enforced != "NO" and not (all if enforced == "ALL" else any)(welcome)
    ):
        return Refusal.INVALID_QOS
    is_below = every[0].qos.flags & ENFORCE_USAGE_THRES and all(accounts.is_below_threshold(cluster, e) for e in every)
    return Refusal.QOS_THRES if is_below else None
