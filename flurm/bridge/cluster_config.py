"""Derives the configuration that managed hosts cache from the replicated state and the Raft membership."""

import hmac

import msgspec

from flurm.bridge.host_addresses import AddressTable, HostAddress, find_plain_nodes
from flurm.config.managed.cache import DEFAULT_TEXT, ClusterConfig
from flurm.config.records import Config, ControllerAddress
from flurm.core.records.cluster import Cluster
from flurm.raft.records import Configuration
from protocol import messages as wire
from protocol.auth import NoneSigner, Signer, TokenSigner
from protocol.host_accounts import UserList, UserStatus

MANAGED_HOST_FLAG = 1 << 30
"""FLURM's own flag in REQUEST_CONFIG, which asks for a `ConfigUpdate` instead of Slurm's files."""
HOSTS_FLAG = 1 << 29
"""With `MANAGED_HOST_FLAG`, also asks for the address table, which a host needs only when its digest has changed."""
USERS_FLAG = 1 << 28
"""A flag that asks for the list of users, which a host needs only when its `UserStatus` has changed."""
MIN_POLL_INTERVAL_S, MAX_POLLS_PER_S = 2.0, 10

_NO_TABLE = AddressTable("", ())

AnySigner = Signer | TokenSigner | NoneSigner


def current_cluster_config(config: Config, cluster: Cluster, members: Configuration) -> ClusterConfig:
    """Return the newest cluster settings and the controllers, as the controller with `config` knows them."""
    controllers = []
    # The membership of a former single machine still has its loopback address.
    addresses = members.addresses | {config.member_name: config.members()[config.member_name]}
    # A learner may replace all voters at once, so the hosts must know it beforehand. They try it last.
    names = sorted(members.members & addresses.keys(), key=lambda name: (name in members.learners, name))
    for name in names if config.host_role else ():
        host, _, raft_port = addresses[name].rpartition(":")
        controllers.append(ControllerAddress(host.strip("[]"), config.slurmctld_port, name, int(raft_port)))
    if config.is_seed or not cluster.config_history:
        text, revision = config.cluster_text or DEFAULT_TEXT, 0
    else:
        text, revision = cluster.config_history[-1].text, cluster.config_history[-1].number
    uses_tls = config.host_role is not None
    plain_nodes = find_plain_nodes(cluster) if uses_tls else ()
    return ClusterConfig(text, revision, tuple(controllers), uses_tls=uses_tls, plain_nodes=plain_nodes)


class ConfigUpdate(msgspec.Struct, frozen=True):
    """The leader's answer to a managed host, which asks again after about `interval_s`."""

    cluster: ClusterConfig
    issued_s: int
    interval_s: float
    hosts_digest: str = ""
    """The digest of the address table."""
    hosts: tuple[HostAddress, ...] = ()
    has_new_keys: bool = False
    """Whether the host should ask the join server for new keys."""
    rollout_id: str = ""
    """The latest upgrade of all hosts, about which the host asks the join server."""
    user_status: UserStatus | None = None
    user_list: UserList = UserList()


def poll_interval_s(node_count: int) -> float:
    """Return the average time between two polls of a host in a cluster of this size."""
    return MIN_POLL_INTERVAL_S + node_count / MAX_POLLS_PER_S


def may_have_stale_nodes(cluster: Cluster, now_s: float) -> bool:
    """Return whether the latest revision is so recent that some nodes may not have polled since."""
    history = cluster.config_history
    return bool(history) and now_s - history[-1].time_s < 2 * poll_interval_s(len(cluster.nodes))


def encode_update(
    current: ClusterConfig,
    node_count: int,
    now_s: int,
    signer: AnySigner,
    table: AddressTable = _NO_TABLE,
    *,
    has_new_keys: bool = False,
    rollout_id: str = "",
    user_status: UserStatus | None = None,
    user_list: UserList | None = None,
) -> wire.ConfigResponse:
    """Build the response to a managed host's REQUEST_CONFIG.

    Slurm's responses carry no credential. This one names programs that run as root, so it includes a signature.
    """
    update = ConfigUpdate(
        current, now_s, poll_interval_s(node_count), table.digest, table.hosts, has_new_keys, rollout_id,
        user_status=user_status, user_list=user_list or UserList(),
    )  # fmt: skip
    text = msgspec.json.encode(update).decode()
    files = {"update.json": text, "update.sig": _sign(text, signer)}
    return wire.ConfigResponse(
        [wire.ConfigFile(exists=True, file_name=name, file_content=content) for name, content in files.items()], None
    )


def decode_update(response: wire.ConfigResponse, signer: AnySigner, now_s: float, max_age_s: int) -> ConfigUpdate:
    """Verify and decode the result of `encode_update`. Raises ValueError."""
    files = {file.file_name: file.file_content or "" for file in response.config_files or ()}
    text, signature = files.get("update.json", ""), files.get("update.sig", "")
    if not (signature.isascii() and hmac.compare_digest(signature, _sign(text, signer))):
        raise ValueError("the response is not signed with this cluster's key")
    update = msgspec.json.decode(text, type=ConfigUpdate)
    if abs(now_s - update.issued_s) > max_age_s:
        raise ValueError("the response has expired; check that the clocks are synchronized")
    return update


def keyed_digest(signer: AnySigner, message: bytes) -> bytes:
    """Return the HMAC of a message under the cluster's signing key, or nothing with auth/none."""
    if isinstance(signer, NoneSigner):
        return b""
    secret = signer.key.get_keys()[0].mac_key if isinstance(signer, Signer) else signer.key.get_signing_key().secret
    return hmac.digest(secret, message, "sha256")


def _sign(text: str, signer: AnySigner) -> str:
    return keyed_digest(signer, b"cluster configuration\0" + text.encode()).hex()
