"""Replacing what this node has found damaged.

A data set never changes, so its holder fetches the lost blobs from another. A copy is sent again by the node that has
the job's directory or output, which then sends only what is missing, unless another holder has the same generation.
A copy without its head does not say whose it is, so the other nodes look for it (`healing`).
"""

import errno
from collections.abc import Callable, Iterator
from functools import partial

from flurm.node.copies import peers, service
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeEnvironment, NodeSystem
from flurm.node.data_sets import checksums, holding, metadata
from flurm.node.data_sets.leader import ask_leader
from flurm.node.data_sets.service import open_cache
from flurm.trees import holders
from flurm.trees.calls import CopyError, direct
from flurm.trees.listing import Head
from flurm.trees.stored import StoredTree
from protocol.data_sets import FindVersion, VersionInfo
from protocol.job_copies import FindHolders, SendAgain

TIMEOUT_S = 10.0


def list_repairs(system: NodeSystem) -> Iterator[tuple[str, Callable[[], None]]]:
    """Yield what is damaged, each with its repair, which raises CopyError, OSError or OtpError. Raises OSError."""
    env = system.env
    store, cache = service.open_store(env.settings), open_cache(env)
    for name, head in store.list_damaged().items():
        if name.startswith(holding.PREFIX):
            yield f"the copy {name}", partial(_repair_version, env, name.removeprefix(holding.PREFIX))
        elif "node" in head.labels:
            request = SendAgain(head.labels["job_id"], name.rpartition(".")[0], env.settings.node_name)
            yield f"the copy {name}", partial(_repair_copy, env, name, head, request)
    for header in service.open_output_store(env.settings).list_damaged():
        request = SendAgain(header.job_id, "", env.settings.node_name)
        yield f"the {header.stream} of job {header.job_id}", partial(_ask_origin, env, header.node, request)
    for path in cache.root.glob(f"*{checksums.DAMAGED_SUFFIX}"):
        yield f"the cached data set {path.stem}", partial(_repair_cached, system, path.stem)


def _find_version(env: NodeEnvironment, version_id: str) -> VersionInfo:
    if (version := ask_leader(env.controllers, FindVersion(version_id))) is None:
        raise CopyError(errno.ENOENT, "the data set has been removed")
    return version


def _repair_version(env: NodeEnvironment, version_id: str) -> None:
    version, store = _find_version(env, version_id), service.open_store(env.settings)
    holding.repair_version(version, store, env.authority.signer)


def _repair_cached(system: NodeSystem, version_id: str) -> None:
    env, directory = system.env, open_cache(system.env).root / version_id
    if damaged := checksums.list_damaged(directory):
        system.call(m.STEPS, m.InputDamaged(version_id, damaged[0]), TIMEOUT_S)
    call, head = holding.connect(_find_version(env, version_id), service.open_store(env.settings), env.authority.signer)
    metadata.repair(directory, StoredTree(call, head.pages))


def _repair_copy(env: NodeEnvironment, name: str, head: Head, request: SendAgain) -> None:
    origin, own = head.labels["node"], service.open_store(env.settings).copy(name)
    others = peers.find_holders(env.controllers, FindHolders(env.settings.node_name, [origin])) or []
    exchanges = {
        each.name: peers.exchange_with((each.host, each.port), env.authority.signer, name)
        for each in others
        if each.is_up
    }
    try:
        source, _ = holders.connect(
            {node: direct(each) for node, each in exchanges.items()}, holders.digest_of(head.pages)
        )
        holders.supply(source, head.latest_pages + head.pages, own)
    except CopyError:
        _ask_origin(env, origin, request)


def _ask_origin(env: NodeEnvironment, node: str, request: SendAgain) -> None:
    others = peers.find_holders(env.controllers, FindHolders(env.settings.node_name, [node])) or []
    if (origin := next((other for other in others if other.name == node and other.is_up), None)) is None:
        raise CopyError(errno.EHOSTUNREACH, f"{node}, which has the original, is not up")
    peers.ask_holder((origin.host, origin.port), env.authority.signer, request, TIMEOUT_S)
