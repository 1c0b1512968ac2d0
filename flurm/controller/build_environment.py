"""Construction of the controller's environment, for both the real and the simulated controller.

The parts that differ (clock, peer and node transports, authentication) are arguments. The caller sets the fields that
only one of the two has on the result.
"""

import time
from collections.abc import Callable
from functools import partial

from flurm.bridge.gpus.samples import GpuSampleTable
from flurm.bridge.info.stats import Counters
from flurm.bridge.sackds import SackdTable
from flurm.config import Config
from flurm.controller.base_environment import ApplicationControl, Clock, RequestIdSource
from flurm.controller.environment import ControllerEnvironment, ControllerSystem
from flurm.controller.ha.blob_sync import BlobSync
from flurm.controller.mailbox_depth import OverloadCounter
from flurm.controller.peers import Peers
from flurm.controller.published import Published
from flurm.controller.read_replica.client import ReplicaClient
from flurm.controller.rpc.acceptor import Acceptor
from flurm.controller.rpc.forwarding import Forwarder
from flurm.core.logins import is_login_revoked
from flurm.net import rpc
from flurm.slurm import name_service
from flurm.storage.layout import Store
from protocol.auth import Authenticator
from protocol.auth.jwt import TokenId


def attach_environment(
    system: ControllerSystem,
    config: Config,
    store: Store,
    authority: Authenticator,
    listener: Acceptor,
    control: ApplicationControl,
    *,
    published: Published | None = None,
    peers: Peers | None = None,
    request_ids: RequestIdSource | None = None,
    clock: Clock = time,
    call_node: Callable[..., rpc.RpcResponse] = rpc.call,
) -> ControllerEnvironment:
    """Create the dependencies that the controller's actors share, set them as `system.env`, return them.

    With `peers`, this includes request forwarding and the exchange of job scripts between controllers.
    """
    published = published or Published()
    authority.is_revoked = partial(_is_revoked, published)
    authority.privileged_user_name = partial(_privileged_user_name, published)
    member, now_s = config.member_name, int(clock.time())
    system.env = env = ControllerEnvironment(
        config=config,
        store=store,
        authority=authority,
        listener=listener,
        control=control,
        published=published,
        counters=Counters(since_s=now_s),
        sackds=SackdTable(),
        gpu_samples=GpuSampleTable(),
        started_s=now_s,
        started_monotonic_s=clock.monotonic(),
        clock=clock,
        peers=peers,
        request_ids=request_ids,
        call_node=call_node,
        node_uids={},
        read_replica=ReplicaClient(system),
        overloads=OverloadCounter(),
        scheduler_plugins={},
    )
    if peers is not None:
        env.forwarder = Forwarder(member, peers, published, lambda: env.config.message_timeout, clock)
        env.blob_exchange = BlobSync(member, peers, store.blobs, published, clock)
    system.observers.append(env.overloads)
    return env


def _is_revoked(published: Published, token: TokenId) -> bool:
    """Return whether the cluster state records that a token's login has ended."""
    cluster = published.known_cluster
    return cluster is not None and is_login_revoked(cluster, *token)


def _privileged_user_name(published: Published, uid: int) -> str | None:
    """Return the operator or coordinator who has this uid in accounting, unless this host agrees with that.

    Privileges follow the uid, which accounting notices only seconds after it was reassigned, and only on the leader.
    """
    user = cluster.registry.user_by_uid(uid) if (cluster := published.known_cluster) else None
    if user is None or not user.is_privileged or name_service.uid_ignoring_case(user.name) == uid:
        return None
    return user.name
