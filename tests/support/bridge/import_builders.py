"""Builders of slurmctld responses, for tests of importing a running Slurm cluster."""

from collections.abc import Iterable
from typing import Any

from flurm.bridge.info.nodes import node_info
from flurm.bridge.info.partitions import partition_info
from flurm.core.commands import Configure
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeState
from flurm.core.records.resources import NO_RESOURCES
from flurm.migrate.convert.cluster import ImportResult, convert_cluster
from flurm.migrate.convert.jobs import job_id_of
from flurm.migrate.convert.snapshot import SlurmSnapshot
from protocol.constants import MEM_PER_CPU, NICE_OFFSET, NO_VAL, NO_VAL16, JobFlag
from protocol.messages import JobInfo, JobResources, NodeInfo, PartitionInfo, StepId, StepInfo
from protocol.versions import Version
from protocol.wire import Bits
from tests.support.bridge import recorded, recorded_state

NOW_S = 1_700_000_000
SCRIPT = b"#!/bin/sh\nexit 0\n"
ENVIRONMENT = (b"HOME=/mnt/alice", b"PATH=/bin")


def make_configure_command(cluster: Cluster) -> Configure:
    """Return a Configure command with the cluster's settings, partitions and nodes, reset to unregistered."""
    nodes = (cluster.nodes[name] for name in cluster.node_order)
    unregistered_nodes = tuple(
        node.with_(
            facts=None, state=NodeState.UNKNOWN, flags=0, reason=None, reason_s=0, last_busy_s=0, used=NO_RESOURCES,
            used_cores=0,
        )
        for node in nodes
    )  # fmt: skip
    return Configure(
        now_s=NOW_S, settings=cluster.settings, nodes=unregistered_nodes, partitions=tuple(cluster.partitions.values())
    )


def make_idle_cluster() -> Cluster:
    """Return an idle cluster with four two-core nodes and the partitions of the recordings."""
    return recorded_state.build_cluster_without_jobs("22.05", "idle", Version.V22_05)


def run_import(jobs: Iterable[JobInfo] = (), **overrides: Any) -> ImportResult:
    """Import `jobs` into the idle test cluster. `overrides` replaces other slurmctld responses."""
    jobs = tuple(jobs)
    script_job_ids = [job.array_job_id or job_id_of(job) for job in jobs if job.batch_flag]
    overrides.setdefault("scripts", dict.fromkeys(script_job_ids, SCRIPT))
    overrides.setdefault("environments", dict.fromkeys(script_job_ids, ENVIRONMENT))
    cluster = make_idle_cluster()
    overrides.setdefault("nodes", tuple(node_info(cluster.node_at(index), None) for index in range(4)))
    overrides.setdefault(
        "partitions", tuple(partition_info(cluster, partition) for partition in cluster.partitions.values())
    )
    defaults: dict[str, Any] = {"version": Version.V22_05, "fetched_s": NOW_S, "next_job_id": 70100}
    responses = SlurmSnapshot(cluster_name="testc", release="22.05.8", jobs=jobs, **(defaults | overrides))
    return convert_cluster(responses, make_configure_command(cluster), {1001: "alice"}.get)


def pending_job_info(job_id: int, **fields: Any) -> JobInfo:
    """Return the JobInfo of a pending batch job owned by alice."""
    defaults: dict[str, Any] = {
        "job_id": job_id, "name": "job", "user_id": 1001, "group_id": 1001, "batch_flag": 1, "partition": "debug",
        "array_task_id": NO_VAL, "priority": 100, "time_limit": 10, "nice": NICE_OFFSET, "requeue": 1,
        "submit_time": NOW_S - 100, "eligible_time": NOW_S - 100, "num_cpus": 1, "num_nodes": 1, "num_tasks": 1,
        "cpus_per_task": 1, "pn_min_cpus": 1, "pn_min_memory": MEM_PER_CPU | 100, "shared": NO_VAL16,
        "core_spec": NO_VAL16, "cpu_freq_min": NO_VAL, "cpu_freq_max": NO_VAL, "cpu_freq_gov": NO_VAL,
        "bitflags": int(JobFlag.USE_DEFAULT_PART), "work_dir": "/mnt/alice",
        "tres_req_str": "cpu=1,mem=100M,node=1,billing=1",
    }  # fmt: skip
    return JobInfo(**(defaults | fields))


def running_job_info(job_id: int, node: str = "n1", **fields: Any) -> JobInfo:
    """Return the JobInfo of a batch job that runs on the first core of `node`."""
    resources = JobResources(
        nhosts=1, ncpus=1, nodes=node, cpus=[1], memory_allocated=[100], sockets_per_node=[1], cores_per_socket=[2],
        sock_core_rep_count=[1], core_bitmap=Bits(2, 1),
    )  # fmt: skip
    defaults = {
        "job_state": 1, "nodes": node, "batch_host": node, "job_resrcs": resources, "start_time": NOW_S - 90,
        "end_time": NOW_S + 510,
    }  # fmt: skip
    return pending_job_info(job_id, **(defaults | fields))


def recorded_responses(release: str, moment: str, version: int) -> dict[str, Any]:
    """Return the nodes, partitions and time of a recorded moment, as keyword arguments for `run_import`."""
    nodes: tuple[NodeInfo, ...] = tuple(recorded.load_reply(release, moment, "nodes", version).record.node_array)
    partitions: tuple[PartitionInfo, ...] = tuple(
        recorded.load_reply(release, moment, "partitions", version).record.partition_array
    )
    now_s = recorded.load_reply(release, moment, "nodes", version).now_s
    return {"version": version, "fetched_s": now_s, "nodes": nodes, "partitions": partitions}


def make_step_info(job_id: int, number: int) -> StepInfo:
    """Return the StepInfo of a step with one task on n1."""
    step_id = StepId(job_id=job_id, step_id=number, step_het_comp=NO_VAL)
    return StepInfo(step_id=step_id, nodes="n1", num_tasks=1, num_cpus=1)
