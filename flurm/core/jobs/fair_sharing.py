"""The registry rows that `fair_sharing` maintains: its users, its two QOS and the quotas.

They are ordinary rows, which sacctmgr shows and may change. `flurm.core.policy.quotas` describes their effect.
"""

from functools import cache, partial

from flurm.core.commands import ChangeRegistry, SetQuota
from flurm.core.compat.dispatch import versioned
from flurm.core.jobs import accounts
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.policy import quotas
from flurm.core.policy.effective_limits import find_qos, find_user
from flurm.core.policy.preempt_rules import QOS_MODE_BITS, REQUEUE
from flurm.core.policy.quotas import DEFAULT_ACCOUNT, GROUP_LIMIT, PER_USER_LIMIT, PREEMPTIBLE_QOS
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.interning import intern_job
from flurm.core.records.jobs import JobSpec
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ROOT, Account, Association, Qos, Registry, User
from flurm.core.records.tables import put_changed_jobs
from flurm.util.user_names import is_same_user

GRACE_S = 60
"""The initial GraceTime of the preemptible QOS."""
DISABLED = "this cluster has no quotas; an administrator can turn them on with `flurm config set fair_sharing=true`"


def with_user(cluster: Cluster, uid: int, login: str | None) -> Cluster:
    """Add a user to the default account, unless the user has an account or `fair_sharing` is off.

    A user whose login name the controller cannot resolve is stored under the uid.
    """
    if not cluster.settings.fair_sharing:
        return cluster
    name, user = ascii_lower(cluster.settings.cluster_name), find_submitter(cluster, uid, login)
    if name not in cluster.registry.sites or (user is not None and name in user.default_accounts):
        return cluster
    user = user or User(ascii_lower(login or str(uid)), uid)
    return _store(cluster, in_default_account(cluster.registry, name, user))


def in_default_account(registry: Registry, cluster_name: str, user: User) -> Registry:
    """Return the registry with a user in the account `default`, which also becomes the user's default."""
    if not registry.has(Account(DEFAULT_ACCOUNT)):
        registry = registry.with_rows([Account(DEFAULT_ACCOUNT, "users without another account", DEFAULT_ACCOUNT)])
    registry = _with_association(registry, Association(cluster_name, DEFAULT_ACCOUNT, parent=ROOT))
    registry = _with_association(registry, Association(cluster_name, DEFAULT_ACCOUNT, user.name))
    return registry.with_rows([user.with_(default_accounts=user.default_accounts | {cluster_name: DEFAULT_ACCOUNT})])


@versioned
def find_submitter(cluster: Cluster, uid: int, login: str | None) -> User | None:
    """Return the submitter's accounting user, but not an earlier one who had the same uid."""
    user = find_user(cluster.registry, uid, login)
    return user if user is None or user.name == str(uid) or is_same_user(user.name, login) else None


def _with_association(registry: Registry, row: Association) -> Registry:
    """Add an association unless it exists. One that was deleted gets its old ID back."""
    if registry.has(row):
        return registry
    if (deleted := registry.associations.get(row.key)) is not None:
        return registry.with_rows([row.with_(id=deleted.id)])
    site = registry.sites[row.cluster]
    return registry.with_rows([site.with_(last_id=site.last_id + 1), row.with_(id=site.last_id + 1)])


def _store(cluster: Cluster, registry: Registry) -> Cluster:
    """Store a registry under a new version, so that sacctmgr's open transactions are replayed on it."""
    return cluster.with_(own_registry=registry.with_(version=registry.version + 1))


def enable(cluster: Cluster) -> Cluster:
    """Prepare a cluster on which `fair_sharing` has just been turned on, so that none of its jobs is left behind."""
    cluster = _with_preemptible_qos(cluster)
    jobs = [cluster.jobs[job_id] for job_id in sorted((*cluster.pending, *cluster.active))]
    for uid, login in dict.fromkeys((job.spec.user_id, job.spec.user_name) for job in jobs):
        cluster = with_user(cluster, uid, login)
    relabel = cache(partial(_without_labels, cluster))
    changed = [
        intern_job(job.with_(spec=spec, revision=job.revision + 1))
        for job in jobs
        if (spec := relabel(job.spec)) != job.spec
    ]
    return put_changed_jobs(cluster, changed)


def _with_preemptible_qos(cluster: Cluster) -> Cluster:
    """Create the preemptible QOS, allow it to everyone, and let the QOS `normal` preempt it."""
    registry, normal = cluster.registry, quotas.normal_qos(cluster)
    root = registry.association(ascii_lower(cluster.settings.cluster_name), ROOT)
    if root is None or find_qos(cluster, PREEMPTIBLE_QOS):  # The site's own QOS of that name stays as it is.
        return cluster
    deleted = registry.qos.get(PREEMPTIBLE_QOS)
    qos_id = deleted.id if deleted else max(row.id for row in registry.qos.values()) + 1
    qos = Qos(
        PREEMPTIBLE_QOS, qos_id, "jobs beyond quotas", preempt_mode=QOS_MODE_BITS[REQUEUE],
        limits={"grace_time": GRACE_S},
    )  # fmt: skip
    allowed = tuple(map(str, sorted({*registry.allowed_qos_ids(root), qos_id})))
    normal = normal.with_(preempts=tuple(sorted({*normal.preempts, qos_id})))
    return _store(cluster, registry.with_rows([qos, normal, root.with_(qos=allowed)]))


def _without_labels(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Replace an account or QOS that was accepted as a mere label, while nothing was enforced, by the default."""
    if spec.account and not any(accounts.association_of(cluster, spec, name) for name in spec.partitions):
        spec = spec.with_(account=None)
    if spec.qos and not find_qos(cluster, spec.qos):
        spec = spec.with_(qos=None)
    return accounts.with_late_defaults(cluster, spec)


def set_quota(cluster: Cluster, command: SetQuota) -> Outcome:
    """Change the per-user quota, or the quota of a user or an account. Requires an administrator."""
    if not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if not cluster.settings.fair_sharing:
        return rejected(cluster, Refusal.NOT_SUPPORTED, DISABLED)
    if unknown := [name for name in command.amounts if name not in cluster.registry.tres]:
        return rejected(cluster, Refusal.INVALID_ARGUMENT, f"accounting does not track {unknown[0]}")
    after = cluster if command.uid is None else with_user(cluster, command.uid, command.name)
    if not (rows := [_with_amounts(after, row, command.amounts) for row in _rows_of(after, command)]):
        text = f"there is no {command.scope} {command.name}" if command.name else "the QOS normal has been deleted"
        return rejected(cluster, Refusal.INVALID_ARGUMENT, text)
    return accounts.change_registry(after, ChangeRegistry(after.registry.version, tuple(rows), now_s=command.now_s))


def _rows_of(cluster: Cluster, command: SetQuota) -> list[Qos | Association]:
    """Return the rows that store a quota."""
    registry, cluster_name = cluster.registry, ascii_lower(cluster.settings.cluster_name)
    rows: list[Qos | Association | None]
    if command.scope == "user":
        user = find_user(registry, command.uid, command.name)
        keys = sorted(key for key, row in registry.associations.items() if user and row.user == user.name)
        rows = [row for row in map(registry.associations.__getitem__, keys) if row.cluster == cluster_name]
    elif command.scope == "account":
        rows = [registry.association(cluster_name, ascii_lower(command.name))]
    else:
        rows = [quotas.normal_qos(cluster)]
    return [row for row in rows if row is not None and not row.deleted]


def _with_amounts(cluster: Cluster, row: Qos | Association, changes: dict[str, int | None]) -> Qos | Association:
    """Return a row with its quota changed. None removes the amount of a TRES."""
    name = PER_USER_LIMIT if isinstance(row, Qos) else GROUP_LIMIT
    by_id = {cluster.registry.tres[key].id: amount for key, amount in changes.items()}
    if isinstance(row, Association):
        if row.user:  # Removing a user's quota leaves the limits of coordinators, which are no part of it.
            by_id = {tres: n for tres, n in by_id.items() if n is not None or tres not in row.coordinator_tres}
        row = row.with_(coordinator_tres=tuple(tres for tres in row.coordinator_tres if tres not in by_id))
    merged = quotas.amounts_in(row.limits, name) | by_id
    amounts = {tres: amount for tres, amount in sorted(merged.items()) if amount is not None}
    others = {key: value for key, value in row.limits.items() if key != name}
    return row.with_(limits=others | {name: amounts} if amounts else others)
