"""The rules that change the user directory. Only controllers create these commands, and check the names in them.

A new name keeps the uid under which the cluster has already recorded it, so that the jobs and history from before the
directory stay its own. Otherwise it gets the uid that its host gives it, or a spare one if that is someone else's.
Where all hosts agree, cluster ids thus equal theirs and nothing needs translation.
"""

from collections.abc import Container, Iterable, Iterator
from itertools import count

from immutables import Map

from flurm.core import commands as c
from flurm.core.jobs import cancel, scrontab
from flurm.core.jobs.arrays import target_of
from flurm.core.outcome import Outcome, is_super_user, rejected
from flurm.core.records.cluster import Cluster, RevokedLogins
from flurm.core.records.enums import Refusal
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.users import ClusterUser, HostAccount, UserDirectory
from flurm.util.user_names import FIRST_UID, RESERVED_UIDS, is_ordinary_uid

MAX_USERS, MAX_GROUPS, MAX_HOSTS, MAX_SSH_KEYS = 20_000, 50_000, 20_000, 20
FIRST_SPARE_ID = 900_000_000
NOT_READY = "the cluster does not know its users yet; try again in a few seconds, or once all controllers are upgraded"


def record_accounts(cluster: Cluster, command: c.RecordAccounts) -> Outcome:
    """Store a host's accounts in place of its earlier ones, and enrol the new names among them."""
    before, host, report = cluster.directory or UserDirectory(), command.host, command.report
    if host not in before.hosts and len(before.hosts) >= MAX_HOSTS:
        return rejected(cluster, Refusal.UNSPECIFIED, f"{MAX_HOSTS} hosts have reported their accounts")
    hosts = before.hosts.set(host, report)
    tables = before.tables.set(report.table, command.accounts)
    directory = _enrol(cluster, before, command.accounts).with_(
        hosts=hosts, tables=Map({entry.table: tables[entry.table] for entry in hosts.values()})
    )
    return Outcome(_store(cluster, _follow_deletions(directory, host, before.accounts_on(host))))


def _follow_deletions(directory: UserDirectory, host: str, earlier: Iterable[HostAccount]) -> UserDirectory:
    """Suspend the logins of users whom a controller, or their last host, has deleted, until the account is back."""
    users, present = directory.users, {account.name for account in directory.accounts_on(host)}
    deleted = {account.name for account in earlier} - present
    if deleted and directory.hosts[host].role != "controller":
        deleted -= {account.name for table in directory.tables.values() for account in table}
    for name, user in directory.users.items():
        if name in deleted:
            users = users.set(name, user.with_(deleted_on=tuple(sorted({*user.deleted_on, host}))))
        elif name in present and host in user.deleted_on:
            users = users.set(name, user.with_(deleted_on=tuple(item for item in user.deleted_on if item != host)))
    return directory.with_(users=users)


def enrol_user(cluster: Cluster, command: c.EnrolUser) -> Outcome:
    """Enrol a user who has made a request before the user's host has reported the account."""
    if cluster.directory is None:
        return rejected(cluster, Refusal.UNSPECIFIED, NOT_READY)
    return Outcome(_store(cluster, _enrol(cluster, cluster.directory, [_unseen_account(command.name, command.uid)])))


def add_user(cluster: Cluster, command: c.AddUser) -> Outcome:
    """Have every host create a user's account unless it has one, and admit a user who was removed."""
    if not is_super_user(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if (directory := cluster.directory) is None:
        return rejected(cluster, Refusal.UNSPECIFIED, NOT_READY)
    directory = _enrol(cluster, directory, [_unseen_account(command.name, _next_common_id(cluster, directory))])
    if (user := directory.users.get(command.name)) is None:
        return rejected(cluster, Refusal.INVALID_ARGUMENT, f"a cluster can have at most {MAX_USERS} users")
    if len(keys := tuple(dict.fromkeys((*user.ssh_keys, *command.ssh_keys)))) > MAX_SSH_KEYS:
        return rejected(cluster, Refusal.INVALID_ARGUMENT, f"a user can have at most {MAX_SSH_KEYS} SSH keys")
    user = user.with_(is_removed=False, ssh_keys=keys, deleted_on=())
    return Outcome(_store(cluster, _with_order(directory, command.name, user)))


def remove_user(cluster: Cluster, command: c.RemoveUser) -> Outcome:
    """Shut a user out: cancel the jobs, and delete the crontab, triggers, logins and notification destinations."""
    if not is_super_user(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if (directory := cluster.directory) is None or (user := directory.users.get(command.name)) is None:
        return rejected(cluster, Refusal.INVALID_ARGUMENT, f"there is no user {command.name}; see `flurm users list`")
    uid, now_s = user.uid, command.now_s
    cluster = _store(cluster, _with_order(directory, command.name, user.with_(is_removed=True, ssh_keys=())))
    cluster = cluster.with_(
        personal_credentials=Map({key: row for key, row in cluster.personal_credentials.items() if row.user_id != uid}),
        revoked_logins=cluster.revoked_logins.set(uid, RevokedLogins(issued_until_s=now_s)),
        destinations=cluster.destinations.delete(uid) if uid in cluster.destinations else cluster.destinations,
        triggers=Map({key: row for key, row in cluster.triggers.items() if row.user_id != uid}),
    )
    cluster, _, cron_effects = scrontab.set_crontab(cluster, c.SetCrontab(command.user_id, uid, now_s=now_s))
    jobs = (cluster.jobs[job_id] for job_id in sorted((*cluster.pending, *cluster.active)))
    targets = tuple(dict.fromkeys(target_of(job) for job in jobs if job.spec.user_id == uid))
    cluster, _, effects = cancel.kill_many(cluster, c.KillJobs(command.user_id, targets, now_s=now_s))
    return Outcome(cluster, effects=(*cron_effects, *effects))


def _with_order(directory: UserDirectory, name: str, user: ClusterUser) -> UserDirectory:
    """Store a user under a new revision, on which each host acts once."""
    revision = directory.revision + 1
    return directory.with_(users=directory.users.set(name, user.with_(revision=revision)), revision=revision)


def _store(cluster: Cluster, directory: UserDirectory) -> Cluster:
    """Store a directory, which changes the nodes that jobs can use."""
    return cluster.with_(directory=directory, daemons_version=cluster.daemons_version + 1)


def _unseen_account(name: str, uid: int) -> HostAccount:
    """Return what `useradd` would make of a name and uid. Each node uses the real home directory and group instead."""
    return HostAccount(name, uid, f"/home/{name}", "", ((name, uid),))


def _enrol(cluster: Cluster, directory: UserDirectory, accounts: Iterable[HostAccount]) -> UserDirectory:
    """Give cluster ids to the users and groups of these accounts that have none."""
    accounts = [account for account in accounts if _may_be_cluster_uid(cluster, account.uid) and account.groups]
    groups, gids = directory.groups, set(directory.groups.values())
    for name, gid in (group for account in accounts for group in account.groups):
        if name not in groups and len(groups) < MAX_GROUPS:
            groups = groups.set(name, _spare_id(gids) if gid in gids else gid)
            gids.add(groups[name])
    users, new = directory.users, [account for account in accounts if account.name not in directory.users]
    recorded = dict(_recorded_owners(cluster)) if new else {}
    uids = {user.uid for user in users.values()}
    for account in new[: MAX_USERS - len(users)]:
        name = ascii_lower(account.name)
        earlier = sorted(uid for uid, owner in recorded.items() if owner == name and _may_be_cluster_uid(cluster, uid))
        wanted = [account.uid] if account.uid in earlier or (account.uid not in recorded and not earlier) else earlier
        uid = next((uid for uid in wanted if uid not in uids), None) or _spare_id(uids | recorded.keys())
        uids.add(uid)
        users = users.set(account.name, ClusterUser(uid, groups.get(account.groups[0][0], uid), account.home))
    return directory.with_(users=users, groups=groups)


def _may_be_cluster_uid(cluster: Cluster, uid: int) -> bool:
    return is_ordinary_uid(uid) and not is_super_user(cluster, uid)


def _recorded_owners(cluster: Cluster) -> Iterator[tuple[int, str]]:
    """Yield (uid, lower-case name) from the records that have both, the most reliable last and in a fixed order."""
    named = [(item.user_id, item.user_name) for item in cluster.personal_credentials.values()]
    yield from sorted((uid, ascii_lower(name)) for uid, name in named)
    for _, job in sorted(cluster.jobs.items()):
        if job.spec.user_name:
            yield job.spec.user_id, ascii_lower(job.spec.user_name)
    for uid in sorted(cluster.registry.names):
        if (user := cluster.registry.user_by_uid(uid)) is not None and user.name != str(uid):
            yield uid, ascii_lower(user.name)


def _spare_id(taken: Container[int]) -> int:
    return next(number for number in count(FIRST_SPARE_ID) if number not in taken)


def _next_common_id(cluster: Cluster, directory: UserDirectory) -> int:
    """Return a number above the ordinary uids and gids of all hosts, so that a new account can have it everywhere."""
    accounts = [account for table in directory.tables.values() for account in table]
    used = {
        *(user.uid for user in directory.users.values()), *directory.groups.values(), *cluster.registry.names,
        *(account.uid for account in accounts), *(gid for account in accounts for _, gid in account.groups),
    }  # fmt: skip
    number = max({FIRST_UID - 1} | {item for item in used if item < RESERVED_UIDS.start}) + 1
    return number if is_ordinary_uid(number) else _spare_id(used)
