"""How a controller's system gets its environment, in the real controller and in the simulated one.

What differs between them - the clock, the way to the other controllers and to the nodes, who is believed - are the
arguments; what only one of them has is set in what is returned.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

from actors.backlog import Overloads
from actors.environment import ControllerEnvironment, ControllerSystem
from actors.net.blob_exchange import BlobExchange
from actors.net.forwarding import Forwarder
from actors.net.peers import Peers
from actors.net.reception import Reception
from actors.published import Published
from actors.surroundings import Clock, Control, Ids
from flurm.bridge.sackds import Sackds
from flurm.bridge.shown.stats import Counters
from flurm.config import Config
from flurm.core.logins import has_ended
from flurm.net import rpc
from flurm.storage.layout import Store
from protocol.auth import Authority
from protocol.auth.jwt import TokenId

__all__ = ["furnish"]


def furnish(
    system: ControllerSystem,
    config: Config,
    store: Store,
    authority: Authority,
    listener: Reception,
    control: Control,
    *,
    published: Published | None = None,
    peers: Peers | None = None,
    request_ids: Ids | None = None,
    clock: Clock = time,
    call_node: Callable[..., rpc.Answer] = rpc.call,
) -> ControllerEnvironment:
    """Give a system its environment, and return that."""
    published = published or Published()
    authority.is_revoked = partial(_is_revoked, published)
    member, now_s = config.member_name, int(clock.time())
    system.env = env = ControllerEnvironment(
        config=config,
        store=store,
        authority=authority,
        listener=listener,
        control=control,
        published=published,
        counters=Counters(since_s=now_s),
        sackds=Sackds(),
        started_s=now_s,
        started_monotonic_s=clock.monotonic(),
        clock=clock,
        peers=peers,
        request_ids=request_ids,
        call_node=call_node,
        node_uids={},
        overloads=Overloads(),
        scheduler_plugins={},
    )
    if peers is not None:
        env.forwarder = Forwarder(member, peers, published, lambda: env.config.message_timeout, clock)
        env.blob_exchange = BlobExchange(member, peers, store.blobs, published, clock)
    system.observers.append(env.overloads)
    return env


def _is_revoked(published: Published, token: TokenId) -> bool:
    cluster = published.known_cluster
    return cluster is not None and has_ended(cluster, *token)
