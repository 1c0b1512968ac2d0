"""What the steps process remembers of the jobs here."""

from __future__ import annotations

from collections import OrderedDict

import msgspec

from actors.node_daemon import messages as m
from actors.node_daemon.around import Around
from actors.node_daemon.environment import NodeEnvironment
from actors.node_daemon.settings import Settings
from actors.node_daemon.untold import Untold
from flurm.node import prolog_notes
from flurm.node.launcher import Launcher
from flurm.node.pause_notes import PauseNotes
from flurm.node.spec import StepKey
from flurm.otp import GenServer

Process = GenServer[NodeEnvironment]


class Job(msgspec.Struct):
    """One job here: what runs of it, what has ended and is not yet known to a controller, and whether it must end.

    What runs may still be `waiting` for the job's prolog. `end` is the order to end it, `epilog_rc` what came of the
    epilog after that (None: not run).
    """

    uid: int
    leader: int = 0
    """Of its heterogeneous job, as its srun or the controller has said."""
    start_s: int = 0
    """When its latest run began, as the launches have said; 0: they have not, or an earlier daemon took them."""
    running: set[StepKey] = msgspec.field(default_factory=set)
    unacknowledged: dict[StepKey, m.Ended] = msgspec.field(default_factory=dict)
    acknowledged: set[StepKey] = msgspec.field(default_factory=set)
    waiting: set[StepKey] = msgspec.field(default_factory=set)
    disowned: set[StepKey] = msgspec.field(default_factory=set)
    """Of whose ends no controller is to hear."""
    end: m.Terminate | None = None
    epilog_rc: int | None = None
    is_announced: bool = False
    """Whether a controller has said that it has this node, whatever runs here."""
    ends_at_once: bool = False
    """Whether the last that was launched of it is a script whose end may be all that its controller needs."""

    @property
    def ending(self) -> bool:
        """Whether a controller wants it ended."""
        return self.end is not None


class State(msgspec.Struct):
    """All jobs; `over` remembers steps that the spool has forgotten, with their job's start, and `revoked` when a job
    was last told to end, and which of its runs is the first that may still come."""

    launcher: Launcher
    around: Around
    settings: Settings
    untold: Untold
    pauses: PauseNotes
    jobs: dict[int, Job] = msgspec.field(default_factory=dict)
    over: OrderedDict[StepKey, int] = msgspec.field(default_factory=OrderedDict)
    revoked: OrderedDict[int, tuple[int, int | None]] = msgspec.field(default_factory=OrderedDict)


def owner_of(job_id: int, state: State) -> int | None:
    """The user of a job that is here, or has had its prolog under an earlier daemon; None for any other."""
    job = state.jobs.get(job_id)
    return job.uid if job else prolog_notes.owner(state.settings.spool_dir, job_id)


def configured(steps: Process) -> Settings:
    """What is configured now; the state has what was when the process started."""
    return steps.system.env.settings
