"""The state that the steps actor keeps about the jobs on this node."""

from collections import OrderedDict

import msgspec

from flurm.node import prolog_state
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.daemon.pending_srun_events import PendingSrunEvents
from flurm.node.daemon.prolog_epilog import PrologEpilogRunner
from flurm.node.daemon.settings import FlurmdSettings
from flurm.node.launcher import Launcher
from flurm.node.suspend_state import SuspendedJobs
from flurm.otp import GenServer
from flurm.slurm.launch.spec import StepKey

StepsActor = GenServer[NodeEnvironment]


class NodeJob(msgspec.Struct):
    """The state of one job on this node: its running and finished steps and any termination request.

    Steps in `running` may still be `waiting` for the prolog. `unacknowledged` holds results that no controller has
    confirmed. `epilog_rc` is the result of the epilog after `termination`, or None if it has not run.
    """

    uid: int
    het_leader_id: int = 0
    """The ID of the heterogeneous job's leader, from srun or the controller."""
    start_s: int = 0
    """The start time of the latest run; 0 if the launches did not include it or an earlier flurmd received them."""
    running: set[StepKey] = msgspec.field(default_factory=set)
    unacknowledged: dict[StepKey, m.StepResult] = msgspec.field(default_factory=dict)
    acknowledged: set[StepKey] = msgspec.field(default_factory=set)
    waiting: set[StepKey] = msgspec.field(default_factory=set)
    disowned: set[StepKey] = msgspec.field(default_factory=set)
    """Steps whose results must not be reported to a controller."""
    termination: m.Terminate | None = None
    epilog_rc: int | None = None
    is_allocated: bool = False
    """Whether a controller has announced that the job is allocated this node, even if no step runs here."""
    fast_completion: bool = False
    """Whether the last launch was a batch script whose completion report may make a termination request unnecessary."""
    credential_s: int = 0
    """The creation time of the newest credential with which this flurmd launched a step of the job."""
    gpu_files: set[str] = msgspec.field(default_factory=set)
    """The GPUs that the job's steps have had, until their memory is known to be released."""
    has_gpu_part: bool = False

    def started_by_s(self, key: StepKey) -> int:
        """Return the latest time that a duplicate launch of a step can carry, or 0 if it is unknown.

        An srun step has only one credential. Other launches are signed again, but keep the job's start time.
        """
        return self.credential_s if key.is_srun_step else self.start_s

    @property
    def is_terminating(self) -> bool:
        """Whether a controller has requested the job's termination."""
        return self.termination is not None


class State(msgspec.Struct):
    """The state of the flurmd actor that launches, tracks and terminates this node's jobs and steps.

    `purged_steps` maps steps that have left the spool to `NodeJob.started_by_s`. `revoked` maps a job ID to the time of
    its last termination and the lowest restart count that may still be launched.
    """

    launcher: Launcher
    scripts: PrologEpilogRunner
    settings: FlurmdSettings
    srun_events: PendingSrunEvents
    suspended: SuspendedJobs
    jobs: dict[int, NodeJob] = msgspec.field(default_factory=dict)
    purged_steps: OrderedDict[StepKey, int] = msgspec.field(default_factory=OrderedDict)
    revoked: OrderedDict[int, tuple[int, int | None]] = msgspec.field(default_factory=OrderedDict)


def job_owner_uid(job_id: int, state: State) -> int | None:
    """Return the UID of a job that is on this node or had its prolog under an earlier flurmd, else None."""
    job = state.jobs.get(job_id)
    return job.uid if job else prolog_state.job_owner(state.settings.spool_dir, job_id)


def current_settings(steps: StepsActor) -> FlurmdSettings:
    """Return flurmd's settings as of the last reconfiguration, not those from when the actor started."""
    return steps.system.env.settings
