"""The state of the copy of a job's directory, and how events change it. Pure code.

    FILLING ---filled---> RUNNING ---stopped---> STOPPED ---last generation---> COPIED
       |                     ^                    ^   |                           |
       stopped               +--- another step ---|---+---------------------------+
       v                                          |                               |
    UNSEEN ---filled------------------------------+<------- holder lost ----------+

A directory on a network file system becomes SHARED. One whose node has restarted before its files were on disk becomes
DOUBTED: only its copy is believed, so nothing more is sent. A later run begins again with FILLING.
"""

import enum
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from protocol import job_copies as wire

BEHIND_S = 600.0


class Stage(enum.StrEnum):
    """How far the copy of one run's directory is."""

    FILLING = enum.auto()
    RUNNING = enum.auto()
    UNSEEN = enum.auto()
    """The run has stopped before its directory was seen."""
    STOPPED = enum.auto()
    COPIED = enum.auto()
    SHARED = enum.auto()
    DOUBTED = enum.auto()


class Ending(msgspec.Struct, frozen=True):
    """When and how a job stopped on this node. Times are those of the wall clock."""

    time_s: float
    is_clean: bool = False
    is_torn: bool = False
    """Whether this daemon has not seen the end."""
    is_signaled: bool = False


class Copy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The second copy of one job's directory or output."""

    job_id: int
    run: int
    name: str
    """The name of the job's directory, or the one under which `flurm clean` lists the output of a job without any."""
    started_s: float
    holder: str = ""
    ending: Ending | None = None
    problem: str = ""

    def describe_problem(self) -> str:
        """Return why the copy is not current, or ""."""
        return self.problem


class DirectoryCopy(Copy, frozen=True, kw_only=True, tag="directory"):
    """The copy of a job's directory."""

    rank: int
    digest: str
    stage: Stage
    generation: int = 0
    """The holder's number of the latest whole generation from this node, or 0."""
    made_s: float = 0
    lag: str = ""
    """Why changes have long been in no generation."""
    earlier: DirectoryCopy | None = None
    """The copy of an earlier run, until this one has taken over the directory."""
    uid: int | None = None
    """The owner on this node, while the directory may be copied together with others (`short_jobs`)."""

    @property
    def key(self) -> str:
        """The name of the record."""
        return self.name

    @property
    def is_filled(self) -> bool:
        """Whether the run's directory has been seen."""
        return self.stage not in (Stage.FILLING, Stage.UNSEEN)

    @property
    def is_done(self) -> bool:
        """Whether nothing is left to send."""
        return self.stage in (Stage.COPIED, Stage.SHARED, Stage.DOUBTED)

    @property
    def is_short_job(self) -> bool:
        """Whether its job has succeeded in its first run before any generation was made."""
        return self.uid is not None and not (self.run or self.holder) and bool(self.ending and self.ending.is_clean)

    def describe_problem(self) -> str:
        """Return why the copy is not current, or ""."""
        return "; ".join(filter(None, [self.lag, self.problem]))

    def report(self) -> wire.DirectoryReport:
        """Return what the controller has to know."""
        return wire.DirectoryReport(
            self.job_id, self.name, self.rank, self.run, self.holder if self.generation else "", self.generation,
            int(self.made_s), self.is_done, self.stage is Stage.SHARED, self.describe_problem()[: wire.MAX_TEXT_CHARS],
        )  # fmt: skip


class Launched(NamedTuple):
    """A step has started. `copy` is the state with which a new run begins."""

    copy: DirectoryCopy


class Stopped(NamedTuple):
    """The job's last step on this node has ended."""

    ending: Ending


class Absent(NamedTuple):
    """The directory is not this run's yet, or any more."""


class Deleted(NamedTuple):
    """`flurm clean` has deleted the directory."""


class Shared(NamedTuple):
    """The directory is on a network file system."""


class Looked(NamedTuple):
    """The directory is there. Its oldest change that is in no generation is `behind_s` old."""

    behind_s: float = 0
    saving: str = ""
    """A file that is being saved."""
    problem: str | None = None
    """Why it cannot be copied now, or None if that is as before."""


class Committed(NamedTuple):
    """A holder has a new generation. Its number is 0 if the files may be torn. `ending` is what its round knew."""

    holder: str
    generation: int
    made_s: float
    ending: Ending | None = None
    problem: str = ""


class Unusual(NamedTuple):
    """The directory needs a watcher of its own."""


class Postponed(NamedTuple):
    """A round has had no room for the directory."""


class Failed(NamedTuple):
    """The directory could not be read."""

    problem: str


class HolderLost(NamedTuple):
    """The holder is gone, or no longer has the whole copy."""


class Restarted(NamedTuple):
    """The node has restarted before the directory's files were on disk."""


Event = (
    Launched
    | Stopped
    | Absent
    | Deleted
    | Shared
    | Looked
    | Committed
    | Unusual
    | Postponed
    | Failed
    | HolderLost
    | Restarted
)


class Effect(enum.Enum):
    """The work that follows an event."""

    RELEASE = "End the watcher."
    LOOK = "Begin a round at once."


def advance(copy: DirectoryCopy, event: Event) -> tuple[DirectoryCopy | None, tuple[Effect, ...]]:
    """Return the state after an event, which is None if there is nothing to remember, and its effects."""
    after = _apply(copy, event)
    if after is None or after.is_done:
        return after, (Effect.RELEASE,)
    if after.run != copy.run or (copy.ending and not after.ending):
        return after, (Effect.RELEASE, Effect.LOOK)
    return after, (Effect.LOOK,) if copy.is_done or (after.ending and not copy.ending) else ()


def _apply(copy: DirectoryCopy, event: Event) -> DirectoryCopy | None:
    seen = replace(copy, stage=Stage.STOPPED if copy.ending else Stage.RUNNING, earlier=None)
    match event:
        case Launched(new) if new.run > copy.run:
            return replace(new, holder=copy.holder, earlier=copy.earlier or copy, uid=None)
        case Launched(new) if new.run == copy.run and copy.ending:
            return replace(
                copy, stage=Stage.RUNNING if copy.is_filled else Stage.FILLING, ending=None, started_s=new.started_s
            )
        case Restarted() if copy.stage is not Stage.SHARED:
            known = copy if copy.is_filled else copy.earlier or copy
            return replace(
                known, stage=Stage.DOUBTED, ending=known.ending or Ending(0, is_torn=True), earlier=None, lag=""
            )
        case Stopped(ending) if copy.ending is None:
            stages = {Stage.FILLING: Stage.UNSEEN, Stage.RUNNING: Stage.STOPPED}
            return replace(copy, stage=stages.get(copy.stage, copy.stage), ending=ending)
        case HolderLost() if copy.stage is Stage.COPIED:
            return replace(copy, stage=Stage.STOPPED)
        case Deleted():
            return None
        case _ if copy.is_done:  # A round has outlasted its purpose.
            return copy
        case Absent():
            return _without_directory(copy)
        case Shared():
            return replace(seen, stage=Stage.SHARED)
        case Looked(behind_s, saving, problem):
            return replace(
                seen, lag=_describe_lag(copy, behind_s, saving), problem=copy.problem if problem is None else problem
            )
        case Committed():
            return _with_generation(seen, event)
        case Unusual():
            return replace(copy, uid=None)
        case Failed(problem):
            return replace(copy, problem=problem)
    return copy


def _without_directory(copy: DirectoryCopy) -> DirectoryCopy | None:
    match copy.stage:
        case Stage.RUNNING:
            return replace(copy, problem="the directory is missing")
        case Stage.STOPPED:
            return replace(copy, stage=Stage.COPIED)
        case Stage.UNSEEN if copy.earlier and copy.ending:  # The directory is still that of the earlier run.
            return _apply(copy.earlier, Stopped(copy.ending))
        case Stage.UNSEEN:
            return None
    return copy


def _describe_lag(copy: DirectoryCopy, behind_s: float, saving: str) -> str:
    if copy.ending:  # Only the time in which the job runs counts.
        return copy.lag
    if behind_s <= BEHIND_S:
        return copy.lag if behind_s else ""
    return f"{wire.BEHIND}, because {saving!r} is always being written" if saving else copy.lag or wire.BEHIND


def _with_generation(copy: DirectoryCopy, event: Committed) -> DirectoryCopy:
    is_last = event.ending is not None and event.ending == copy.ending
    after = replace(copy, stage=Stage.COPIED if is_last else copy.stage, holder=event.holder, problem=event.problem)
    if event.generation:
        return replace(after, generation=event.generation, made_s=event.made_s, lag="")
    return replace(after, generation=copy.generation if event.holder == copy.holder else 0)
