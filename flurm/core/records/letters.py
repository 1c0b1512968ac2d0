"""What clusters of a federation say to each other, and what is kept of it until it has arrived.

A word is what one says; a letter is a word on its way, with a number that rises from each to the next. Words that only
come in, and hold commands, are with those (`flurm.core.commands`).
"""

from flurm.core.records.enums import JobState, Refusal
from flurm.core.records.jobs import Dependency
from flurm.core.records.record import Record


class Word(Record, frozen=True, tag=True):
    """Each is about one job."""

    job_id: int


class Offer(Word, frozen=True):
    """Origin to sibling: have a copy of the job, as it is when this is sent."""


class Declined(Word, frozen=True):
    """Sibling to origin: I have no copy."""

    refusal: Refusal = Refusal.UNSPECIFIED


class Amend(Word, frozen=True):
    """Origin to sibling: these fields have changed, as in `UpdateJob`."""

    user_id: int = 0
    fields: tuple[str, ...] = ()
    priority: int | None = None


class Amended(Word, frozen=True):
    """Sibling to origin: my copy has changed with them, or why not."""

    refusal: Refusal | None = None


class Lock(Word, frozen=True):
    """Sibling to origin: may I start it? The only word that has an answer."""


class Unlock(Word, frozen=True):
    """Sibling to origin: I have not started it, and will ask again before I do."""


class Started(Word, frozen=True):
    """Sibling to origin."""

    start_s: int = 0


class Ended(Word, frozen=True):
    """Sibling to origin: it is over, and nothing is left on my nodes. Origin to sibling: forget your copy."""

    state: JobState = JobState.CANCELLED
    exit_status: int = 0
    start_s: int = 0


class Signal(Word, frozen=True):
    """Either way: a user cancels or signals it, as in `KillJob`."""

    user_id: int = 0
    signal: int = 9
    batch_only: bool = False
    whole_job: bool = False
    steps_only: bool = False
    requeues: bool = False


class Requeue(Word, frozen=True):
    """A slurmctld to the origin: take it back."""

    hold: bool = False
    special_exit: bool = False


class Awaits(Word, frozen=True):
    """Origin to sibling: it waits for these of your jobs, in the place of what I have said before."""

    user_id: int = 0
    name: str = ""
    dependencies: tuple[Dependency, ...] = ()


class Verdicts(Word, frozen=True):
    """Sibling to origin: how it stands with those."""

    dependencies: tuple[Dependency, ...] = ()


Said = Declined | Amended | Lock | Unlock | Started | Ended | Signal | Awaits | Verdicts
"""Words that are heard as they were said."""


class Letter(Record, frozen=True):
    """A word that a sibling has not confirmed."""

    number: int
    word: Said | Offer | Amend


class Line(Record, frozen=True):
    """Between this cluster and one sibling. Letters for it have the places from `first` to before `end`."""

    first: int = 0
    end: int = 0
    heard: int = 0
    """The number of its last letter; 0 for a slurmctld, which gives them none."""
    is_late: bool = False
    """It has left a request for a lock unanswered."""
    is_behind: bool = False
    """So many letters have waited for it that some were not written."""


class Claim(Record, frozen=True):
    """A lock that this cluster has asked for, in the letter of that number."""

    letter: int
    since_s: int
    is_granted: bool | None = None
    """None: there is no answer yet."""


class Sighting(Record, frozen=True):
    """A job as a sibling has it."""

    job_id: int
    state: JobState = JobState.PENDING
    is_completing: bool = False
    is_offered: bool = False
    """Whether it is the origin's, and this cluster should have a copy."""
    restarts: int = 0
    start_s: int = 0
    exit_status: int = 0


class Sync(Record, frozen=True, tag=True):
    """All jobs that a sibling shares with this cluster, at that time; said whenever a connection is made."""

    time_s: int
    jobs: tuple[Sighting, ...] = ()
