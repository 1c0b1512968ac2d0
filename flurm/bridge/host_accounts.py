"""The controller's side of the hosts' reports on their accounts, and of the orders that they fetch."""

import hashlib

import msgspec

from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, to_job_manager
from flurm.config.records import Config
from flurm.core.commands import RecordAccounts
from flurm.core.effects import Rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.users import HostAccount, HostReport
from flurm.core.users.rules import NOT_READY
from flurm.util.user_names import is_ordinary_uid
from protocol.host_accounts import AccountOrder, AccountReport, UserList, UserStatus


def is_reserved_name(name: str, config: Config) -> bool:
    """Return whether no ordinary account may have this name in the cluster, because it is that of a privileged one."""
    return name.lower() in ("root", config.slurm_user.lower(), config.slurmd_user.lower()) or name.isdecimal()


def status_for(cluster: Cluster, host: str, *, is_controller: bool = False) -> UserStatus | None:
    """Return what a host learns from each poll, or None if it is not to report yet.

    A controller reports first, because the uids in an upgraded cluster's records are those of its controllers.
    """
    if (directory := cluster.directory) is None:
        return UserStatus() if is_controller else None
    report = directory.hosts.get(host)
    return UserStatus(directory.revision, len(directory.users), report.digest if report else "")


def list_users(cluster: Cluster) -> UserList:
    """Return the users whom hosts look up, and the orders for their accounts."""
    if (directory := cluster.directory) is None:
        return UserList()
    orders = (
        AccountOrder(name, user.uid, user.revision, user.is_removed, user.ssh_keys)
        for name, user in directory.users.items()
        if user.revision
    )
    return UserList(directory.revision, tuple(directory.users), tuple(sorted(orders, key=lambda order: order.revision)))


def build_command(report: AccountReport, config: Config, now_s: int) -> RecordAccounts:
    """Return the command that stores the ordinary accounts of a report, with one for each name and uid."""
    by_name = {item.name: item for item in report.accounts if not is_reserved_name(item.name, config)}
    by_uid = {item.uid: item for item in by_name.values() if is_ordinary_uid(item.uid) and item.groups}
    accounts = tuple(HostAccount(*msgspec.structs.astuple(item)) for item in by_uid.values())
    table = hashlib.sha256(msgspec.json.encode(accounts)).hexdigest()[:32]
    entry = HostReport(report.role, report.digest, table, report.revision, report.problems)
    return RecordAccounts(report.host, entry, accounts, now_s=now_s)


def handle_report(report: AccountReport, context: Context) -> Action:
    """Store the accounts of a node or login host."""
    if context.cluster.directory is None:
        return Rejected(Refusal.NOT_SUPPORTED, NOT_READY)
    return to_job_manager(build_command(report, context.config, context.now_s))
