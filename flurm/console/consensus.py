"""The documented consensus calls: how the controllers of the cluster are, and changes to who they are and who leads."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from actors.environment import ControllerSystem
from actors.net import members
from actors.net.configurations import Configurations
from actors.net.members import Members
from actors.net.odd_key import outvoting
from flurm.console.fleet import About, Fleet
from flurm.console.refused import Refused
from flurm.console.show import plain
from flurm.raft.records import Status

__all__ = ["Consensus"]


class Consensus:
    """The controllers of the cluster."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system = system

    def __repr__(self) -> str:
        return "<Consensus: status, cluster_status, transfer_leadership, force_election, add_member, remove_member>"

    def status(self) -> dict[str, Any]:
        """This controller: role, term, leader, and how far the log is committed and durable."""
        return plain(self._members.status())

    def cluster_status(self) -> dict[str, Any]:
        """All members: who leads, who votes, how far each one is, its release, and the state machine's versions: those
        that it can do, and the one in force."""
        status = self._members.status()
        leads = status.leader == status.member
        names = tuple(sorted(status.configuration.members))
        files = Configurations(self._system.env)
        configured = files.of(names)
        differing = [name for name, found in configured.items() if found == "DIFFERS"]
        about = self._fleet.about_all(names)
        strangers = files.with_other_keys(tuple(name for name in names if about[name] is not None))
        outside = sorted({*self._system.env.config.members(), status.member} - set(names))
        configured |= dict.fromkeys(strangers, "OTHER KEY")
        troubles = (_OTHER_KEY, strangers), (_DIFFERING, differing), (_OUTSIDE, outside)
        warnings = [text.format(", ".join(who)) for text, who in troubles if who]
        warnings += filter(None, [self._system.env.published.clocks.warning])
        if status.not_voting:
            warnings.append(f"{status.member} does not vote: {status.not_voting}")
        cluster = self._system.env.published.known_cluster
        return {
            "leader": status.leader or "none",
            "term": status.term,
            "asked": status.member,
            "commit_index": status.commit_index,
            **({"warning": "; ".join(warnings)} if warnings else {}),
            "machine_version": cluster.machine_version if cluster is not None else 0,
            "members": [
                _member_row(name, status) | _about(about[name]) | {"configuration": configured[name]} for name in names
            ],
            **({} if leads or not status.leader else {"note": "only the leader knows how far the others are: ask it"}),
        }

    def transfer_leadership(self, to: str | None = None) -> str:
        """Hand leadership over to a member, or to whoever is best fit to lead."""
        return self._change(lambda: self._leads(self._members.transfer(to)))

    def force_election(self) -> str:
        """Have this controller stand for election now, whoever leads."""
        return self._change(lambda: self._leads(self._members.take_over()))

    def add_member(self, name: str, address: str) -> str:
        """Take a controller in: it gets the log first, then it votes. `address` is host:port of its raft_port."""
        return self._change(lambda: f"{self._members.add(name, address)} is a member")

    def remove_member(self, name: str) -> str:
        """Let a controller go."""
        return self._change(lambda: f"{self._members.remove(name)} is no member any more")

    @property
    def _members(self) -> Members:
        return Members(self._system)

    @property
    def _fleet(self) -> Fleet:
        return Fleet(self._system)

    def _leads(self, member: str) -> str:
        voters = self._system.env.published.members.voters
        majority = outvoting(member, Configurations(self._system.env).keys_of(voters), voters)
        return f"{member} leads" + (f", and hands over again: {', '.join(majority)} have another key" * bool(majority))

    def _change(self, change: Callable[[], str]) -> str:
        try:
            return change()
        except members.Refused as error:
            raise Refused(str(error)) from None


_OTHER_KEY = (
    "the key of {} is not this controller's, and nodes and clients refuse a leader that has not theirs: give all the "
    "same, and restart those that had another"
)
_OUTSIDE = (
    "in `controllers` and no member: {}. Add each, or stop it and take it out there; one that has run on through a "
    "restore is a second cluster on the same nodes"
)
_DIFFERING = (
    "the configuration files of {} are not what the cluster runs: make them what the others have, then "
    "`scontrol reconfigure`. Where they are the same already, the log there says why they are not followed"
)


def _about(about: About | None) -> dict[str, Any]:
    if about is None:
        return {"release": "?", "machine": "?"}
    return {
        "release": about.release,
        "machine": f"{about.oldest}-{about.newest}",
        "applied": about.applied_index,
    }


def _member_row(name: str, status: Status) -> dict[str, Any]:
    configuration = status.configuration
    progress = status.progress.get(name)
    role = "leader" if name == status.leader else "voter" if name in configuration.voters else "learner"
    if configuration.outgoing and name not in configuration.voters and name in configuration.outgoing:
        role = "leaving"
    if role == "voter" and (status.not_voting if name == status.member else progress and progress.joining):
        role = "joining"
    return {
        "member": name,
        "role": role,
        "address": configuration.addresses.get(name, ""),
        **({} if progress is None else {"match": progress.match_index, "phase": progress.phase}),
    }
