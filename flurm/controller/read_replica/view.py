"""The environment of a function that the read replica runs.

The view has the shape of the controller's `system`, so the same function also runs in the controller. It has only the
attributes that are declared here.
"""

import time
from collections.abc import Callable, Mapping
from operator import attrgetter
from types import MappingProxyType
from typing import Any

from flurm.bridge.context import Context
from flurm.bridge.info.node_encoder import NodeEncoder
from flurm.bridge.info.nodes import NodeLoad
from flurm.bridge.info.response_cache import ResponseCache
from flurm.bridge.info.stats import Counters
from flurm.config.named_users import directory_host_name
from flurm.config.records import Config
from flurm.controller.job_counts import JobCountCache
from flurm.core.records.cluster import Cluster
from flurm.sched.results import PendingReason
from flurm.slurm import name_service
from flurm.slurm.cluster_accounts import latest_accounts

FORWARDED: dict[str, Callable[[Any], Any]] = {
    "config": attrgetter("config"),
    "release": attrgetter("release"),
    "scheduler_plugins": attrgetter("scheduler_plugins"),
    "health": attrgetter("published.health"),
    "is_alone": attrgetter("published.is_alone"),
    "backfill_s": attrgetter("counters.backfill.last_s"),
}
"""The attributes of a view that are not in the log, and how to read each from the controller's environment."""


class ReplicaView:
    """The replica's state and caches. It is its own `env` and `published`."""

    config: Config
    release: str
    scheduler_plugins: dict[str, str]
    health: dict[str, Any]
    is_alone: bool
    backfill_s: int
    verdicts: Mapping[int, PendingReason] = MappingProxyType({})

    def __init__(self, cluster: Cluster) -> None:
        """Start with a state and empty caches. `update` must supply the FORWARDED values before the first read."""
        self.cluster = cluster
        self.loads: dict[str, NodeLoad | None] = {}
        self.job_counts = JobCountCache()
        self.response_cache = ResponseCache(lambda: self.cluster, tracks_changes=False)
        self.node_encoder = NodeEncoder()
        self.kept: dict[object, Any] = {}
        """Values that reads cache for later reads, by a key of their choice."""

    @property
    def env(self) -> ReplicaView:
        """This view, in the place of the controller's environment."""
        return self

    published = env

    @property
    def known_cluster(self) -> Cluster:
        """The latest state."""
        return self.cluster

    def update(self, values: dict[str, Any], loads: dict[str, NodeLoad | None]) -> None:
        """Take over the FORWARDED values and the node loads that have changed."""
        vars(self).update(values)
        self.loads.update(loads)
        if "config" in values:
            name_service.clear_cache()
            name_service.set_lifetimes(self.config)
            if directory_host_name(self.config):
                name_service.use_directory(latest_accounts(lambda: self.cluster))

    def make_context(self, version: int, uid: int, gid: int, now_s: int, **fields: Any) -> Context:
        """Build the context for a listing of the latest state."""
        counters = Counters()
        counters.backfill.last_s = self.backfill_s
        return Context(
            self.cluster, version, uid, gid, now_s, self.config, loads=self.loads.get, counters=counters,
            response_cache=self.response_cache, **fields,
        )  # fmt: skip

    def sweep(self) -> None:
        """Evict what has not been used for a while, and notice a change of the time zone."""
        self.response_cache.sweep(self.cluster)
        self.job_counts.sweep()
        time.tzset()
