"""The cluster on which a workload is replayed: its configuration, nodes, users and limits."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from immutables import Map

from flurm.bridge import configure
from flurm.config.records import Config
from flurm.core import versions
from flurm.core.apply import apply
from flurm.core.nodes.numbering import is_dynamic
from flurm.core.policy.quotas import DEFAULT_ACCOUNT
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeState
from flurm.core.records.gres import parse_node_gres
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Node
from flurm.core.records.registry import INITIAL_REGISTRY, ROOT, Account, Association, Registry, Row, User
from flurm.simulation.workload.traces import TraceJob
from flurm.slurm.name_service import uid_of

FIRST_UID = 0x7F000000
"""The first uid of the users that only the trace knows."""


class Site(NamedTuple):
    """A configuration, with what only a running cluster knows."""

    config: Config
    nodes: tuple[Node, ...] = ()
    """The registered nodes. Those that have joined are added, and the others supply their detected GRES."""
    registry: Registry | None = None
    """The accounts, users, QOS and limits. Without them, the replay enforces no limits."""


def build_cluster(site: Site, now_s: int) -> Cluster:
    """Return a site's cluster with all nodes idle and in service, except those that the configuration takes out."""
    command = configure.build_configure_command(site.config, now_s=now_s, keep_changes=False)
    detected = {node.name: node.gres for node in site.nodes}
    declared = [_registered(node.with_(gres=node.gres or detected.get(node.name))) for node in command.nodes]
    joined = [_registered(node).with_(index=index) for index, node in enumerate(filter(is_dynamic, site.nodes))]
    accounting = command.accounting.with_(backend="controllers")
    if site.registry is None:
        accounting = accounting.with_(enforced=())
    cluster = Cluster(
        nodes=Map({node.name: node for node in joined}),
        node_order=tuple(node.name for node in joined),
        own_registry=site.registry or INITIAL_REGISTRY,
        machine_version=versions.supported_range()[1],
    )
    settings = command.settings.with_(slurm_user_id=uid_of(site.config.slurm_user) or 0)  # The default is the caller.
    return apply(cluster, command.with_(settings=settings, nodes=tuple(declared), accounting=accounting)).cluster


def _registered(node: Node) -> Node:
    """Return a node as it is after its daemon has reported the configured hardware."""
    return node.with_(state=node.state or NodeState.IDLE, reported_gres=parse_node_gres(node.gres))


def with_trace_users(cluster: Cluster, trace: Iterable[TraceJob], shares: Mapping[str, int]) -> Cluster:
    """Add the users, accounts and associations that a trace needs and the cluster lacks.

    `shares` replaces the fair-share weights of users and accounts by name.
    """
    registry, name = cluster.registry, ascii_lower(cluster.settings.cluster_name)
    next_id = max(row.id for row in registry.associations.values()) + 1
    known = {(row.account, row.user) for row in registry.associations.values() if not row.deleted}
    for account, user in sorted({(job.account, job.user) for job in trace}):
        row, rows = registry.users.get(user) or User(user), list[Row]()
        account = account or row.default_accounts.get(name, DEFAULT_ACCOUNT if cluster.settings.fair_sharing else ROOT)
        uid = FIRST_UID + len(registry.names) if row.uid is None else row.uid
        rows.append(row.with_(uid=uid, deleted=False, default_accounts={name: account} | row.default_accounts))
        rows += [] if registry.has(Account(account)) else [Account(account)]
        for member in ("", user):
            if (account, member) not in known:
                known.add((account, member))
                rows.append(Association(name, account, member, id=next_id, parent="" if member else ROOT))
                next_id += 1
        registry = registry.with_rows(rows)
    weighted = [
        row.with_(limits=row.limits | {"shares_raw": shares[row.user or row.account]})
        for row in registry.associations.values()
        if (row.user or row.account) in shares
    ]
    return cluster.with_(own_registry=registry.with_rows(weighted))
