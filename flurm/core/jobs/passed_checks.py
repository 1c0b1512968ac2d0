"""A record of the job specs that have passed a check, so that equal requests are checked only once.

A check may use one only if its result follows from the spec and from the tables that the record names. Checks of the
queue, of usage and of the time run for every job. Failures are not recorded, so their texts always come from the check.
"""

from collections.abc import Hashable

from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import JobSpec
from flurm.core.records.state_cache import StateCache
from flurm.core.records.text_budget import MAX_UNCOUNTED_CHARS, spec_text_size

POLICY_TABLES = "settings partitions reservations own_registry copied_registry accounting machine_version"
"""The tables that decide a job's defaults and what it may request."""
NODE_TABLES = "node_order shape_version daemons_version"
"""These change with the nodes' configuration, but not with their state or their jobs."""


class PassedChecks:
    """The specs that have passed one check since its tables last changed. Bounded and thread-safe."""

    def __init__(self, tables: str) -> None:
        """Start with no specs. `tables` lists the attributes of `Cluster` that the check reads."""
        self._cache = StateCache[tuple[JobSpec, Hashable], bool](tables)

    def has(self, cluster: Cluster, spec: JobSpec, options: Hashable = None) -> bool:
        """Return whether a spec is known to pass in this state. `options` are the check's other arguments."""
        return (spec, options) in self._cache.for_state(cluster)

    def add(self, cluster: Cluster, spec: JobSpec, options: Hashable = None) -> None:
        """Record that a spec has passed, unless it is so large that it must not outlive its job."""
        if spec_text_size(spec) <= MAX_UNCOUNTED_CHARS:
            self._cache.for_state(cluster)[spec, options] = True
