"""The public API that `import flurm` exposes. See docs/user-guide/python.md.

    cluster      submit, jobs, nodes, cancel, map; `connecting` finds whom to ask
    handle       one job: waiting, output
    options      keywords as sbatch's options; `names`, what stands for a job
    records      jobs and nodes as plain values
    executor     `concurrent.futures`: its `backlog` of calls, its `crew` of jobs, the `door` at which workers call
    errors       what is raised

The requests themselves are those of the command line (`flurm.client`).
"""

from flurm.api.cluster import Cluster
from flurm.api.errors import Error, JobFailed, NoSuchJob, Refused, Unreachable, WorkerLost
from flurm.api.executor import Executor
from flurm.api.handle import Job
from flurm.api.records import JobInfo, NodeInfo

__all__ = [
    "Cluster", "Error", "Executor", "Job", "JobFailed", "JobInfo", "NoSuchJob", "NodeInfo", "Refused", "Unreachable",
    "WorkerLost", "cancel", "job", "jobs", "map", "nodes", "submit",
]  # fmt: skip

_NEAREST = Cluster()
submit = _NEAREST.submit
job = _NEAREST.job
jobs = _NEAREST.jobs
nodes = _NEAREST.nodes
cancel = _NEAREST.cancel
map = _NEAREST.map
