"""The credentials of the hosts of a joined cluster, and the replacement of its keys.

The state holds only public keys, and new secrets encrypted to them. `flurm.controller.join.rotation` describes the
procedure. Only controllers create these commands.
"""

from immutables import Map

from flurm.core.commands import DeliverKeys, EnrolHost, ForgetHost, RetireHost, RotateKeys
from flurm.core.outcome import Outcome, is_super_user, rejected
from flurm.core.records.cluster import Cluster, EnrolledHost, format_host_id
from flurm.core.records.enums import Refusal

MAX_HOSTS = 20_000
ROTATING = "the cluster's keys are being replaced; try again in a minute"
STALE = (
    "this host has no valid credential, or was offline or excluded when the cluster's keys were replaced; run "
    "`flurm join` here with a new token from `flurm nodes token create`"
)


def is_rotating(cluster: Cluster, now_s: float) -> bool:
    """Return whether the hosts are still fetching or installing new keys."""
    return cluster.key_rotation is not None and cluster.key_rotation.is_running(now_s)


def enrol(cluster: Cluster, command: EnrolHost) -> Outcome:
    """Store a host's credential, in place of any earlier one with the same role and name."""
    host = command.host
    if is_rotating(cluster, command.now_s):
        return rejected(cluster, Refusal.UNSPECIFIED, ROTATING)
    if host.id not in cluster.hosts and len(cluster.hosts) >= MAX_HOSTS:
        return rejected(cluster, Refusal.UNSPECIFIED, f"{MAX_HOSTS} hosts are enrolled; replacing the keys prunes them")
    return Outcome(cluster.with_(hosts=cluster.hosts.set(host.id, host)))


def automatic_hosts(cluster: Cluster) -> list[EnrolledHost]:
    """Return the hosts that run a controller only while they are needed as voters."""
    return [host for host in cluster.hosts.values() if host.is_automatic]


def find_automatic_host(cluster: Cluster, name: str) -> EnrolledHost | None:
    """Return the automatic host with this name, if there is one."""
    host = cluster.hosts.get(format_host_id("controller", name))
    return host if host is not None and host.is_automatic else None


def retire(cluster: Cluster, command: RetireHost) -> Outcome:
    """Mark an automatic host as leaving, and revoke its credential if asked to."""
    host = cluster.hosts.get(command.id)
    if host is None or not host.is_automatic:
        return rejected(cluster, Refusal.UNSPECIFIED, f"{command.id} is not an automatic host")
    if command.revokes:
        host = host.with_(public_key=b"", key_id="", sealed_keys=b"")
    return Outcome(cluster.with_(hosts=cluster.hosts.set(host.id, host.with_(is_leaving=True))))


def forget(cluster: Cluster, command: ForgetHost) -> Outcome:
    """Delete a host's credential."""
    host = cluster.hosts.get(command.id)
    if host is None or host.public_key != command.public_key:
        return Outcome(cluster)
    return Outcome(cluster.with_(hosts=cluster.hosts.delete(host.id)))


def rotate(cluster: Cluster, command: RotateKeys) -> Outcome:
    """Store the new keys of the recipients, and revoke all other credentials, personal ones too, and join tokens."""
    if not is_super_user(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED)
    if is_rotating(cluster, command.now_s):
        return rejected(cluster, Refusal.UNSPECIFIED, ROTATING)
    hosts = Map({host.id: host for host in command.recipients})
    if cluster.personal_credentials:  # Anyone with the old key could have issued one for any user.
        cluster = cluster.with_(personal_credentials=Map())
    return Outcome(cluster.with_(hosts=hosts, key_rotation=command.rotation, join_tokens=Map()))


def deliver(cluster: Cluster, command: DeliverKeys) -> Outcome:
    """Record that a host gets the new keys. One that was offline may be stolen, so only a controller may be late."""
    host, rotation = cluster.hosts.get(command.id), cluster.key_rotation
    if host is None or rotation is None or not host.sealed_keys:
        return rejected(cluster, Refusal.ACCESS_DENIED, STALE)
    if host.role != "controller" and not rotation.is_running(command.now_s):
        return rejected(cluster, Refusal.ACCESS_DENIED, STALE)
    return Outcome(cluster.with_(hosts=cluster.hosts.set(host.id, host.with_(key_id=rotation.key_id))))
