"""Where a job has its files between two runs. The record of a paused or requeued job names no node."""

from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from flurm.client.connection import ControllerClient
from flurm.client.history.query import fetch_runs
from flurm.client.history.source import ClientSource
from flurm.client.sync.expiry import directory_of
from flurm.core.records.fault_tolerance import JobRun
from protocol.messages import JobInfo


def find_last_nodes(runs: Sequence[JobRun]) -> tuple[str, ...]:
    """Return the nodes of the latest of some runs, with that of the script first."""
    return next((run.nodes for run in reversed(runs) if run.nodes), ())


def with_last_hosts(records: Sequence[JobInfo], controller: ControllerClient) -> list[JobInfo]:
    """Give the `batch_host` of its last run to each job that has a directory but no node. Raises RpcError."""
    by_array = defaultdict[int, list[JobInfo]](list)
    for job in records:
        if job.restart_cnt and not job.batch_host and directory_of(job):
            by_array[job.array_job_id or job.job_id].append(job)
    hosts = dict[int, str]()
    for job_id, tasks in by_array.items():
        known = fetch_runs(ClientSource(controller), job_id, whole_array=bool(tasks[0].array_job_id))
        for job in tasks:
            if job.job_id in known and (nodes := find_last_nodes(known[job.job_id].runs)):
                hosts[job.job_id] = nodes[0]
    return [replace(job, batch_host=hosts[job.job_id]) if job.job_id in hosts else job for job in records]
