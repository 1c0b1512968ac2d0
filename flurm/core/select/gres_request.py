"""Parsing of the GRES requests of jobs and steps.

Each TRES string lists `gres/NAME[:TYPE][:COUNT]`. Older clients write `gres:` and newer ones `=COUNT`. The values for
one name and type from all strings form a `GresRequest`.
"""

from functools import lru_cache
from operator import attrgetter
from typing import Any, NamedTuple

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import (
    GPU,
    GPU_MIB,
    MILLIGPU,
    MILLIGPUS_PER_GPU,
    NO_OWNER,
    SHARED_GRES,
    Device,
    Grant,
    parse_gres_count,
)

TRES_FIELDS = ("tres_per_job", "tres_per_node", "tres_per_socket", "tres_per_task", "cpus_per_tres", "mem_per_tres")
"""The spec fields that hold TRES strings, in the order of the counts in `GresRequest`."""
_GET_TRES_FIELDS = attrgetter(*TRES_FIELDS)


class InvalidGresError(ValueError):
    """A malformed or contradictory GRES request."""

    def __init__(self, refusal: Refusal = Refusal.INVALID_GRES) -> None:
        """Store the Slurm error code with which the GRES request is rejected."""
        super().__init__(refusal)
        self.refusal = refusal


class GresPolicy(NamedTuple):
    """The cluster's rules for turning a GRES request into devices."""

    least_loaded: bool = False
    """Whether shards and MPS come from the GPU with the smallest allocated fraction."""
    spans_gpus: bool = False
    """Whether shards and MPS may come from several GPUs of a node."""
    counts_allocated_sockets: bool = False
    """Whether a per-socket count applies to every allocated socket instead of only to --sockets-per-node."""
    limits_explicit: bool = False
    """Whether a whole-node job gets only the requested amount of a GRES that is flagged `explicit`."""


@versioned
def gres_policy(cluster: Cluster) -> GresPolicy:
    """Return the cluster's rules for selecting GRES devices."""
    settings = cluster.settings
    return GresPolicy(
        settings.shared_gres_least_loaded,
        settings.shared_gres_spans_gpus,
        counts_allocated_sockets=True,
        limits_explicit=True,
    )


class GresRequest(NamedTuple):
    """The requested counts of one GRES, with the CPUs and memory per unit. 0 means unspecified."""

    name: str
    type: str = ""
    per_job: int = 0
    per_node: int = 0
    per_socket: int = 0
    per_task: int = 0
    cpus_per_gres: int = 0
    memory_per_gres_mib: int = 0
    policy: GresPolicy = GresPolicy()
    gpu_memory_mib: int = 0
    """If set, the request is for one part of a GPU that holds this much, whose milligpus depend on the device."""
    owner: int = NO_OWNER
    """The user, if the job may share a GPU only with that user's jobs."""

    @property
    def is_job_level(self) -> bool:
        """Whether only a job total is given, so that the controller chooses the count for each node."""
        return not (self.per_node or self.per_socket or self.per_task)

    @property
    def follows_sockets(self) -> bool:
        """Whether the count on a node depends on how many sockets the job gets there."""
        return self.per_socket > 0 and self.policy.counts_allocated_sockets and not (self.per_job or self.per_node)

    def matches(self, device: Device | Grant) -> bool:
        """Return whether a device has the requested name and, if one is specified, type, and is open to the user."""
        is_open = self.owner == NO_OWNER or device.owner in (NO_OWNER, self.owner)
        return device.name == self.name and self.type in ("", device.type) and is_open

    def milligpus_on(self, device: Device) -> int | None:
        """Return how much of a GPU holds `gpu_memory_mib`, or None if its size is unknown."""
        return -(-self.gpu_memory_mib * MILLIGPUS_PER_GPU // device.memory_mib) if device.memory_mib else None

    def min_per_node(self, tasks: int, sockets: int = 1) -> int:
        """Return the minimum count needed on a node that runs `tasks` tasks."""
        return max(self.per_node, self.per_socket * max(1, sockets), self.per_task * tasks, 1)

    def total(self, nodes: int, tasks: int, sockets: int = 1) -> int:
        """Return the minimum count needed over all nodes."""
        return max(self.per_job, self.per_task * tasks, self.min_per_node(0, sockets) * nodes)


_UNSET = GresPolicy(), 0, NO_OWNER
"""The fields of a `GresRequest` that follow its amounts."""


def gres_requests_of(spec: Any) -> tuple[GresRequest, ...]:
    """Parse the GRES requests of a JobSpec, StepSpec or ResourceRequest. Raises InvalidGresError."""
    texts = _GET_TRES_FIELDS(spec)
    requests = _parse_requests(texts) if any(texts) else ()
    if spec.ntasks_per_tres and spec.num_tasks and not any(request.name == GPU for request in requests):
        return _parse_requests((f"{texts[0] or ''},gres/gpu:{-(-spec.num_tasks // spec.ntasks_per_tres)}", *texts[1:]))
    return requests


def valid_gres_requests_of(spec: Any) -> tuple[GresRequest, ...]:
    """Return a spec's GRES requests, or none if they are invalid, which the first release allowed."""
    try:
        return gres_requests_of(spec)
    except InvalidGresError:
        return ()


def parse_gres_counts(text: str | None) -> dict[tuple[str, str], int]:
    """Parse a TRES string into counts by GRES (name, type). Raises InvalidGresError.

    Items that are not GRES are skipped, including the empty one after `--gres=gpu:1,`.
    """
    counts = {}
    for item in (text or "").split(","):
        if item.startswith(("gres:", "gres/")) and item[5:].lower() not in ("", "none"):
            name, *rest = item[5:].replace("=", ":").split(":")
            count = parse_gres_count(rest[-1], name) if rest else None
            type_tokens = rest if count is None else rest[:-1]
            if not name or len(type_tokens) > 1:
                raise InvalidGresError
            counts[name, "".join(type_tokens)] = 1 if count is None else count
    return counts


def replace_gres_count(text: str, request: GresRequest, count: int) -> str:
    """Return a TRES string with the count of one requested GRES replaced."""
    key, replacement = (request.name, request.type), ":".join(filter(None, (request.name, request.type, str(count))))
    return ",".join(item[:5] + replacement if key in parse_gres_counts(item) else item for item in text.split(","))


@lru_cache(1024)
def _parse_requests(texts: tuple[str | None, ...]) -> tuple[GresRequest, ...]:
    """Combine a spec's six TRES strings into validated GRES requests. Raises InvalidGresError.

    The strings are the amounts per job, node, socket and task, then the CPUs and the memory per TRES.
    """
    *amounts, cpus, memory = map(parse_gres_counts, texts)
    keys = list({key: None for counts in amounts for key, count in counts.items() if count})
    if any(gres_type and (name, "") in keys for name, gres_type in keys):
        raise InvalidGresError(Refusal.INVALID_GRES_TYPE)
    requests = tuple(
        _as_gpu_part(
            GresRequest._make(
                (*key, *(e.get(key, 0) for e in amounts), *(e.get((key[0], ""), 0) for e in (cpus, memory)), *_UNSET)
            )
        )
        for key in keys
    )
    if sum(item.name == MILLIGPU for item in requests) > 1:
        raise InvalidGresError
    if len({item.name for item in requests} & {GPU, *SHARED_GRES}) > 1 or not all(map(_is_consistent, requests)):
        raise InvalidGresError
    return requests


def _as_gpu_part(request: GresRequest) -> GresRequest:
    """Turn a request for milligpus or GPU memory into one for each node, because a part cannot be split."""
    if request.name not in (MILLIGPU, GPU_MIB):
        return request
    if request.per_socket or request.per_task:
        raise InvalidGresError
    amount = max(request.per_job, request.per_node)
    part = GresRequest(MILLIGPU, request.type, per_node=amount)
    return part._replace(per_node=1, gpu_memory_mib=amount) if request.name == GPU_MIB else part


def _is_consistent(request: GresRequest) -> bool:
    """Return whether the per-job, per-node, per-socket and per-task counts are compatible."""
    counts = request.per_node, request.per_socket, request.per_task
    return not any(request.per_job % count for count in counts if count) and (
        not request.per_node or request.per_node == max(counts)
    )
