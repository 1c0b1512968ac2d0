"""Short phrases for the reasons that squeue prints, which shorten the sentences of `flurm why`."""

from collections.abc import Iterator

from flurm.core.policy.assoc_qos_limits import ASSOCIATION_LIMITS, QOS_LIMITS, Limit, Measure, reason_names
from flurm.core.records.enums import DISK_FULL_TEXT, NODES_UNAVAILABLE, Reason

_RESOURCES = {"cpu": "CPU", "mem": "memory", "gres": "GPU or device", "bb": "burst buffer", "unknown": "resource"}
_TEMPLATES = {
    Measure.SUBMITTED: "submission limit of {owner} reached",
    Measure.HELD: "{resource} limit of {owner} reached",
    Measure.MINUTES_LEFT: "limit of {owner} on running {resource} minutes reached",
    Measure.MINUTES_SPENT: "{resource} minutes of {owner} used up",
    Measure.SIZE: "exceeds the {resource} limit per job",
    Measure.SIZE_PER_NODE: "exceeds the {resource} limit per node",
    Measure.MIN_SIZE: "is below the {resource} minimum of its QOS",
    Measure.MINUTES: "exceeds the limit of {resource} minutes per job",
}


def _limit_phrases(limits: tuple[Limit, ...], group: str) -> Iterator[tuple[str, str]]:
    """Yield (reason, phrase) for limits that apply to `group`, unless they are per user or per account."""
    for limit in limits:
        owner = {"_pu": "its user", "_pa": "its account"}.get(limit.name[-3:], group)
        for tres, reason in reason_names(limit).items():
            resource = _RESOURCES.get(tres, tres) or ("job" if "jobs" in limit.name else "run time")
            yield reason, _TEMPLATES[limit.measure].format(owner=owner, resource=resource)


_PHRASES: dict[str, str] = {
    Reason.NONE: "waits for the scheduler",
    Reason.PRIORITY: "behind other jobs",
    Reason.RESOURCES: "waits for free resources",
    Reason.DEPENDENCY: "waits for another job",
    Reason.DEPENDENCY_NEVER_SATISFIED: "its dependency can never be met",
    Reason.BEGIN_TIME: "waits for its start time",
    Reason.HELD_USER: "held by its user",
    Reason.HELD_ADMIN: "held by an administrator",
    Reason.REQUEUED_HELD: "held after too many requeues",
    Reason.JOB_ARRAY_TASK_LIMIT: "the array is at its limit of running tasks",
    Reason.NODE_NOT_AVAIL: "needs a node that is not available",
    NODES_UNAVAILABLE: "waits for nodes that are down, drained or kept for other jobs",
    Reason.NODE_DOWN: "its previous run lost a node and may still be running; see `flurm why`",
    Reason.BAD_CONSTRAINTS: "no node meets its constraints",
    Reason.CONSTRAINTS: "waits for nodes that meet its constraints",
    Reason.CLEANING: "its previous run is being cleaned up",
    Reason.LICENSES: "waits for licenses",
    Reason.RESERVATION: "waits for its reservation",
    Reason.RESERVATION_DELETED: "its reservation was deleted",
    Reason.PARTITION_DOWN: "its partition is down",
    Reason.PARTITION_INACTIVE: "its partition is inactive",
    Reason.PARTITION_CONFIG: "its partition cannot run it",
    Reason.PARTITION_NODE_LIMIT: "its partition does not allow its node count",
    Reason.PARTITION_TIME_LIMIT: "exceeds its partition's time limit",
    Reason.TOO_MUCH_MEMORY: "exceeds its partition's memory limit",
    Reason.ACCOUNT_NOT_ALLOWED: "its partition does not allow its account",
    Reason.QOS_NOT_ALLOWED: "its partition does not allow its QOS",
    Reason.INVALID_ACCOUNT: "its user is not in its account",
    Reason.INVALID_QOS: "its user may not use its QOS",
    Reason.USAGE_THRESHOLD: "its user's fair share is too low for its QOS",
    Reason.MAX_POWERED_NODES: "no more nodes may be powered up",
    Reason.LIMIT: "a limit of its user, account or QOS is reached",
    Reason.BURST_BUFFER_RESOURCES: "waits for burst buffer space",
    Reason.BURST_BUFFER_STAGE_IN: "its files are being staged in",
    Reason.BURST_BUFFER_OPERATION: "a burst buffer operation failed",
    Reason.FED_JOB_LOCK: "waits for another cluster of the federation",
    Reason.SYSTEM_FAILURE: "the system failed",
    Reason.LAUNCH_FAILURE: "failed to launch",
    Reason.NON_ZERO_EXIT_CODE: "exited with an error",
    Reason.RAISED_SIGNAL: "ended with a signal",
    Reason.TIME_LIMIT: "reached the time limit",
    Reason.INACTIVE_LIMIT: "was inactive for too long",
    Reason.DEADLINE: "missed the deadline",
    Reason.OUT_OF_MEMORY: "ran out of memory",
    "Stalled": "stalled",
    "IdleGPUs": "left its GPUs idle",
    "ArrayMaxFailures": "too many tasks of its array failed",
    **dict(_limit_phrases(QOS_LIMITS, "its QOS")),
    **dict(_limit_phrases(ASSOCIATION_LIMITS, "its user or account")),
    "QOSMaxWallDurationPerJobLimit": "exceeds the time limit of its QOS",
    "AssocMaxWallDurationPerJobLimit": "exceeds the time limit of its user or account",
}


def describe_reason(reason: str) -> str:
    """Return a pending reason such as `QOSMaxGRESPerUser` in plain words. Any other text is returned unchanged."""
    if (nodes := reason.removeprefix(DISK_FULL_TEXT)) != reason:
        return f"waits for disk space on {nodes}"
    if (evidence := reason.removeprefix("GPUMemory: ")) != reason:
        return f"exceeded its part of a GPU: {evidence}"
    code, _, nodes = reason.partition(", UnavailableNodes:")
    phrase = _PHRASES.get(code, code)
    return f"{phrase}: {nodes}" if nodes else phrase
