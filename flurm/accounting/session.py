"""Accounting client sessions with optimistic transactions.

A client's changes stay in its own transaction and block no other client. If the registry has changed by the time of the
commit, the client's requests are replayed on the new version.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from flurm.accounting.backend import AccountingBackend
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.bridge.configure import slurm_user_id
from flurm.core.policy.quotas import DEFAULT_ACCOUNT
from flurm.core.records.registry import Association, Registry, Tres
from flurm.core.users.index import SAME_IDS, HostView
from flurm.net.persistent import PersistentRpcError
from flurm.slurm import name_service
from protocol.errno import Errno
from protocol.messages import DbdLines

MAX_COMMIT_ATTEMPTS = 50
MAX_CHANGES = 200_000
MAX_SESSIONS, MAX_SESSIONS_PER_USER = 512, 128
"""These limits apply to all users except root and SlurmUser."""


def is_session_limit_reached(uids: Sequence[int], uid: int) -> bool:
    """Return whether `uid` may not open another accounting connection, given each open one's user."""
    return len(uids) >= MAX_SESSIONS or uids.count(uid) >= MAX_SESSIONS_PER_USER


@dataclass(eq=False)
class ClientSession:
    """One accounting client's identity and open transaction.

    `uid` comes from the client's credential, `cluster` is the cluster that it claims to belong to, and `local_address`
    is the address that it connected to.
    """

    backend: AccountingBackend
    uid: int
    version: int
    cluster: str = ""
    peer: str = ""
    local_address: tuple[str, int] = ("", 0)
    user_name: str | None = None
    """The client's login name according to its credential."""
    host_view: HostView = SAME_IDS
    """The ids of the client's host when it connected."""
    is_closed: bool = False
    """Whether the client has disconnected or should be disconnected."""
    is_controller: bool = False
    """Whether the client is the registered controller of its cluster."""
    has_disconnected: Callable[[], bool] = lambda: False
    """Tells whether the client has closed its connection while a request is being served."""
    _base: Registry = field(default_factory=Registry)
    _changes: list[tuple[Callable[[], Any], Any]] = field(default_factory=list)
    txn: RegistryTransaction = field(init=False)

    def execute(self, operation: Callable[[], Any]) -> Any:
        """Run `operation` in the session's transaction and return its result.

        Its changes are undone if it raises or returns an error code.
        """
        if not self._changes:
            self._begin()
        txn, registry, event_count = self.txn, self.txn.registry, len(self.txn.events)
        txn.now_s, succeeded = int(time.time()), False
        try:
            result = operation()
            if len(txn.events) > MAX_CHANGES:
                raise PersistentRpcError(
                    Errno.ESLURM_RESULT_TOO_LARGE,
                    f"At most {MAX_CHANGES} accounting changes are allowed in one commit",
                )
            succeeded = not (isinstance(result, DbdLines) and result.return_code)
        finally:
            if not succeeded:
                txn.registry, txn.events = registry, txn.events[:event_count]
        if txn.registry is not registry or len(txn.events) > event_count:
            if not self._changes:  # Slurm's sacctmgr ignores errors in the commit reply, so fail early
                self.backend.check_can_commit()
            self._changes.append((operation, result))
        return result

    def commit(self) -> None:
        """Commit the client's accounting changes, replaying its requests after a concurrent change.

        Raises `PersistentRpcError` or `AccountingUnavailableError` on failure. Either way, the next request starts a
        new transaction.
        """
        try:
            for _ in range(MAX_COMMIT_ATTEMPTS):
                if not self._changes or self._try_commit():
                    return
                self._replay_changes()
            raise PersistentRpcError(
                Errno.SLURM_ERROR,
                "Nothing was changed: the commit repeatedly conflicted with other accounting changes; try again",
            )
        finally:
            self.roll_back()

    def roll_back(self) -> None:
        """Discard the client's uncommitted accounting changes."""
        self._changes = []

    def _try_commit(self) -> bool:
        """Try once to commit the client's sacctmgr changes. Return False if another change came first."""
        rows = tuple(self.txn.registry.rows_since(self._base))
        committed = self.backend.commit(self._base.version, rows, self.txn.events)
        if not self.is_controller and not any(isinstance(row, Tres) for row in rows):  # a starting controller adds TRES
            self.backend.await_controllers()
        return committed

    def _replay_changes(self) -> None:
        """Rerun the client's uncommitted sacctmgr requests on the latest accounts, users and QOS.

        Raises `PersistentRpcError` if they now affect additional records.
        """
        changes, self._changes = self._changes, []
        for operation, old_result in changes:
            result = self.execute(operation)
            if isinstance(result, DbdLines) and not {*(result.items or ())} <= {*old_result.items}:
                raise PersistentRpcError(
                    Errno.SLURM_ERROR,
                    "Nothing was changed: after a concurrent change, the command would affect more records than "
                    "were shown",
                )

    def _begin(self) -> None:
        """Start the client's transaction on the latest snapshot of accounts, users, associations and QOS."""
        config, self._base = self.backend.config, self.backend.registry()
        self.txn = RegistryTransaction(
            self._base,
            self.uid,
            is_super_user=self.uid in (0, slurm_user_id(config)),
            name=self.user_name or name_service.user_name(self.uid) or str(self.uid),
            is_lab=config.slurm_conf is None,
            version=self.version,
            private_data=config.private_data,
            preserves_user_case=config.preserve_case_user,
            provisional_account=DEFAULT_ACCOUNT if config.fair_sharing else None,
            marks_coordinator_limits=self.backend.marks_coordinator_limits,
            uid_of=name_service.uid_ignoring_case,
            jobs_of=self._active_jobs_of,
            jobs_in=self._active_jobs_in_qos,
            has_disconnected=self.has_disconnected,
        )

    def query(self, name: str, argument: Any = None) -> Any:
        """Run a named query of `flurm.accounting.queries` on the job and usage database for this client."""
        return self.backend.query(name, argument, self.txn)

    def _active_jobs_in_qos(self, qos_ids: Sequence[int]) -> list[int]:
        """Return the IDs of the unfinished jobs that accounting has recorded in any of these QOS."""
        return [job.id for job in self.query("active jobs") if job.qos_id in qos_ids]

    def _active_jobs_of(self, associations: Sequence[Association]) -> list[tuple[int, Association]]:
        """Return `(job id, association)` for each unfinished job of the given associations."""
        by_id = {(association.cluster, association.id): association for association in associations}
        keys = ((job.id, (job.cluster, job.association_id)) for job in self.query("active jobs"))
        return [(job_id, by_id[key]) for job_id, key in keys if key in by_id]
