"""Check a job's access to its account, QOS and reservation, and its submit limits.

The checks run on submission and on update. An update is checked only for what it changes, because the rules may have
changed since submission.
"""

from collections.abc import Container, Iterable

from flurm.core import rejection_texts
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Rejected
from flurm.core.jobs import accounts, implicit_time_limit, qos_lists
from flurm.core.jobs.defaults import partition_names, time_limit_of, with_defaults
from flurm.core.jobs.passed_checks import POLICY_TABLES, PassedChecks
from flurm.core.policy import admin_overrides, limit_usage, mcs
from flurm.core.policy.assoc_qos_limits import AppliedLimit, Measure
from flurm.core.policy.effective_limits import ENFORCE_USAGE_THRES, effective_limits_of, usage_groups_in
from flurm.core.records import text_budget
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.scheduling import submit_key_of
from flurm.core.records.state_cache import StateCache
from flurm.core.reservations import access
from flurm.core.select import licenses

_RESOLVED_SPECS = StateCache[JobSpec, JobSpec](f"{POLICY_TABLES} priority_state.totals")
_UNLIMITED_SPECS = PassedChecks(f"{POLICY_TABLES} priority_state.fair_shares")
"""The new jobs that have access, and to which no submit limit and no DenyOnLimit applies."""


def resolve_spec(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Return the spec with all partition, account, memory and time defaults filled in. Results are cached."""
    cached = _RESOLVED_SPECS.for_state(cluster)
    if (resolved := cached.get(spec)) is None:
        resolved = _resolve_uncached(cluster, spec)
        if text_budget.spec_text_size(spec) <= text_budget.MAX_UNCOUNTED_CHARS:
            cached[spec] = resolved
    return resolved


def _resolve_uncached(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Compute a job spec's partition, account, MCS, memory and time defaults, bypassing the cache."""
    spec = accounts.drop_invalid_account(cluster, spec.with_(partitions=partition_names(cluster, spec)))
    spec = mcs.with_default_label(cluster.settings.mcs, accounts.with_account_defaults(cluster, spec))
    spec = with_defaults(cluster, spec)  # after the QOS, which may override MinNodes
    if (
        spec.takes_max_time
        and spec.time_limit_min is None
        and (limit_min := implicit_time_limit.max_allowed_minutes(cluster, spec))
    ):
        return spec.with_(time_limit_min=limit_min)
    return spec


@versioned
def check_access(cluster: Cluster, spec: JobSpec, tasks: int, previous: Job | None = None) -> Rejected | None:
    """Return a rejection if a job fails an account, QOS, reservation or submit limit check, else None.

    `spec` must have its defaults filled in, and `tasks` is the number of jobs that it stands for. For an update,
    `previous` is the job before the change. A job with several QOS must pass in every one.
    """
    if previous is None and _UNLIMITED_SPECS.has(cluster, spec):
        return None
    for choice in spec.for_each_qos():
        if refusal := _check_access_in_qos(cluster, choice, tasks, previous):
            return refusal
    if previous is None and not _is_limited(cluster, spec):
        _UNLIMITED_SPECS.add(cluster, spec)
    return None


def _is_limited(cluster: Cluster, spec: JobSpec) -> bool:
    """Return whether a job's submission depends on the other jobs or on the nodes, through a limit."""
    for choice in spec.for_each_qos() if cluster.accounting.enforces_limits else ():
        for name in spec.partitions:
            limits = effective_limits_of(cluster, choice, name)
            if limits.denies_on_limit or any(bound.limit.measure is Measure.SUBMITTED for bound in limits.bounds):
                return True
    return False


def _check_access_in_qos(cluster: Cluster, spec: JobSpec, tasks: int, previous: Job | None) -> Rejected | None:
    """Run the checks of `check_access` for a spec with a single QOS."""
    before = previous.spec.with_(qos=spec.qos) if previous and _has_same_access(previous, spec) else None
    if before is None and qos_lists.has_invalid_list(cluster, spec):
        return Rejected(Refusal.INVALID_QOS)
    if code := _check_changed_access(cluster, before, spec) if before else _check_all_access(cluster, spec):
        is_list = code is Refusal.INVALID_QOS and "," in (spec.qos or "")
        return Rejected(code, rejection_texts.SEVERAL_QOS.render(cluster) if is_list else None)
    if previous is None and not mcs.has_valid_label(cluster.settings.mcs, spec):
        return Rejected(Refusal.INVALID_MCS_LABEL)
    counted = usage_groups_in(cluster, submit_key_of(previous), previous.possible_partitions) if previous else ()
    for name in spec.partitions if cluster.accounting.enforces_limits else ():
        limits = effective_limits_of(cluster, spec, name)
        limit = limit_usage.exceeded_submit_limit(cluster, limits, tasks, counted)
        if limit is None and limits.denies_on_limit:
            limit = first_violated_limit(
                cluster, spec, name, {*_violated_limits(cluster, before, name)} if before else ()
            )
        if limit is not None:
            return Rejected(Refusal.ACCOUNTING_POLICY, None if previous else limit.reason)
    return None


def first_violated_limit(
    cluster: Cluster, spec: JobSpec, partition: str, ignored: Container[AppliedLimit] = ()
) -> AppliedLimit | None:
    """Return the first association or QOS limit that the request alone exceeds in a partition.

    Limits in `ignored` do not count.
    """
    choices = (_violated_limits(cluster, choice, partition) for (choice,) in licenses.combinations([spec]))
    return _unavoidable_violation(
        next((limit for limit in violations if limit not in ignored), None) for violations in choices
    )


def check_hetjob(cluster: Cluster, specs: list[JobSpec]) -> Rejected | None:
    """Return a rejection if a hetjob's components together exceed the licenses or a limit, else None."""
    if not any(
        licenses.may_request(cluster, licenses.join_requests(choice)) for choice in licenses.combinations(specs)
    ):
        return Rejected(Refusal.INVALID_LICENSES, rejection_texts.TOO_MANY_LICENSES.render(cluster))
    choices = licenses.combinations(resolve_spec(cluster, spec) for spec in specs)
    limit = _unavoidable_violation(
        limit_usage.unsatisfiable_hetjob_limit(cluster, [_with_time_limits(cluster, component) for component in choice])
        for choice in choices
    )
    return None if limit is None else Rejected(Refusal.ACCOUNTING_POLICY, limit.reason)


def _has_same_access(previous: Job, spec: JobSpec) -> bool:
    """Return whether an update keeps the job's account, QOS override and partitions, and one of its QOS."""
    old, new = ((version.account, admin_overrides.QOS in version.limit_overrides) for version in (previous.spec, spec))
    return old == new and spec.qos in previous.possible_qos and previous.possible_partitions == spec.partitions


def _check_all_access(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    """Return the first error from the account, QOS and reservation checks, or None."""
    return accounts.check_account(cluster, spec) or _check_qos(cluster, spec) or access.check_reservation(cluster, spec)


def _check_changed_access(cluster: Cluster, before: JobSpec, spec: JobSpec) -> Refusal | None:
    """Check the wckey and the reservation, but only if an update affects them."""
    if spec.wckey != before.wckey and (code := accounts.check_wckey(cluster, spec)):
        return code
    needs_more_nodes = spec.reservation and spec.min_nodes > before.min_nodes
    return (
        access.check_reservation(cluster, spec) if needs_more_nodes or spec.reservation != before.reservation else None
    )


def _violated_limits(cluster: Cluster, spec: JobSpec, partition: str) -> Iterable[AppliedLimit]:
    """Return the association and QOS limits that the request alone exceeds in a partition."""
    return limit_usage.unsatisfiable_limits(
        cluster, spec, partition, time_limit_of(Job(0, spec), cluster.partitions[partition])
    )


def _with_time_limits(cluster: Cluster, spec: JobSpec) -> tuple[JobSpec, dict[str, int]]:
    """Pair a spec with its time limit in each of its partitions."""
    return spec, {name: time_limit_of(Job(0, spec), cluster.partitions[name]) for name in spec.partitions}


def _unavoidable_violation(violations: Iterable[AppliedLimit | None]) -> AppliedLimit | None:
    """Return the first of the violated limits, or None if any entry is None.

    There is one entry for each alternative in a job's --licenses, and None means that it violates no limit.
    """
    results = [*violations]
    return None if None in results else results[0]


def _check_qos(cluster: Cluster, spec: JobSpec) -> Refusal | None:
    """Check the job's QOS against its association, its partitions and UsageThreshold."""
    all_limits, enforced = (
        [effective_limits_of(cluster, spec, name) for name in spec.partitions],
        cluster.settings.enforce_part_limits,
    )
    allowed = (accounts.partition_allows_qos(spec, cluster.partitions[name]) for name in spec.partitions)
    if not all(accounts.association_allows_qos(cluster, limits) for limits in all_limits) or (
        enforced != "NO" and not (all if enforced == "ALL" else any)(allowed)
    ):
        return Refusal.INVALID_QOS
    is_below = all_limits[0].qos.flags & ENFORCE_USAGE_THRES and all(
        accounts.is_below_threshold(cluster, e) for e in all_limits
    )
    return Refusal.QOS_THRES if is_below else None
