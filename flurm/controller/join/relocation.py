"""The cluster's side of `flurm init --advertise` on a controller whose address has changed."""

from flurm.config.records import bracket_ipv6
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha.membership import TIMEOUT_S
from flurm.controller.join.messages import JoinResponse
from flurm.controller.names import CONSENSUS
from flurm.otp import SystemPort
from flurm.raft.effects import Reject
from flurm.raft.events import ChangeMembership


def move_member(system: SystemPort[BaseEnvironment], name: str, host: str) -> JoinResponse | None:
    """Change a voter's address in the Raft membership, or return None if this controller is not the leader.

    Raises OtpError.
    """
    env = system.env
    members, address = env.published.members, f"{bracket_ipv6(host)}:{env.config.raft_port}"
    if name not in members.voters:
        return JoinResponse(error=f"{name} is not a member of the cluster; run `flurm leave --force` and join again")
    addresses = members.addresses | {name: address}
    if addresses == members.addresses:
        return JoinResponse()
    if list(addresses.values()).count(address) > 1:
        return JoinResponse(error=f"another controller has the address {host}; move or remove that one first")
    if env.peers is not None:  # An election, and the change itself, may need this member's vote.
        env.peers.set_members(addresses)
    if not env.published.is_active_leader:
        return None
    reply = system.call(CONSENSUS, ChangeMembership(members.voters, members.learners, addresses), TIMEOUT_S)
    return (
        JoinResponse(error=reply.detail or reply.reason.value, retry=True)
        if isinstance(reply, Reject)
        else JoinResponse()
    )
