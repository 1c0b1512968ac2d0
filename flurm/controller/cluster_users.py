"""The controller's edge for users by name: it turns the user for whom a host vouches into the cluster's user."""

import contextlib
import threading
import time
from concurrent.futures import Future, wait

from msgspec.structs import replace

from flurm.bridge.host_accounts import is_reserved_name
from flurm.config.addresses import is_loopback
from flurm.config.named_users import directory_host_name
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha import proposals
from flurm.core.commands import EnrolUser
from flurm.core.users.index import UserIndex, have_all_hosts_reported, index_of
from flurm.slurm import name_service
from flurm.slurm.cluster_accounts import latest_accounts
from flurm.slurm.local_accounts import this_host
from flurm.util.threads import blocking_section, run_in_thread
from flurm.util.user_names import is_ordinary_uid
from protocol.auth.authenticator import UserNameConflict
from protocol.auth.identity import Identity, Origin

ENROLMENT_TIMEOUT_S, POLL_INTERVAL_S = 5.0, 0.005
MAX_ENROLMENTS = 16


def translate_users(system: ControllerSystem) -> None:
    """Make a controller of a joined cluster identify users by name. It changes nothing on any other."""
    env = system.env
    if (host := this_host(env.config)) is not None:
        users = ClusterUsers(system)
        env.authority.host, env.authority.check_user = host, users.check
        env.authority.translate, env.authority.locate = users.translate, users.locate
        name_service.use_directory(latest_accounts(lambda: env.published.known_cluster))


class ClusterUsers:
    """The hooks of a controller's `Authenticator`. Until the cluster has a directory, they do nothing. Thread-safe."""

    def __init__(self, system: ControllerSystem) -> None:
        """Serve a controller."""
        self._system = system
        self._enrolments: dict[str, Future[None]] = {}
        self._lock = threading.Lock()

    def translate(self, sender: Identity) -> Identity:
        """Return the sender of a MUNGE credential with cluster ids. Raises UserNameConflict."""
        uid, name, origin = sender.uid, sender.name, sender.origin
        if not is_ordinary_uid(uid) or (index := self._index()) is None:
            return sender
        if origin is None:  # A controller signed for a cluster uid, or a MUNGE daemon that states no names for its own.
            cluster = self._system.env.published.cluster
            if name is None and not index.is_unambiguous(uid) and have_all_hosts_reported(cluster):
                raise UserNameConflict(
                    f"uid {uid} is not the same user on all hosts, and munged does not state your name; use "
                    "FLURM's MUNGE socket"
                )
            return sender
        if name is None:
            raise UserNameConflict(f"uid {uid} has no account on {origin.host}")
        if is_reserved_name(name, self._system.env.config):
            raise UserNameConflict(f"the name {name} of uid {uid} on {origin.host} is reserved for a system account")
        if name not in index.directory.users:
            index = self._enrol(name, uid)
        gids = index.gids_of(name)
        gid = index.directory.groups.get(origin.group or "")
        return replace(sender, uid=index.directory.users[name].uid, gid=gid if gid in gids else gids[0])

    def locate(self, holder: Identity, peer: str) -> Identity:
        """Return a token's holder with the ids of the host at an address. They grant no rights."""
        env = self._system.env
        if (index := self._index()) is None or not peer:
            return holder
        enrolled = (host for host in env.published.cluster.hosts.values() if host.address == peer)
        name = next((host.id if host.role == "login" else host.name for host in enrolled), None)
        if is_loopback(peer) or peer == env.config.slurmctld_host:
            name = directory_host_name(env.config)
        if name is None:
            return holder
        view = index.view(name, (0, 0), (0, 0))
        account = index.account_on(name, index.user_names.get(holder.uid, ""))
        gid = account.groups[0][1] if account else view.gids.to_host(holder.gid)
        return replace(holder, origin=Origin(name, view.uids.to_host(holder.uid), gid))

    def check(self, uid: int) -> None:
        """Raise UserNameConflict if the user with this cluster uid was removed."""
        if (index := self._index()) and (name := index.user_names.get(uid)) and index.directory.users[name].is_removed:
            raise UserNameConflict(f"{name} was removed from the cluster; root can run `flurm users add {name}`")

    def _index(self) -> UserIndex | None:
        cluster = self._system.env.published.known_cluster
        return None if cluster is None else index_of(cluster)

    def _enrol(self, name: str, uid: int) -> UserIndex:
        """Wait until a name is in the directory. Its account is new, or is in a network directory such as LDAP."""
        with self._lock:
            self._enrolments = {key: future for key, future in self._enrolments.items() if not future.done()}
            if name not in self._enrolments and len(self._enrolments) < MAX_ENROLMENTS:
                self._enrolments[name] = run_in_thread("enrols a new user", lambda: self._commit(name, uid))
            enrolment = self._enrolments.get(name)
        with blocking_section():
            wait(filter(None, [enrolment]), ENROLMENT_TIMEOUT_S)
        if (index := self._index()) is None or name not in index.directory.users:
            raise UserNameConflict(f"the cluster could not record the new user {name}; try again")
        return index

    def _commit(self, name: str, uid: int) -> None:
        """Commit a new name, and wait until this controller has applied that."""
        published, deadline_s = self._system.env.published, time.monotonic() + ENROLMENT_TIMEOUT_S
        with contextlib.suppress(proposals.UnconfirmedCommandError):  # `_enrol` reports that the name is missing.
            proposals.propose(self._system, EnrolUser(name, uid, now_s=int(time.time())), lambda: published.is_alone)
        while time.monotonic() < deadline_s and not ((index := self._index()) and name in index.directory.users):
            time.sleep(POLL_INTERVAL_S)
