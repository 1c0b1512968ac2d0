"""The public API that `import flurm` exposes. See docs/user-guide/python.md.

    cluster      submit, jobs, nodes, cancel and map (start here); `connecting` finds the controllers
    handle       one job: waiting and output
    options      keyword arguments as sbatch options; `job_refs` parses job references
    records      jobs and nodes as plain values
    executor     `concurrent.futures`, built on `call_queue`, `worker_pool` and `worker_listener`
    errors       the exceptions

Requests go through the same client code as the command line (`flurm.client`). This package may import any other
except `flurm.aio` and `flurm.testing`.
"""

from flurm.api.cluster import Cluster
from flurm.api.errors import Error, JobFailed, NoSuchJob, Refused, Unreachable, WorkerLost
from flurm.api.executor import Executor
from flurm.api.handle import Job
from flurm.api.records import FileInfo, JobInfo, NodeInfo
from flurm.client.history.report import JobHistory, RunInfo
from flurm.client.sweeps.task_result import TaskResult

__all__ = [
    "Cluster", "Error", "Executor", "FileInfo", "Job", "JobFailed", "JobHistory", "JobInfo", "NoSuchJob", "NodeInfo",
    "Refused", "RunInfo", "TaskResult", "Unreachable", "WorkerLost", "cancel", "drain", "job", "jobs", "map", "nodes",
    "resume", "submit", "sweep",
]  # fmt: skip

_DEFAULT_CLUSTER = Cluster()
submit = _DEFAULT_CLUSTER.submit
sweep = _DEFAULT_CLUSTER.sweep
job = _DEFAULT_CLUSTER.job
jobs = _DEFAULT_CLUSTER.jobs
nodes = _DEFAULT_CLUSTER.nodes
cancel = _DEFAULT_CLUSTER.cancel
drain = _DEFAULT_CLUSTER.drain
resume = _DEFAULT_CLUSTER.resume
map = _DEFAULT_CLUSTER.map
