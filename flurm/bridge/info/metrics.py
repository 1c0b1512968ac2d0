"""The pages of Slurm 26.05's metrics/openmetrics plugin. As there, memory is in MiB even if a name ends in `_bytes`."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator

from flurm.bridge.context import Context
from flurm.bridge.info.nodes import derived_node_flags, wire_node_state
from flurm.bridge.info.stats import stats_response
from flurm.core.jobs.arrays import count_jobs
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import Job
from flurm.slurm.name_service import user_name
from flurm.util.throttle import backing_off
from protocol.constants import NO_VAL64, NodeStateFlag

Groups = dict[str, Counter[str]]
"""Values by label value and name. The empty label value stands for a sample without a label."""


def _names(text: str) -> dict[str, str]:
    """Parse words of the form `metric:source`, or `metric` if both are the same."""
    return {word.partition(":")[0]: word.rpartition(":")[2] for word in text.split()}


_JOBS = """:total bootfail:boot_fail cancelled completed completing configuring cpus_alloc deadline expediting failed
    fed_requeued finished gpus_alloc hold memory_alloc node_failed:node_fail outofmemory:out_of_memory pending
    powerup_node:power_up_node preempted requeued:requeue resizing revoked running signaling stageout:stage_out started
    suspended timeout """
_PARTITION_JOBS = "max_job_nodes max_job_nodes_nohold min_job_nodes min_job_nodes_nohold wait_part_node_limit"
_NODE = """cpus cpus_alloc cpus_effective:cpus_efctv cpus_idle gpus gpus_alloc memory_alloc_bytes:mem_alloc
    memory_effective_bytes:mem_avail memory_free_bytes:mem_free memory_bytes:mem_tot"""
_NODES = """:total alloc:allocated blocked cloud down drain drained draining dyn_future:dynamic_future
    dyn_normal:dynamic_norm external fail future idle invalid_reg maint mixed planned power_down power_up powered_down
    powering_up reboot_issued resv:res unknown """
_PARTITION_NODES = """cg:completing no_resp:no_respond reboot_requested powering_down cpus_efctv cpus_idle cpus_alloc
    mem_alloc mem_avail mem_free mem_tot"""
_SDIAG = _names("""agent_cnt:agent_count agent_queue_size agent_thread_cnt:agent_thread_count
    backfilled_het_jobs:bf_backfilled_het_jobs backfilled_jobs:bf_backfilled_jobs bf_cycle_cnt:bf_cycle_counter
    bf_cycle_last bf_cycle_max bf_cycle_tot:bf_cycle_sum bf_depth_tot:bf_depth_sum bf_depth_try_tot:bf_depth_try_sum
    bf_active bf_last_depth bf_last_depth_try bf_queue_len bf_queue_len_tot:bf_queue_len_sum bf_table_size
    bf_table_size_tot:bf_table_size_sum bf_when_last_cycle sdiag_jobs_canceled:jobs_canceled
    sdiag_jobs_completed:jobs_completed sdiag_jobs_failed:jobs_failed sdiag_jobs_pending:jobs_pending
    sdiag_jobs_running:jobs_running sdiag_jobs_started:jobs_started sdiag_jobs_submitted:jobs_submitted
    sdiag_job_states_ts:job_states_ts last_backfilled_jobs:bf_last_backfilled_jobs sdiag_latency:gettimeofday_latency
    schedule_cycle_cnt:schedule_cycle_counter schedule_cycle_depth schedule_cycle_last schedule_cycle_max
    schedule_cycle_tot:schedule_cycle_sum schedule_queue_len server_thread_cnt:server_thread_count
    slurmdbd_queue_size:dbd_agent_queue_size last_proc_req_start:req_time_start sched_stats_timestamp:req_time""")
_MEANS = _names("""bf_depth_mean:bf_depth_tot bf_mean_cycle:bf_cycle_tot bf_mean_table_sz:bf_table_size_tot
    bf_queue_len_mean:bf_queue_len_tot bf_try_depth_mean:bf_depth_try_tot sched_mean_cycle:schedule_cycle_tot
    sched_mean_depth_cycle:schedule_cycle_depth""")
_EXITS = _names("""sched_exit_end sched_exit_max_depth sched_exit_max_job_start sched_exit_lic sched_exit_rpc_cnt
    sched_exit_timeout bf_exit_end bf_exit_max_job_start bf_exit_max_job_test bf_exit_state_changed bf_exit_table_limit
    bf_exit_timeout""")
_SUBJECTS = {
    "slurm": "Controller statistics",
    "slurm_account_jobs": "Jobs of the account",
    "slurm_jobs": "Jobs in the cluster",
    "slurm_node": "Resources of the node",
    "slurm_nodes": "Nodes in the cluster",
    "slurm_partition": "Resources of the partition",
    "slurm_partition_jobs": "Jobs in the partition",
    "slurm_partition_nodes": "Nodes in the partition",
    "slurm_user_jobs": "Jobs of the user",
}
"""The start of a metric's HELP text, by the prefix of its name."""
_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n"})


def render_page(path: str, context: Context) -> bytes:
    """Return one of the `PAGES` in the Prometheus text format."""
    return "".join(PAGES[path](context)).encode(errors="replace")


def _gauges(prefix: str, names: str, groups: Groups, label: str = "") -> Iterator[str]:
    labels = {key: f'{{{label}="{key.translate(_ESCAPES)}"}}' if key else "" for key in groups}
    for suffix, source in backing_off(_names(names).items()):
        name = f"{prefix}_{suffix}".rstrip("_")
        unit = " (MiB)" if source.startswith("mem") else ""
        yield f"# HELP {name} {_SUBJECTS[prefix]}: {source.replace('_', ' ')}{unit}\n"
        yield f"# TYPE {name} gauge\n"
        yield from (f"{name}{labels[key]} {values[source]}\n" for key, values in groups.items())


def _count_jobs(context: Context, group_of: Callable[[Job], str]) -> Groups:
    groups: Groups = defaultdict(Counter)
    for job in backing_off(context.cluster.jobs.values()):
        values, count = groups[group_of(job)], count_jobs(job)
        values["total"] += count
        values[job.state.name.lower()] += count
        for flag in JobFlag(job.flags) if job.flags else ():
            values[str(flag.name).lower()] += count
        if job.state is JobState.PENDING:
            _add_pending(values, job, count)
            continue
        values["started"] += count
        if job.state.is_finished:
            values["finished"] += count
        elif allocation := job.allocation:
            held, gpus = allocation.held, sum(grant.count for grant in allocation.gres if grant.name == GPU)
            values.update(
                cpus_alloc=held.cpus, memory_alloc=held.memory_mib, gpus_alloc=gpus, nodes_alloc=len(allocation.shares)
            )
    return groups


def _add_pending(values: Counter[str], job: Job, count: int) -> None:
    values["hold"] += count if job.hold else 0
    values["wait_part_node_limit"] += count if job.reason is Reason.PARTITION_NODE_LIMIT else 0
    for name, nodes in (
        ("min_job_nodes", job.spec.min_nodes),
        ("max_job_nodes", job.spec.max_nodes or job.spec.min_nodes),
    ):
        for key in (name,) if job.hold else (name, f"{name}_nohold"):
            values[key] = max(values[key], nodes)


def _node_values(context: Context) -> Groups:
    groups, derived = {}, derived_node_flags(context.cluster)
    for node in backing_off(context.cluster.nodes.values()):
        load, flags = context.loads(node.name), wire_node_state(node) & ~0xF | derived.get(node.name, 0)
        values = groups[node.name] = Counter(
            [node.display_state.name.lower(), *(str(flag.name).lower() for flag in NodeStateFlag(flags))]
        )
        values["draining" if node.jobs or node.completing_jobs else "drained"] = values["drain"]
        values.update(
            total=1,
            cpus=node.cpus,
            cpus_alloc=node.used.cpus,
            cpus_efctv=node.job_cpus,
            cpus_idle=max(0, node.job_cpus - node.used.cpus),
            gpus=sum(gres.count for gres in node.devices if gres.name == GPU),
            gpus_alloc=sum(gres.count for gres in node.used_gres if gres.name == GPU),
            mem_alloc=node.used.memory_mib,
            mem_avail=node.job_memory_mib,
            mem_tot=node.real_memory_mib,
            mem_free=load.free_memory_mib if load and load.free_memory_mib != NO_VAL64 else 0,
        )
    return groups


def _sum(nodes: list[Counter[str]]) -> Counter[str]:
    total: Counter[str] = Counter()
    for values in backing_off(nodes):
        total.update(values)
    return total


def _jobs(context: Context) -> Iterator[str]:
    return _gauges("slurm_jobs", _JOBS + "nodes_alloc", {"": _count_jobs(context, lambda _: "")[""]})


def _users_and_accounts(context: Context) -> Iterator[str]:
    by_uid = _count_jobs(context, lambda job: str(job.spec.user_id))
    users = {user_name(int(uid)) or uid: values for uid, values in by_uid.items()}
    yield from _gauges("slurm_user_jobs", _JOBS + "nodes_alloc", users, "username")
    accounts = _count_jobs(context, lambda job: job.spec.account or "")
    yield from _gauges("slurm_account_jobs", _JOBS + "nodes_alloc", accounts, "account")


def _nodes(context: Context) -> Iterator[str]:
    yield from _gauges("slurm_node", _NODE, nodes := _node_values(context), "node")
    names = _NODES + "completing noresp:no_respond reboot_req:reboot_requested"
    yield from _gauges("slurm_nodes", names, {"": _sum([*nodes.values()])})


def _partitions(context: Context) -> Iterator[str]:
    cluster, nodes, jobs = context.cluster, _node_values(context), _count_jobs(context, lambda job: job.partition)
    sums = {
        name: _sum([nodes[node.name] for node in cluster.nodes_in(partition.node_mask)])
        for name, partition in cluster.partitions.items()
    }
    for values in jobs.values():  # Slurm leaves finished jobs out of a partition's total.
        values["total"] -= values["finished"]
    yield from _gauges("slurm", "partitions", {"": Counter(partitions=len(sums))})
    yield from _gauges(
        "slurm_partition_jobs", _JOBS + _PARTITION_JOBS, {name: jobs[name] for name in sums}, "partition"
    )
    yield from _gauges("slurm_partition_nodes", _NODES + _PARTITION_NODES, sums, "partition")
    yield from _gauges("slurm_partition", "cpus gpus", sums, "partition")


def _scheduler(context: Context) -> Iterator[str]:
    stats = stats_response(context.counters, context.cluster, context.now_s, context.accounting_queue_size())
    values = {name: getattr(stats, field) for name, field in _SDIAG.items()}
    for name, total in _MEANS.items():
        values[name] = values[total] // (values["bf_cycle_cnt" if name.startswith("bf") else "schedule_cycle_cnt"] or 1)
    values.update(zip(_EXITS, [*stats.schedule_exit, *stats.bf_exit], strict=True))
    return _gauges("slurm", " ".join(values), {"": Counter(values)})


SCHEDULER_PAGE = "/metrics/scheduler"
"""The only page that needs more than the cluster state."""
PAGES = {
    "/metrics/jobs": _jobs,
    "/metrics/jobs-users-accts": _users_and_accounts,
    "/metrics/nodes": _nodes,
    "/metrics/partitions": _partitions,
    SCHEDULER_PAGE: _scheduler,
}
