"""The environment of a batch script, built as slurmstepd builds it.

The node's variables override the submitted environment. Variables that only carry the submitter's limits
(`SLURM_RLIMIT_*`, `SLURM_UMASK`) are removed and applied. The reference is the behaviour of slurmd 22.05, recorded in
tests/data/node.

The submitting command sets SLURM_SUBMIT_DIR, SLURM_SUBMIT_HOST, SLURM_JOB_NAME, SLURM_PRIO_PROCESS, SLURM_NTASKS,
SLURM_NPROCS, SLURM_CPUS_PER_TASK, SLURM_NTASKS_PER_NODE, SLURM_DISTRIBUTION, SLURM_EXPORT_ENV, SLURM_GET_USER_ENV and
SLURM_OPEN_MODE. The controller sets SLURM_ARRAY_TASK_COUNT, _MIN, _MAX and _STEP. `from_wire` sets SLURM_OOM_KILL_STEP
and SLURM_JOB_LICENSES. This module sets the rest.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import lru_cache

import msgspec

from flurm.slurm.launch.spec import MEM_PER_CPU, NO_VAL, LaunchSpec
from protocol.hostlist import HostlistError, expand

_RLIMIT_PREFIXES = ("SLURM_RLIMIT_",)
_LIMIT = re.compile(r"(U?)([0-9]{1,20})")
"""A leading U marks a limit that the user listed in --propagate."""
_UMASK = re.compile(r"0*[0-7]{1,3}")


class SubmittedEnvironment(msgspec.Struct, frozen=True):
    """A parsed job environment: variables, soft limits by name ('NOFILE'), umask and --get-user-env."""

    variables: dict[str, str]
    limits: dict[str, int]
    umask: int | None
    wants_login: bool
    explicit_limits: frozenset[str] = frozenset()
    """The limits listed in --propagate."""


def parse_submitted_environment(environment: Iterable[str]) -> SubmittedEnvironment:
    """Split NAME=value strings into variables, resource limits and umask. Items without '=' are dropped."""
    parsed = _parse_environment(tuple(environment))
    return msgspec.structs.replace(parsed, variables=parsed.variables.copy(), limits=parsed.limits.copy())


@lru_cache(maxsize=4)  # A launch needs it several times, and the tasks of an array have the same one.
def _parse_environment(environment: tuple[str, ...]) -> SubmittedEnvironment:
    variables: dict[str, str] = {}
    for item in environment:
        name, equals, value = item.partition("=")
        if equals and name:
            variables[name] = value
    rlimits = {
        name.removeprefix("SLURM_RLIMIT_"): match
        for name, value in variables.items()
        if name.startswith("SLURM_RLIMIT_") and (match := _LIMIT.fullmatch(value))
    }
    limits = {name: int(match[2]) for name, match in rlimits.items()}
    explicit = frozenset(name for name, match in rlimits.items() if match[1])
    text = variables.pop("SLURM_UMASK", "")
    umask = int(text, 8) if _UMASK.fullmatch(text) else None
    exported = {name: value for name, value in variables.items() if not name.startswith(_RLIMIT_PREFIXES)}
    return SubmittedEnvironment(exported, limits, umask, "SLURM_GET_USER_ENV" in exported, explicit)


def batch_variables(
    spec: LaunchSpec, node_name: str, working_cluster: str = "", slurm_conf: str = ""
) -> dict[str, str]:
    """Return the variables that the node sets for a batch script, except SLURM_TASK_PID.

    `working_cluster` is the controller's name:host:port:version:plugin, and `slurm_conf` is the path of flurmd's
    configuration file. Empty optional values are omitted. The script's process sets SLURM_TASK_PID itself.
    """
    cpus = expand_counts(spec.cpus_per_node, spec.cpu_count_reps)
    listed = arbitrary_task_counts(spec.environment, spec.node_list, spec.ntasks)
    tasks = listed or tasks_per_node(spec.ntasks, spec.cpus_per_task, cpus)
    on_node = cpus[spec.node_id] if spec.node_id < len(cpus) else 1
    variables = {
        "ENVIRONMENT": "BATCH",
        "HOSTNAME": node_name,
        "SLURMD_NODENAME": node_name,
        "SLURM_CLUSTER_NAME": spec.cluster_name,
        "SLURM_CPUS_ON_NODE": str(on_node),
        "SLURM_GTIDS": "0",
        "SLURM_JOBID": str(spec.job_id),
        "SLURM_JOB_CPUS_PER_NODE": compress_counts(cpus),
        "SLURM_JOB_GID": str(spec.gid),
        "SLURM_JOB_ID": str(spec.job_id),
        "SLURM_JOB_NAME": spec.job_name,
        "SLURM_JOB_NODELIST": spec.node_list,
        "SLURM_JOB_NUM_NODES": str(len(cpus)),
        "SLURM_JOB_PARTITION": spec.partition,
        "SLURM_JOB_UID": str(spec.uid),
        "SLURM_JOB_USER": spec.user_name,
        "SLURM_LOCALID": "0",
        "SLURM_NNODES": str(len(cpus)),
        "SLURM_NODEID": "0",
        "SLURM_NODELIST": spec.node_list,
        "SLURM_PROCID": "0",
        "SLURM_TASKS_PER_NODE": compress_counts(tasks),
        "SLURM_TOPOLOGY_ADDR": node_name,
        "SLURM_TOPOLOGY_ADDR_PATTERN": "node",
    }
    optional = {
        "SLURM_CONF": slurm_conf,
        "SLURM_JOB_ACCOUNT": spec.account,
        "SLURM_JOB_END_TIME": str(spec.end_s or ""),
        "SLURM_JOB_QOS": spec.qos,
        "SLURM_JOB_RESERVATION": spec.reservation,
        "SLURM_JOB_START_TIME": str(spec.start_s or ""),
        "SLURM_NODE_ALIASES": spec.node_aliases,
        "SLURM_OVERCOMMIT": "1" if spec.overcommit else "",
        "SLURM_RESTART_COUNT": str(spec.restart_count) if spec.restart_count else "",
        "SLURM_WORKING_CLUSTER": working_cluster,
    }
    if spec.is_array_task:
        optional["SLURM_ARRAY_JOB_ID"] = str(spec.array_job_id)
        optional["SLURM_ARRAY_TASK_ID"] = str(spec.array_task_id)
    if spec.mem_request & MEM_PER_CPU:
        optional["SLURM_MEM_PER_CPU"] = str(spec.mem_request & ~MEM_PER_CPU)
    elif spec.mem_request:
        optional["SLURM_MEM_PER_NODE"] = str(spec.mem_request)
    return variables | {name: value for name, value in optional.items() if value}


def batch_environment(
    spec: LaunchSpec, node_name: str, working_cluster: str = "", slurm_conf: str = ""
) -> dict[str, str]:
    """Return a batch script's full environment, without the login environment and SLURM_TASK_PID."""
    environment = parse_submitted_environment(spec.environment).variables
    variables = batch_variables(spec, node_name, working_cluster, slurm_conf)
    if "SLURM_JOB_NAME" in environment and not spec.job_name:
        del variables["SLURM_JOB_NAME"]
    environment.pop("SLURM_WORKING_CLUSTER", None)  # The submitter's value would misdirect srun.
    environment.update((name, value) for name, value in variables.items() if value)
    environment.setdefault("TMPDIR", "/tmp")  # noqa: S108  # Same default as in Slurm.
    return environment


def tasks_per_node(ntasks: int, cpus_per_task: int, cpus: Sequence[int]) -> list[int]:
    """Return each node's task count, assigned round-robin. Fill all CPUs if `ntasks` is unset."""
    per_task = max(1, cpus_per_task)
    capacity = [max(1, count // per_task) for count in cpus]
    if ntasks in (0, NO_VAL):
        return capacity
    return _distribute_round_robin(ntasks, capacity)


def expand_counts(values: Sequence[int], repetitions: Sequence[int]) -> list[int]:
    """Expand run-length encoded counts: (3, 1), (2, 1) -> [3, 3, 1]."""
    return [value for value, count in zip(values, repetitions, strict=True) for _ in range(count)]


def compress_counts(counts: Sequence[int]) -> str:
    """Format counts in Slurm's run-length notation: [3, 3, 1] -> '3(x2),1'."""
    groups: list[list[int]] = []
    for count in counts:
        if groups and groups[-1][0] == count:
            groups[-1][1] += 1
        else:
            groups.append([count, 1])
    return ",".join(f"{value}(x{times})" if times > 1 else str(value) for value, times in groups)


def arbitrary_task_counts(environment: Iterable[str], node_list: str, ntasks: int) -> list[int]:
    """Return each node's task count under --distribution=arbitrary.

    Return an empty list if SLURM_ARBITRARY_NODELIST is unset or does not match this job; it may be inherited.
    """
    prefix = "SLURM_ARBITRARY_NODELIST="
    text = next((item.removeprefix(prefix) for item in environment if item.startswith(prefix)), "")
    if not text:
        return []
    try:
        listed, nodes = Counter(expand(text)), expand(node_list)
    except HostlistError:
        return []
    return [listed[name] for name in nodes] if listed.keys() == set(nodes) and listed.total() == ntasks else []


def _distribute_round_robin(ntasks: int, capacity: Sequence[int]) -> list[int]:
    """Assign tasks to nodes in rotation up to their capacity, then spread any excess evenly."""
    tasks, remaining = [0] * len(capacity), ntasks
    while remaining and any(tasks[index] < available for index, available in enumerate(capacity)):
        for index, available in enumerate(capacity):
            if remaining and tasks[index] < available:
                tasks[index] += 1
                remaining -= 1
    return _spread_excess(tasks, remaining)


def _spread_excess(tasks: list[int], remaining: int) -> list[int]:
    """Add `remaining` tasks evenly to the per-node counts."""
    per_node, extra = divmod(remaining, len(tasks))
    return [count + per_node + (index < extra) for index, count in enumerate(tasks)]
