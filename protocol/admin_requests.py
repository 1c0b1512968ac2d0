"""The administrative requests, which commands send to the control socket of the local controller.

Only root and the controller's user can use that socket. A request is a POST to `PATH` and its name, with its fields as
a JSON object. The name is that of the console call that serves it (`flurm.console.calls`), and the fields are that
call's parameters. The response has the reply as "value", or an "error".
"""

from typing import Any, ClassVar, TypedDict

import msgspec

from protocol.request import Request

PATH = "/control/request/"
MAX_REQUEST_BYTES = 4 << 20

PACKAGE_NAME = r"flurm-[0-9][A-Za-z0-9.!+]{0,60}((-[A-Za-z0-9_.]{1,100}){3,4}\.whl|\.tar\.gz)"
"""The file names of FLURM's wheels and source distributions."""

Report = dict[str, Any]
"""A JSON object that a command prints, as text or unchanged with --json."""


class AdminRequest[Reply](msgspec.Struct, Request[Reply], forbid_unknown_fields=True):
    """A request on the control socket. Its tag is its name, and the controller interrupts it after `time_limit_s`."""

    time_limit_s: ClassVar[float] = 10

    @classmethod
    def call_name(cls) -> str:
        """Return the name of the request, and of the console call that serves it."""
        return str(cls.__struct_config__.tag)


class ConfigText(TypedDict):
    """One revision of the managed configuration."""

    revision: int
    text: str


class ConfigChange(TypedDict):
    """The warnings about a change of the configuration, and the keys that take effect only after a restart."""

    warnings: list[str]
    restart: list[str]


class KeyPlan(TypedDict):
    """The hosts that would get new keys, the nodes that would not, and the jobs of root that could read them."""

    hosts: list[Report]
    not_enrolled: list[str]
    root_jobs: list[Report]


class KeyStatus(TypedDict):
    """The progress of a key rotation. `missed` lists hosts, and `other_key` controllers, that lack the new keys."""

    is_running: bool
    is_installed: bool
    missed: list[Report]
    other_key: list[str]


class AccountingStatus(TypedDict):
    """The current error of the accounting database, and whether it is being rebuilt."""

    fault: str | None
    rebuilding: bool


class RolloutStatus(TypedDict):
    """The progress of an upgrade of all hosts to `release`, or of the rollback that `undoes` one."""

    id: str
    release: str
    undoes: str
    failure: str
    is_done: bool
    hosts: list[dict[str, str]]
    unmanaged: list[str]
    """The nodes that take no part, because they were not added with `flurm join`."""


class UserRow(TypedDict):
    """A user's state, unfinished jobs, uid and problem by host, and the hosts that have yet to act on a change."""

    name: str
    state: str
    jobs: int
    uids: dict[str, int]
    problems: dict[str, str]
    waiting: list[str]


class UserListing(TypedDict):
    """The users and hosts of a joined cluster. `revision` increases when a user is added or removed."""

    revision: int
    hosts: list[str]
    unreachable: list[str]
    users: list[UserRow]


class GetStatus(AdminRequest[Report], tag="status"):
    """Get the controller's health and the number of nodes and jobs."""


class CheckHealth(AdminRequest[Report], tag="health.check"):
    """Run the health check."""


class Drain(AdminRequest[str], tag="drain"):
    """Reject new jobs."""

    reason: str


class Resume(AdminRequest[str], tag="resume"):
    """Accept new jobs again."""


class ListJobs(AdminRequest[list[Report]], tag="job_manager.queue"):
    """List the running, pending and finished jobs."""

    limit: int


class ListNodes(AdminRequest[list[Report]], tag="node_manager.list_nodes"):
    """List the nodes."""


class GetFreeResources(AdminRequest[Report], tag="node_manager.available_resources"):
    """Get the free CPUs, memory and GPUs."""


class CheckRegistration(AdminRequest[str], tag="node_manager.register_test"):
    """Make a node register, and report which step fails."""

    name: str
    time_limit_s = 30


class GetSchedulerStatus(AdminRequest[Report], tag="scheduler.status"):
    """Get the scheduler's statistics."""


class RunCycle(AdminRequest[Report], tag="scheduler.run_cycle"):
    """Run a scheduling cycle."""

    time_limit_s = 40


class ExplainJob(AdminRequest[str], tag="scheduler.debug_job"):
    """Explain why a job is pending."""

    job_id: str


class GetForecast(AdminRequest[Report], tag="scheduler.timetable"):
    """Forecast the schedule."""

    days: int
    time_limit_s = 60


class GetRaftStatus(AdminRequest[Report], tag="consensus.status"):
    """Get this controller's Raft role and configuration."""

    time_limit_s = 60


class GetClusterStatus(AdminRequest[Report], tag="consensus.cluster_status"):
    """Get the role, progress and release of every controller."""


class AddMember(AdminRequest[str], tag="consensus.add_member"):
    """Add a controller."""

    name: str
    address: str
    time_limit_s = 370


class RemoveMember(AdminRequest[str], tag="consensus.remove_member"):
    """Remove a controller."""

    name: str
    time_limit_s = 60


class RetireHost(AdminRequest[None], tag="consensus.retire_host"):
    """Start to move the vote of an automatic host elsewhere for good. A dry run only checks."""

    name: str
    dry_run: bool = False
    time_limit_s = 60


class TransferLeadership(AdminRequest[str], tag="consensus.transfer_leadership"):
    """Transfer leadership."""

    to: str | None = None
    time_limit_s = 40


class ForceElection(AdminRequest[str], tag="consensus.force_election"):
    """Start an election."""

    time_limit_s = 40


class CreateJoinToken(AdminRequest[str], tag="join_tokens.create"):
    """Create a join token."""

    ttl_s: int
    uses: int
    role: str
    time_limit_s = 60


class ListJoinTokens(AdminRequest[list[Report]], tag="join_tokens.list"):
    """List the valid join tokens."""


class RevokeJoinToken(AdminRequest[str], tag="join_tokens.revoke"):
    """Revoke a join token."""

    token: str


class AddUser(AdminRequest[None], tag="users.add"):
    """Give a user an account on every host."""

    name: str
    ssh_keys: list[str]
    time_limit_s = 60


class RemoveUser(AdminRequest[None], tag="users.remove"):
    """End a user's jobs and access."""

    name: str
    time_limit_s = 60


class ListUsers(AdminRequest[UserListing], tag="users.list"):
    """List the users and their accounts."""


class PlanKeyRotation(AdminRequest[KeyPlan], tag="keys.plan"):
    """List the hosts that would get new keys."""

    exclude: tuple[str, ...]
    time_limit_s = 600


class RotateKeys(AdminRequest[None], tag="keys.rotate"):
    """Replace the keys of the hosts with these fingerprints."""

    hosts: list[str]
    ca: bool
    time_limit_s = 600


class GetKeyStatus(AdminRequest[KeyStatus], tag="keys.status"):
    """Get the progress of a key rotation."""

    time_limit_s = 600


class HoldRootJobs(AdminRequest[None], tag="keys.hold_root_jobs"):
    """Hold root's pending jobs and crontab entries."""

    time_limit_s = 600


class ListRootJobs(AdminRequest[list[Report]], tag="keys.root_jobs"):
    """List root's jobs and crontab entries."""

    time_limit_s = 600


class GetConfig(AdminRequest[ConfigText], tag="cluster_config.show"):
    """Get a revision of the configuration, by default the latest."""

    revision: int | None = None
    time_limit_s = 120


class ListConfigRevisions(AdminRequest[list[Report]], tag="cluster_config.history"):
    """List the revisions of the configuration."""

    time_limit_s = 120


class ChangeConfig(AdminRequest[ConfigChange], tag="cluster_config.change"):
    """Replace the configuration, if `base` is still its latest revision."""

    text: str
    base: int
    summary: str
    user_id: int = 0
    author: str = "root"
    dry_run: bool = False
    force: bool = False
    time_limit_s = 120


class GetAuditLog(AdminRequest[list[Report]], tag="accounting.audit"):
    """Get the newest entries of the audit log."""

    since_s: int
    uid: int | str | None
    """A uid or a name, which only the controller can resolve on a joined cluster."""
    target: str | None
    last: int
    time_limit_s = 60


class GetAccountingStatus(AdminRequest[AccountingStatus], tag="accounting.status"):
    """Get the state of the accounting database."""


class FlushAccounting(AdminRequest[str | None], tag="accounting.flush"):
    """Write and copy the accounting history, and say why that is unfinished."""

    time_limit_s = 60


class RepairHistory(AdminRequest[None], tag="accounting.repair_history"):
    """Replace the accounting history with another controller's."""

    time_limit_s = 60


class CheckBackupDirectory(AdminRequest[bool], tag="backup.writes_to"):
    """Check that the controller can write to a directory."""

    directory: str
    device: int
    inode: int


class CreateBackup(AdminRequest[Report], tag="backup.create"):
    """Write a backup."""

    file: str
    time_limit_s = 6 * 3600  # Each million jobs in the accounting history takes minutes.


class GetLogLevels(AdminRequest[str], tag="log.levels"):
    """Get the log levels."""


class SetLogLevel(AdminRequest[str], tag="log.set_level"):
    """Set the global log level."""

    level: str


class SetModuleLogLevel(AdminRequest[str], tag="log.set_module_level"):
    """Set or reset the log level of one module."""

    module: str
    level: str | None


class ListProcesses(AdminRequest[list[Report]], tag="recon.processes"):
    """List the actors and their use of resources."""


class GetProcess(AdminRequest[Report], tag="recon.info"):
    """Get the details of an actor."""

    name: str


class RecordMessages(AdminRequest[list[str]], tag="sys.log"):
    """Record an actor's last `size` messages from now on."""

    name: str
    size: int


class ListReleases(AdminRequest[list[Report]], tag="releases.versions"):
    """List the running, previous and available releases."""


class ReloadModule(AdminRequest[str], tag="releases.reload"):
    """Reload one module."""

    module: str
    time_limit_s = 60


class PlanUpgrade(AdminRequest[Report], tag="releases.dry_run"):
    """Check an upgrade of this controller."""

    where: str
    restart: bool
    time_limit_s = 600


class Upgrade(AdminRequest[str], tag="releases.upgrade"):
    """Start to upgrade this controller."""

    where: str
    restart: bool
    timeout_s: float
    wait: bool = False
    time_limit_s = 60


class Rollback(AdminRequest[str], tag="releases.rollback"):
    """Start to roll this controller back."""

    restart: bool
    timeout_s: float
    wait: bool = False
    time_limit_s = 60


class GetUpgradeOutcome(AdminRequest[str], tag="releases.outcome"):
    """Get the result of the latest upgrade or rollback."""

    time_limit_s = 60


class RunUpgradeStep(AdminRequest[str], tag="fleet.start"):
    """Run one step of a rolling upgrade on any controller."""

    member: str
    what: str
    where: str
    restart: bool
    timeout_s: float
    time_limit_s = 60


class StorePackageChunk(AdminRequest[str], tag="rollouts.store"):
    """Store a part of a package, given in Base64, and get its digest."""

    chunk: str
    time_limit_s = 60


class StartRollout(AdminRequest[str], tag="rollouts.start"):
    """Start to upgrade all hosts to a stored package."""

    filename: str
    digest: str
    chunks: list[str]
    timeout_s: float
    time_limit_s = 60


class UndoRollout(AdminRequest[str], tag="rollouts.rollback"):
    """Start to roll all hosts back."""

    time_limit_s = 60


class GetRolloutStatus(AdminRequest[RolloutStatus], tag="rollouts.status"):
    """Get the progress of each host."""


TABLE: dict[str, type[AdminRequest[Any]]] = {kind.call_name(): kind for kind in AdminRequest.__subclasses__()}
