"""Rules of machine version 2 that version 3 changed. Version 1 uses them too."""

from collections.abc import Mapping

from flurm.core import rejection_texts
from flurm.core.commands import BatchEnded
from flurm.core.compat.dispatch import as_of
from flurm.core.jobs import lifecycle, top
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job, ProgramRun


def handle_spank_rejection(cluster: Cluster, job: Job, command: BatchEnded) -> Outcome:
    """Always requeue a job that a SPANK plugin rejected, regardless of --no-requeue and MaxBatchRequeue.

    This is the old rule of state machine versions 1 and 2.
    """
    return lifecycle.requeue(cluster, job, command.now_s)


def reorder_each_queue(cluster: Cluster, promoted: list[Job], positions: list[int], *, by_operator: bool) -> Cluster:
    """Let `scontrol top` move priority among all jobs of the first job's user and partition.

    Accounts, QOS and priorities that an operator has set make no difference. This is the old rule of state machine
    versions 1 and 2.
    """
    owner = promoted[0].spec.user_id
    peers = [cluster.jobs[i] for i in cluster.pending if cluster.jobs[i].spec.user_id == owner]
    peers = [job for job in peers if job.priority and job.partition == promoted[0].partition]
    return top.reorder(cluster, promoted, positions, peers)


def share_cost(cluster: Cluster, shifts: list[int]) -> list[int]:
    """Return the priority shifts unchanged: `scontrol top` on all of a user's jobs costs nothing.

    This is the old rule of state machine versions 1 and 2.
    """
    return shifts


def admits_job(cluster: Cluster, capacity: int, usage_by_job: Mapping[int, int], uid: int | None, amount: int) -> bool:
    """Return False: the limits on long job texts and dependencies keep no reserve for other users.

    This is the old rule of state machine versions 1 and 2.
    """
    return False


def fits_program_reserve(cluster: Cluster, run: ProgramRun) -> bool:
    """Return False: the limit on queued external programs keeps no reserve for other users.

    This is the old rule of state machine versions 1 and 2.
    """
    return False


def fits_trigger_reserve(cluster: Cluster, uid: int) -> bool:
    """Return False: the limit on triggers keeps no reserve for other users.

    This is the old rule of state machine versions 1 and 2.
    """
    return False


def template_of(cluster: Cluster, text: rejection_texts.RejectionText) -> str:
    """Return the format template of a rejection message in its earlier wording.

    This is the old rule of state machine versions 1 and 2.
    """
    templates = {
        rejection_texts.CLUSTER_RENAMED: "this is {old}: to name it {new} takes a restart",
        rejection_texts.EMPTY_CONFIGURATION: (
            "it names no {kind}, and would end {count} of the jobs; if that is meant, cancel them first"
        ),
        rejection_texts.SIBLING_QUEUE_FULL: "the cluster that has the job has been away for long",
        rejection_texts.NOT_THE_ORIGIN: "ask {name}, which is the job's origin: -M {name}",
        rejection_texts.SEVERAL_QOS: "FLURM does not choose between QOS: name one",
        rejection_texts.TOO_MANY_LICENSES: "the parts together ask for more licenses than there are",
        rejection_texts.EMPTY_JOIN_TOKEN: "a token must count for some time and for some node",
        rejection_texts.DUPLICATE_JOIN_TOKEN: "the id is taken",
        rejection_texts.EXHAUSTED_JOIN_TOKEN: "this token has been used as often as it may be, by {nodes}",
        rejection_texts.INVALID_REGISTRATION: "{name} has to register with all that is configured",
        rejection_texts.EXPLICIT_RESERVATION_NODES: (
            "its nodes are named: give Nodes= too, to have them chosen by features"
        ),
    }
    return templates.get(text) or as_of(3, rejection_texts.template_of)(cluster, text)
