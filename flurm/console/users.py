"""Console calls that add, remove and list the users of a joined cluster, on any controller."""

import re
from collections import Counter
from collections.abc import Sequence

from flurm.bridge.host_accounts import is_reserved_name
from flurm.config.named_users import directory_host_name
from flurm.console.base import ConsoleObject
from flurm.console.refused import CallRefusedError
from flurm.core import commands as c
from flurm.core.records.enums import NodeFlag
from flurm.core.users.index import UserIndex, index_of
from flurm.core.users.rules import NOT_READY
from flurm.slurm import name_service
from flurm.util.user_names import is_ordinary_uid
from protocol.admin_requests import UserListing, UserRow

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,31}")
_SSH_KEY = re.compile(r"(ssh|ecdsa|sk)-[a-z0-9@.-]+ AAAA[A-Za-z0-9+/]{20,4000}={0,2}( [^\x00-\x1f\x7f]{1,200})?")


class Users(ConsoleObject):
    """The console's `users` object, which manages the accounts on all hosts."""

    def add(self, name: str, ssh_keys: Sequence[str] = ()) -> None:
        """Have every host create a user's account, or adopt the one that it has, and install SSH public keys."""
        is_known = name in self._index().directory.users
        if not (is_known or _NAME.fullmatch(name)):
            raise CallRefusedError(
                f"{name[:64]!r} is not a valid user name: use up to 32 letters, digits, '_', '.' and '-', starting "
                "with a letter"
            )
        local = name_service.local_entry(name)
        is_system_account = not is_known and local is not None and not is_ordinary_uid(local.pw_uid)
        if is_system_account or is_reserved_name(name, self._system.env.config):
            raise CallRefusedError(f"{name} is a system account; choose another name")
        if not all(map(_SSH_KEY.fullmatch, ssh_keys)):  # The text is not repeated, since it may be a private key.
            raise CallRefusedError("expected an SSH public key without options, as in ~/.ssh/id_ed25519.pub")
        self._commit(c.AddUser(0, name, tuple(ssh_keys), now_s=self._now_s()))

    def remove(self, name: str) -> None:
        """Cancel a user's jobs, revoke the user's logins, and lock the accounts that FLURM has created."""
        self._index()
        self._commit(c.RemoveUser(0, name, now_s=self._now_s()))

    def list(self) -> UserListing:
        """List the users with their uid on each host, and the hosts that have yet to act on a change."""
        cluster, index = self._cluster, self._index()
        directory, members = index.directory, self._system.env.published.members.members
        # A node that has left keeps its last report. Nothing tells whether a login host has left.
        reports = {
            host: report
            for host, report in directory.hosts.items()
            if host in cluster.nodes or host in members or report.role == "login"
        }
        hosts = sorted({*reports, *cluster.nodes})
        unfinished = (cluster.jobs[job_id] for job_id in (*cluster.pending, *cluster.active))
        job_counts = Counter(job.spec.user_id for job in unfinished if not job.state.is_finished)
        rows = [
            UserRow(
                name=name,
                state="removed" if user.is_removed else "added" if user.revision else "found",
                jobs=job_counts[user.uid],
                uids={host: account.uid for host in hosts if (account := index.account_on(host, name))},
                problems={host: report.problems[name] for host, report in reports.items() if name in report.problems},
                waiting=[host for host in hosts if user.revision > (reports[host].revision if host in reports else 0)],
            )
            for name, user in sorted(directory.users.items())
        ]
        silent = [name for name, node in cluster.nodes.items() if node.flags & NodeFlag.NO_RESPOND]
        return UserListing(revision=directory.revision, hosts=hosts, unreachable=sorted(silent), users=rows)

    def _index(self) -> UserIndex:
        if directory_host_name(self._system.env.config) is None:
            raise CallRefusedError(
                "only a cluster that root has set up with `flurm init` manages its users; use useradd here"
            )
        if (index := index_of(self._cluster)) is None:
            raise CallRefusedError(NOT_READY)
        return index
