"""The rules of machine version 7 that version 8 changed."""

from flurm.core.compat.dispatch import as_of
from flurm.core.policy.effective_limits import find_user
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.registry import User
from flurm.core.records.reservations import Reservation, ReservationRequest
from flurm.core.records.steps import StepSpec
from flurm.core.steps import select as step_select


def find_submitter(cluster: Cluster, uid: int, login: str | None) -> User | None:
    """Take a new login for the accounting user who has its uid."""
    return find_user(cluster.registry, uid, login)


def repeats_per_socket_request(cluster: Cluster, job: Job, spec: StepSpec) -> bool:
    """Treat the --gpus-per-socket of a step in a whole-node job as the step's own request."""
    has_whole_nodes = job.allocation is not None and job.allocation.whole_nodes
    return not has_whole_nodes and as_of(8, step_select.repeats_per_socket_request)(cluster, job, spec)


def without_per_socket_gres(cluster: Cluster, spec: StepSpec) -> StepSpec:
    """Keep a step's --gpus-per-socket, which then counts only the job's --sockets-per-node."""
    return spec


def has_cores_for_each_node(cluster: Cluster, new: Reservation, request: ReservationRequest) -> bool:
    """Accept too few cores, so that the reservation leaves out some of its nodes."""
    return True
