"""Console calls for Raft status, membership and leadership."""

import time
from collections.abc import Callable
from typing import Any

from flurm.console.base import ConsoleObject
from flurm.console.fleet import ControllerInfo, Fleet
from flurm.console.formatting import to_jsonable
from flurm.console.refused import CallRefusedError
from flurm.controller.ha import membership
from flurm.controller.ha.config_sync import ConfigSync
from flurm.controller.ha.key_mismatch import majority_with_other_key
from flurm.controller.ha.membership import Membership
from flurm.core.commands import RetireHost
from flurm.core.nodes.host_credentials import automatic_hosts, find_automatic_host
from flurm.raft.records import Status

REMOVAL_WAIT_S = 40.0


class Consensus(ConsoleObject):
    """The console's `consensus` object, which inspects and changes the set of controllers."""

    def status(self) -> dict[str, Any]:
        """Return this controller's Raft role, term, leader, and committed and durable log indexes."""
        status: dict[str, Any] = to_jsonable(self._members.status())
        return status

    def cluster_status(self) -> dict[str, Any]:
        """Return the role, replication progress, release and state machine versions of every controller."""
        status = self._members.status()
        is_leader = status.leader == status.member
        names = tuple(sorted(status.configuration.members))
        files = ConfigSync(self._system.env)
        configured = files.compare_members(names)
        differing = [name for name, state in configured.items() if state == "DIFFERS"]
        info = self._fleet.about_all(names)
        key_mismatches = files.find_key_mismatches(tuple(name for name in names if info[name] is not None))
        non_members = sorted({*self._system.env.config.members(), status.member} - set(names))
        configured |= dict.fromkeys(key_mismatches, "OTHER KEY")
        problems = (_OTHER_KEY, key_mismatches), (_DIFFERING, differing), (_NOT_MEMBERS, non_members)
        warnings = [text.format(", ".join(affected)) for text, affected in problems if affected]
        warnings += filter(None, [self._system.env.published.clocks.warning])
        if status.not_voting:
            warnings.append(f"{status.member} does not vote: {status.not_voting}")
        answers = [(name, about) for name, about in info.items() if about is not None]
        warnings += (f"{name} has damaged {about.storage_damage}" for name, about in answers if about.storage_damage)
        repaired = [f"{name}: {about.storage_repaired}" for name, about in answers if about.storage_repaired]
        cluster = self._system.env.published.known_cluster
        spares = sorted(host.name for host in (automatic_hosts(cluster) if cluster else ()) if host.name not in names)
        return {
            "leader": status.leader or "none",
            "term": status.term,
            "asked": status.member,
            "commit_index": status.commit_index,
            **({"warning": "; ".join(warnings)} if warnings else {}),
            **({"repaired": "; ".join(repaired)} if repaired else {}),
            **({"spares": ", ".join(spares)} if spares else {}),
            "machine_version": cluster.machine_version if cluster is not None else 0,
            "members": [
                _member_row(name, status) | _release_columns(info[name]) | {"configuration": configured[name]}
                for name in names
            ],
            **(
                {}
                if is_leader or not status.leader
                else {"note": "run this command on the leader to see the replication progress of each controller"}
            ),
        }

    def transfer_leadership(self, to: str | None = None) -> str:
        """Transfer leadership to the named controller, or to one that the leader chooses."""
        return self._run_change(lambda: self._describe_new_leader(self._members.transfer(to)))

    def force_election(self) -> str:
        """Make this controller start a leader election, even if there is a leader."""
        return self._run_change(lambda: self._describe_new_leader(self._members.take_over()))

    def add_member(self, name: str, address: str) -> str:
        """Add a controller to the cluster. `address` is its host:raft_port."""
        return self._run_change(lambda: f"{self._members.add(name, address)} is now a member of the cluster")

    def remove_member(self, name: str) -> str:
        """Remove a controller from the cluster, or a host that becomes one when it is needed."""
        if (cluster := self._system.env.published.known_cluster) and find_automatic_host(cluster, name):
            self._retire(name, revokes=True)
            return self._await_removal(name)
        return self._run_change(lambda: f"{self._members.remove(name)} was removed from the cluster")

    def retire_host(self, name: str, dry_run: bool = False) -> None:
        """Have the leader move an automatic host's vote elsewhere for good. Do nothing for another name."""
        self._retire(name, dry_run=dry_run)

    def _retire(self, name: str, *, revokes: bool = False, dry_run: bool = False) -> None:
        env = self._system.env
        if (host := find_automatic_host(self._cluster, name)) is None:
            return
        members = env.published.members
        if members.members == {name} and not (env.join_server and env.join_server.placement.has_spares()):
            raise CallRefusedError(
                f"{name} is the only controller and no spare is up, so the cluster would end with it"
            )
        if not dry_run:
            self._commit(RetireHost(now_s=self._now_s(), id=host.id, revokes=revokes))

    def _await_removal(self, name: str) -> str:
        published, deadline_s = self._system.env.published, time.monotonic() + REMOVAL_WAIT_S
        while name in published.members.members:
            if time.monotonic() > deadline_s:
                return f"{name} will be removed once the other controllers are ready; see `flurm cluster status`"
            time.sleep(membership.POLL_INTERVAL_S)
        return f"{name} was removed from the cluster"

    @property
    def _members(self) -> Membership:
        """The interface that queries and changes Raft membership and leadership."""
        return Membership(self._system)

    @property
    def _fleet(self) -> Fleet:
        """The interface that asks each controller for its software release."""
        return Fleet(self._system)

    def _describe_new_leader(self, member: str) -> str:
        """Report that `member` is the leader, and whether a key mismatch will make it step down."""
        voters = self._system.env.published.members.voters
        majority = majority_with_other_key(member, ConfigSync(self._system.env).key_fingerprints(voters), voters)
        if not majority:
            return f"{member} is the leader"
        return (
            f"{member} is the leader, but will transfer leadership again because its authentication key differs from "
            f"that of {', '.join(majority)}"
        )

    def _run_change(self, change: Callable[[], str]) -> str:
        """Run a membership or leadership change, converting a rejection to a console error."""
        try:
            return change()
        except membership.MembershipChangeError as error:
            raise CallRefusedError(str(error)) from None


_OTHER_KEY = (
    "the authentication key of {} differs from this controller's, and nodes and clients reject a leader with the "
    "wrong key: install the same key on all controllers, and restart those whose key changed"
)
_NOT_MEMBERS = (
    "listed in `controllers` but not a cluster member: {}. Add each with `flurm cluster add`, or stop it and remove "
    "it from the list. A controller that kept running during a restore acts as a second cluster on the same nodes"
)
_DIFFERING = (
    "the configuration files of {} differ from the cluster's active configuration: copy the files from another "
    "controller, then run `scontrol reconfigure`. If the files already match, check that controller's log"
)


def _release_columns(info: ControllerInfo | None) -> dict[str, Any]:
    """Return a member's release, state machine versions and applied index, or "?" if unknown."""
    if info is None:
        return {"release": "?", "machine": "?"}
    return {
        "release": info.release,
        "machine": f"{info.oldest}-{info.newest}",
        "applied": info.applied_index,
    }


def member_role(name: str, status: Status) -> str:
    """Return a Raft member's role: "leader", "voter", "learner", "joining" or "leaving"."""
    configuration = status.configuration
    progress = status.progress.get(name)
    role = "leader" if name == status.leader else "voter" if name in configuration.voters else "learner"
    if configuration.outgoing and name not in configuration.voters and name in configuration.outgoing:
        role = "leaving"
    if role == "voter" and (status.not_voting if name == status.member else progress and progress.joining):
        role = "joining"
    return role


def _member_row(name: str, status: Status) -> dict[str, Any]:
    """Return a member's role, address and replication progress for `cluster_status`."""
    progress = status.progress.get(name)
    return {
        "member": name,
        "role": member_role(name, status),
        "address": status.configuration.addresses.get(name, ""),
        **({} if progress is None else {"match": progress.match_index, "phase": progress.phase}),
    }
