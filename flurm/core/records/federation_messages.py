"""Messages between federation siblings, and the state kept until they are acknowledged.

Each outgoing message is wrapped in an `OutboxEntry` with an increasing sequence number. Inbound-only messages that
contain commands are defined in `flurm.core.commands`.
"""

import msgspec

from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Dependency
from flurm.core.records.record import Record


class SiblingMessage(Record, frozen=True, tag=True):
    """Base class of federation messages, each of which concerns one job."""

    job_id: int


class OfferJob(SiblingMessage, frozen=True, tag="Offer"):
    """The origin's request that a sibling create a copy of the job, as it is at sending time."""


class OfferDeclined(SiblingMessage, frozen=True, tag="Declined"):
    """A sibling's notice to the origin that it has no copy of the job."""

    refusal: Refusal = Refusal.UNSPECIFIED


class UpdateCopy(SiblingMessage, frozen=True, tag="Amend"):
    """The origin's notice to a sibling that job fields have changed, as in `UpdateJob`."""

    user_id: int = 0
    fields: tuple[str, ...] = ()
    priority: int | None = None


class CopyUpdated(SiblingMessage, frozen=True, tag="Amended"):
    """A federation sibling's reply to an update of its copy of a job. `refusal` is None on success."""

    refusal: Refusal | None = None


class LockJob(SiblingMessage, frozen=True, tag="Lock"):
    """A sibling's request to the origin for the lock to start a job.

    This is the only message that gets a direct response.
    """


class UnlockJob(SiblingMessage, frozen=True, tag="Unlock"):
    """A sibling's release of the origin's lock on a job that it did not start."""


class SiblingJobStarted(SiblingMessage, frozen=True, tag="Started"):
    """A sibling's notice to the origin that it has started the job."""

    start_s: int = 0


class SiblingJobEnded(SiblingMessage, frozen=True, tag="Ended"):
    """A notice that a federated job has ended.

    From a sibling, it means that the job is finished and cleaned up. From the origin, it revokes the sibling's copy.
    """

    state: JobState = JobState.CANCELLED
    exit_status: int = 0
    start_s: int = 0


class SiblingSignal(SiblingMessage, frozen=True, tag="Signal"):
    """A user's cancel or signal request, forwarded in either direction. See `KillJob`."""

    user_id: int = 0
    signal: int = 9
    batch_only: bool = False
    whole_job: bool = False
    steps_only: bool = False
    requeues: bool = False


class SiblingRequeue(SiblingMessage, frozen=True, tag="Requeue"):
    """A slurmctld sibling's request that the origin requeue the job."""

    hold: bool = False
    special_exit: bool = False


class RemoteDependencies(SiblingMessage, frozen=True, tag="Awaits"):
    """The origin's list of a job's dependencies on a sibling's jobs. It replaces any earlier list."""

    user_id: int = 0
    name: str = ""
    dependencies: tuple[Dependency, ...] = ()


class DependencyUpdate(SiblingMessage, frozen=True, tag="Verdicts"):
    """A sibling's report to the origin on the state of a job's remote dependencies."""

    dependencies: tuple[Dependency, ...] = ()


VerbatimMessage = (
    OfferDeclined
    | CopyUpdated
    | LockJob
    | UnlockJob
    | SiblingJobStarted
    | SiblingJobEnded
    | SiblingSignal
    | RemoteDependencies
    | DependencyUpdate
)
"""Messages that have the same type when sent and when received."""


class OutboxEntry(Record, frozen=True):
    """A numbered outgoing message that a federation sibling has not acknowledged yet."""

    number: int
    message: VerbatimMessage | OfferJob | UpdateCopy = msgspec.field(name="word")


class SiblingChannel(Record, frozen=True):
    """The messaging state for one federation sibling.

    Its unacknowledged outgoing messages occupy the queue positions `first` to `end - 1`.
    """

    first: int = 0
    end: int = 0
    last_received: int = msgspec.field(default=0, name="heard")
    """The sequence number last received; 0 for a slurmctld, which does not number its messages."""
    is_late: bool = False
    """Whether the sibling has left a lock request unanswered."""
    is_behind: bool = False
    """Whether messages were dropped because the outbox was full."""


class LockRequest(Record, frozen=True):
    """This cluster's request for a federated job's lock, with its message's sequence number."""

    message_number: int = msgspec.field(name="letter")
    since_s: int
    is_granted: bool | None = None
    """None until the origin responds."""


class SiblingJobView(Record, frozen=True):
    """A job's state as reported by a federation sibling."""

    job_id: int
    state: JobState = JobState.PENDING
    is_completing: bool = False
    is_offered: bool = False
    """Whether the sender is the job's origin and this cluster should have a copy."""
    restarts: int = 0
    start_s: int = 0
    exit_status: int = 0


class SiblingSync(Record, frozen=True, tag="Sync"):
    """A list of all jobs that a sibling shares with this cluster, sent on each new connection."""

    time_s: int
    jobs: tuple[SiblingJobView, ...] = ()
