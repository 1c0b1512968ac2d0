"""Handlers for the requests of `flurm quota` (`protocol.quotas`)."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator

import msgspec

from flurm.bridge.authorization import is_hidden_from_caller
from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.core.commands import SetQuota
from flurm.core.effects import Rejected
from flurm.core.jobs import fair_sharing
from flurm.core.outcome import is_operator
from flurm.core.policy import quotas, tres
from flurm.core.policy.effective_limits import effective_limits_of, find_user
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import round_gpus
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import ROOT, Account, Association
from flurm.sched.diagnostics.stranded import MAX_USERS_NAMED, describe_stranded_jobs
from flurm.slurm import name_service
from protocol.constants import PrivateData
from protocol.extensions import ListQuotas, encode_reply
from protocol.quotas import QuotaRequest, QuotaStatus

_NOT_ENFORCED = "quotas have no effect, because AccountingStorageEnforce lacks `limits`; add it, or unset that key"


def build_command(
    cluster: Cluster, request: QuotaRequest, user_id: int, now_s: int, uid_of: Callable[[str], int | None]
) -> SetQuota | Rejected:
    """Translate a request of the administrator `user_id` into a command. `uid_of` resolves a login name."""
    if refusal := _check_enabled(cluster):
        return refusal
    uid = None
    if request.scope == "user" and not find_user(cluster.registry, None, request.name):
        if not request.name.isprintable() or (uid := uid_of(request.name)) is None:
            return Rejected(Refusal.INVALID_ARGUMENT, f"there is no user {request.name!r}")
    elif request.scope == "user":
        uid = cluster.registry.users[ascii_lower(request.name)].uid
    elif request.scope == "account" and not cluster.registry.has(Account(ascii_lower(request.name))):
        text = f"there is no account {request.name!r}; create it with `flurm sacctmgr add account NAME`"
        return Rejected(Refusal.INVALID_ARGUMENT, text)
    amounts = {quotas.RESOURCES[name]: amount for name, amount in request.amounts.items()}
    return SetQuota(user_id, request.scope, request.name, amounts, uid, now_s=now_s)


def _check_enabled(cluster: Cluster) -> Rejected | None:
    if not cluster.settings.fair_sharing:
        return Rejected(Refusal.NOT_SUPPORTED, fair_sharing.DISABLED)
    return None if cluster.accounting.enforces_limits else Rejected(Refusal.NOT_SUPPORTED, _NOT_ENFORCED)


def set_quota(request: QuotaRequest, context: Context) -> RpcResponse | Action:
    """Change a quota, or return the warnings of a dry run. Stranding queued jobs needs `force`."""
    if request.scope == "user" and request.name.isdecimal() and len(request.name) < 10:
        request = msgspec.structs.replace(request, name=context.user_name(int(request.name)) or request.name)
    command = build_command(context.cluster, request, context.uid, context.now_s, name_service.uid_of)
    if isinstance(command, Rejected):
        return command
    after, reply, _ = fair_sharing.set_quota(context.cluster, command)
    if isinstance(reply, Rejected):
        return reply
    stranded = describe_stranded_jobs(context.cluster, after, name_service.groups_of)
    if stranded and not request.force:
        return Rejected(Refusal.INVALID_ARGUMENT, f"with this quota, {stranded}; --force allows that")
    if request.dry_run:
        return encode_reply([*filter(None, [stranded]), *_warnings(after, request)])
    return to_job_manager(command)


def _warnings(cluster: Cluster, request: QuotaRequest) -> Iterator[str]:
    """Yield warnings about a quota that locks users out, or that misses the jobs of an account's members."""
    if request.amounts.get("cpus") == 0 or request.amounts.get("mem") == 0:
        yield "this quota locks users out: only their --preemptible jobs can start"
    if request.scope != "account" or all(amount is None for amount in request.amounts.values()):
        return
    registry, account = cluster.registry, ascii_lower(request.name)

    def is_inside(row: Association | None) -> bool:
        return any(ancestor.account == account for ancestor in registry.lineage(row))

    members = [row for row in _associations(cluster) if row.user and is_inside(row)]
    defaults = {row.user: registry.users[row.user].default_accounts.get(row.cluster, "") for row in members}
    cluster_name = ascii_lower(cluster.settings.cluster_name)
    outside = [user for user, name in defaults.items() if not is_inside(registry.association(cluster_name, name))]
    if not members:
        yield f"account {account} has no users; add them with `flurm sacctmgr add user NAME account={account}`"
    elif outside:
        names = ", ".join(sorted(outside)[:MAX_USERS_NAMED])
        yield f"these members have another default account, so only their jobs with --account={account} count: {names}"


def show_quotas(request: ListQuotas, context: Context) -> RpcResponse | Action:
    """Return the quotas and their use. PrivateData hides those that do not apply to the caller."""
    if refusal := _check_enabled(context.cluster):
        return refusal
    cluster = fair_sharing.with_user(context.cluster, context.uid, login := context.user_name(context.uid))
    caller = find_user(cluster.registry, context.uid, login)
    rows = _statuses(cluster, caller.name if caller else "")
    flags = PrivateData.USERS, PrivateData.USAGE, PrivateData.ACCOUNTS, PrivateData.JOBS
    if any(is_hidden_from_caller(context, flag) for flag in flags):
        rows = [row for row in rows if row.applies_to_caller]
    if is_operator(cluster, context.uid):
        rows = [msgspec.structs.replace(row, applies_to_caller=True) for row in rows]
    return encode_reply(rows)


def _statuses(cluster: Cluster, caller: str) -> list[QuotaStatus]:
    """Return the per-user quota, the accounts that have a quota, and all users."""
    registry, rows = cluster.registry, _associations(cluster)
    ids = {name: registry.tres[key].id for name, key in quotas.RESOURCES.items() if key in registry.tres}
    held = _held_amounts(cluster)

    def by_name(amounts: dict[int, int]) -> dict[str, int]:
        return {name: amounts[tres_id] for name, tres_id in ids.items() if tres_id in amounts}

    def with_use(status: QuotaStatus) -> QuotaStatus:
        status.used, status.preemptible = (
            {name: round_gpus(held[status.scope, status.name, is_extra][tres_id]) for name, tres_id in ids.items()}
            for is_extra in (False, True)
        )
        return status

    per_user = by_name(quotas.amounts_in(quotas.normal_qos(cluster).limits, quotas.PER_USER_LIMIT))
    own_accounts = {ancestor.account for row in rows if row.user == caller for ancestor in registry.lineage(row)}
    statuses = [QuotaStatus("per-user", "", per_user)]
    for row in rows:
        if not row.user and (limits := by_name(quotas.amounts_in(row.limits, quotas.GROUP_LIMIT))):
            applies = row.account in own_accounts
            statuses.append(with_use(QuotaStatus("account", row.account, limits, applies_to_caller=applies)))
    for user in sorted({row.user for row in rows if row.user}):
        own = by_name(quotas.user_quotas(cluster).get(user, {}))
        inherited = [name for name in per_user if name not in own]
        status = with_use(QuotaStatus("user", user, per_user | own, inherited, applies_to_caller=user == caller))
        if user != ROOT or own or any(status.used.values()) or any(status.preemptible.values()):
            statuses.append(status)
    return statuses


def _associations(cluster: Cluster) -> list[Association]:
    name = ascii_lower(cluster.settings.cluster_name)
    return [row for _, row in sorted(cluster.registry.associations.items()) if row.cluster == name and not row.deleted]


def _held_amounts(cluster: Cluster) -> dict[tuple[str, str, bool], Counter[int]]:
    """Sum the TRES of running jobs by scope, name and whether they are preemptible."""
    held: dict[tuple[str, str, bool], Counter[int]] = defaultdict(Counter)
    for job in map(cluster.jobs.__getitem__, cluster.active):
        if job.allocation is not None and not job.is_completing:
            amounts = tres.with_gpu_parts(
                cluster, tres.allocated_tres(cluster, job.spec, job.partition, job.allocation)
            )
            for row in effective_limits_of(cluster, job.spec, job.partition).lineage:
                scope = ("user", row.user) if row.user else ("account", row.account)
                held[*scope, quotas.is_preemptible(cluster, job.spec)].update(amounts)
    return held
