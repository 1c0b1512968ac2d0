"""A running cluster's nodes, limits and job history, read with the requests of sinfo, sacctmgr and sacct.

The controller therefore applies PrivateData as it does for those commands, and takes no part in the replay.
"""

from collections.abc import Iterable, Iterator

from flurm.accounting.registry.fetch import fetch_registry_rows
from flurm.bridge.configure import with_system_cores
from flurm.client.accounting.connection import AccountingClient
from flurm.client.connection import ControllerClient
from flurm.client.formatting import user_name
from flurm.client.nodes import load_nodes
from flurm.config.records import Config
from flurm.core.records.enums import NodeFlag
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.nodes import Node
from flurm.core.records.record import UNLIMITED
from flurm.core.records.registry import (
    CPU,
    INITIAL_REGISTRY,
    MEMORY,
    ROOT,
    Account,
    Association,
    Registry,
    with_cluster,
)
from flurm.simulation.workload.site import Site, build_cluster
from flurm.simulation.workload.traces import TraceJob
from flurm.slurm.name_service import uid_of
from flurm.slurm.tres import parse_amounts
from protocol import messages as wire
from protocol.constants import NO_VAL, DbdMessageType, JobState, MessageType, NodeStateFlag, ShowFlag
from protocol.dbd_constants import JobCondFlag
from protocol.hostlist import expand

_GPU_TRES = "gres/gpu"


def fetch_nodes(controller: ControllerClient, config: Config) -> tuple[Node, ...]:
    """Return the registered nodes of the cluster that runs with `config`. Raises RpcError."""
    nodes = tuple(map(_node_of, load_nodes(controller)))
    request = wire.PartitionInfoRequest(show_flags=int(ShowFlag.ALL))
    partitions = controller.fetch(wire.PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, request)
    # A node that the configuration does not put in one of its partitions has asked to join it.
    cluster, requested = build_cluster(Site(config, nodes), 0), dict[str, tuple[str, ...]]()
    for live in partitions.partition_array:
        if (partition := cluster.partitions.get(live.name or "")) is not None:
            for name in set(expand(live.nodes or "")).difference(cluster.names_in(partition.node_mask)):
                requested[name] = (*requested.get(name, ()), partition.name)
    return tuple(node.with_(partitions=requested.get(node.name, ())) for node in nodes)


def _node_of(info: wire.NodeInfo) -> Node:
    node = Node(
        info.name or "", 0, cpus=info.cpus, boards=info.boards, sockets=info.sockets, cores_per_socket=info.cores,
        threads_per_core=info.threads, real_memory_mib=info.real_memory, tmp_disk_mib=info.tmp_disk, weight=info.weight,
        features=tuple(filter(None, (info.features or "").split(","))), gres=info.gres,
        system_memory_mib=info.mem_spec_limit, topology=info.topology_str,
        flags=NodeFlag.DYNAMIC_NORM if info.node_state & NodeStateFlag.DYNAMIC_NORM else NodeFlag.NONE,
    )  # fmt: skip
    return with_system_cores(node, None, info.cpu_spec_list)


def fetch_registry(session: AccountingClient) -> Registry:
    """Return the accounts, users, associations and QOS that the caller may see."""
    rows = fetch_registry_rows(
        session.call, session.cluster, lambda names: {name: uid_of(name) for name in names}, Registry()
    )
    registry = with_cluster(INITIAL_REGISTRY, session.cluster).with_rows(rows)
    last_id = max(row.id for row in registry.associations.values())
    # PrivateData may hide an association's ancestors, without which it has no place in the tree.
    for row in [*registry.associations.values()]:
        parent = row.account if row.user else row.parent
        if parent and registry.association(session.cluster, parent) is None:
            last_id += 1
            registry = registry.with_rows([Association(session.cluster, parent, id=last_id, parent=ROOT)])
    accounts = [Account(name) for name in {row.account for row in registry.associations.values()} - {ROOT}]
    return registry.with_rows([*accounts, registry.sites[session.cluster].with_(last_id=last_id)])


def fetch_history(session: AccountingClient, since_s: int) -> tuple[list[TraceJob], int]:
    """Return the visible jobs that have run since `since_s`, and the number of records that never started."""
    flags = JobCondFlag.NO_TRUNC | JobCondFlag.DUP | JobCondFlag.NO_DEFAULT_USAGE | JobCondFlag.NO_STEP
    cond = wire.DbJobCond(cluster_list=[session.cluster], flags=flags, usage_start=since_s)
    records = session.fetch_items(DbdMessageType.DBD_GET_JOBS_COND, cond)
    started = [record for record in records if 0 < record.start < NO_VAL]
    jobs = [_job_of(record, session.tres, session.qos) for record in _without_preempted_runs(started)]
    jobs.sort(key=lambda job: (job.submit_s, job.array_id or job.id))
    return jobs, len(records) - len(started)


def _without_preempted_runs(records: Iterable[wire.DbJob]) -> Iterator[wire.DbJob]:
    """Replace a preempted run by the job's next one, because the replay decides by itself what to preempt."""
    previous = None
    for record in sorted(records, key=lambda record: (record.jobid, record.submit)):
        if previous is not None and previous.jobid == record.jobid and previous.state == JobState.PREEMPTED:
            record.submit, record.eligible = previous.submit, previous.eligible
        elif previous is not None:
            yield previous
        previous = record
    if previous is not None:
        yield previous


def _job_of(record: wire.DbJob, tres_names: dict[int, str], qos_names: dict[int, str]) -> TraceJob:
    allocated, requested = parse_amounts(record.tres_alloc_str), parse_amounts(record.tres_req_str)
    names = (tres_names.get(tres_id, "") for tres_id in requested)
    types = [name.partition(":")[2] for name in names if name.startswith(f"{_GPU_TRES}:")]
    limit_s = UNLIMITED if record.timelimit >= NO_VAL else 60 * record.timelimit
    return TraceJob(
        record.submit,
        # A job takes some seconds to end after its time limit.
        max(1, min(record.elapsed, limit_s) if record.state == JobState.TIMEOUT else record.elapsed),
        max(1, allocated.get(CPU, record.req_cpus)),
        limit_s,
        record.user or ascii_lower(user_name(record.uid)),
        ascii_lower(record.account or ""),
        record.partition or "",
        record.alloc_nodes,
        gpus=sum(max(0, count) for tres_id, count in allocated.items() if tres_names.get(tres_id) == _GPU_TRES),
        gpu_type=types[0] if len(types) == 1 else "",
        memory_mib=max(0, allocated.get(MEMORY, 0)),
        qos=qos_names.get(record.qosid, ""),
        features=record.constraints or "",
        eligible_s=record.eligible,
        array_id=record.array_job_id,
        array_task=record.array_task_id,
        array_throttle=record.array_max_tasks,
        id=record.jobid,
        uid=record.uid,
    )
