"""What a job is: what was asked for, what it got, and what its programs are told. See `flurm.core.records.cluster`."""

from bisect import bisect_left

from flurm.core.records.bits import EMPTY, Mask, keep_mask
from flurm.core.records.buffers import Buffer, Stage
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.gres import Grants
from flurm.core.records.record import Record
from flurm.core.records.resources import NOTHING, Resources
from flurm.core.records.steps import Step
from flurm.core.records.ties import Tie

HIGHEST_PRIORITY = 0xFFFF0000 - 1
"""Priority of the first job under priority/basic; each later one gets one less."""


class Script(Record, frozen=True):
    """What a job runs, what it is called, where its output goes: what differs between the jobs of a loop."""

    name: str = ""
    comment: str | None = None
    extra: str | None = None
    digest: str | None = None
    """Where the script itself is kept; None: the job has none."""
    size: int = 0
    environment_digest: str | None = None
    argv: tuple[str, ...] = ()
    submit_line: str | None = None
    work_dir: str | None = None
    std_in: str | None = None
    std_out: str | None = None
    std_err: str | None = None


class X11(Record, frozen=True):
    """The display of whoever has asked for an allocation, and on which nodes it is to be had (--x11)."""

    nodes: int
    cookie: str
    target: str
    port: int = 0


class Login(Record, frozen=True):
    """A job's user as the machine knew him from which he has submitted it (AuthInfo=use_client_ids)."""

    gecos: str = ""
    home: str = ""
    shell: str = ""
    groups: tuple[tuple[str, int], ...] = ()
    """Names and numbers."""


class Unwidened(Record, frozen=True):
    """Fields of a `JobSpec` as they were before MaxMemPerCPU had its memory paid for in CPUs."""

    cpus_per_task: int | None = None
    min_cpus_per_node: int | None = None
    memory_per_cpu_mib: int | None = None
    memory_is_default: bool = False


class JobSpec(Record, frozen=True, cache_hash=True):
    """What a user asked for, after defaults: nothing here changes but by an update.

    Jobs that ask for the same share one (`flurm.core.records.sharing`): what is each job's own is its `Script`.
    """

    user_id: int = 0
    group_id: int = 0
    group_proven: bool | None = None
    """Whether a credential or an operator has given the job its group. None: nobody knows, as with jobs of the first
    release and of a slurmctld; False: an operator has been asked."""
    user_name: str | None = None
    login: Login | None = None
    account: str | None = None
    qos: str | None = None
    wckey: str | None = None
    admin_comment: str | None = None
    partitions: tuple[str, ...] = ()
    reservation: str | None = None
    licenses: str | None = None
    mcs_label: str | None = None

    submit_host: str | None = None
    submit_sid: int = 0
    open_mode: int = 0
    container: str | None = None
    spank_environment: tuple[str, ...] = ()

    num_tasks: int | None = None
    min_nodes: int = 1
    max_nodes: int | None = None
    node_counts: tuple[int, ...] = ()
    """Rising: where there are any, it runs on no other number of nodes (`-N 1,2,4`)."""
    min_cpus: int = 1
    max_cpus: int | None = None
    cpus_per_task: int | None = None
    ntasks_per_node: int | None = None
    ntasks_per_socket: int | None = None
    ntasks_per_core: int | None = None
    ntasks_per_board: int | None = None
    ntasks_per_tres: int | None = None
    boards_per_node: int | None = None
    sockets_per_board: int | None = None
    sockets_per_node: int | None = None
    cores_per_socket: int | None = None
    threads_per_core: int | None = None
    min_cpus_per_node: int | None = None
    memory_per_node_mib: int | None = None
    memory_per_cpu_mib: int | None = None
    tmp_disk_mib: int = 0
    features: str | None = None
    prefer: str | None = None
    clusters: str | None = None
    cluster_features: str | None = None
    batch_features: str | None = None
    required_nodes: str | None = None
    excluded_nodes: str | None = None
    contiguous: bool = False
    exclusive: int | None = None
    """None: as the partition says; 0: whole nodes; 1: may share; 2: shares with the same user only."""
    overcommit: bool = False
    task_distribution: int | None = None
    plane_size: int | None = None
    core_spec: int | None = None
    network: str | None = None
    cpu_bind: str | None = None
    cpu_bind_type: int | None = None
    mem_bind: str | None = None
    mem_bind_type: int | None = None
    cpu_freq_min: int | None = None
    cpu_freq_max: int | None = None
    cpu_freq_governor: int | None = None
    tres_per_job: str | None = None
    tres_per_node: str | None = None
    tres_per_socket: str | None = None
    tres_per_task: str | None = None
    tres_bind: str | None = None
    tres_freq: str | None = None
    cpus_per_tres: str | None = None
    mem_per_tres: str | None = None
    burst_buffer: str | None = None
    req_switch: int = 0
    wait_for_switch_s: int = 0
    profile: int | None = None
    acctg_freq: str | None = None

    time_limit_min: int | None = None
    time_min_min: int | None = None
    begin_s: int = 0
    deadline_s: int = 0
    nice: int = 0
    requested_priority: int | None = None
    requeue: bool = True
    immediate: bool = False
    reboot: bool = False
    kill_on_node_fail: bool = True
    wait_all_nodes: int | None = None
    delay_boot_s: int = 0
    mail_type: int = 0
    mail_user: str | None = None
    warn_signal: int = 0
    warn_time_s: int = 0
    warn_flags: int = 0
    bit_flags: int = 0
    site_factor: int = 0
    response_host: str | None = None
    response_port: int = 0
    """Where somebody waits for the allocation of a job without a script; at no port with --immediate, or by REST."""
    notice_port: int = 0
    """Where he hears of its end."""
    origin_cluster: str | None = None
    """The cluster on which he sits, where that is another one."""
    x11: X11 | None = None
    protocol_version: int = 0
    """Wire version of the submission; callbacks to the submitter use it."""
    kill_invalid_dependency: bool | None = None
    """Whether the job ends when its dependency can no longer be satisfied; None: as the settings say."""
    cronspec: str | None = None
    """When it recurs, as its owner's crontab says it."""
    buffer_pool: str | None = None
    buffer_bytes: int | None = None
    """What the directives in `burst_buffer` ask of a pool, which may be nothing; None: the job gets no buffer."""
    memory_is_default: bool = False
    """Its user has named none: it gets what is usual in the partition that it runs in."""
    oom_kill_step: int | None = None
    """1: all of a step is killed with a process that is killed for its memory."""
    waivers: tuple[str, ...] = ()
    """What an operator has set, and no limit holds for (`flurm.core.policy.waivers`)."""
    takes_max_time: bool = False
    """Without a time limit it has the MaxTime of the partition that runs it, also where that has a DefaultTime.
    A time limit beside it is the less that its limits allow (`flurm.core.jobs.open_times`)."""
    license_choice: str | None = None
    """What the `licenses` of this run were chosen from (`flurm.core.places.licenses`)."""
    unwidened: Unwidened | None = None
    """What an update starts from; None: no limit has changed the request."""

    @property
    def has_open_time(self) -> bool:
        """Whether nobody has said how long it needs: it may run for as long as its partition and its limits allow."""
        return self.time_limit_min is None or self.takes_max_time

    @property
    def cpus(self) -> int:
        """How many it asks for."""
        return max(self.min_cpus, (self.num_tasks or 1) * (self.cpus_per_task or 1), self.min_nodes, 1)


class ArrayTask(Record, frozen=True):
    """A job's place in a job array.

    While tasks wait together they are one record, `task_id` None and `waiting` a bitmap of their ids; a task that
    starts, or is changed alone, becomes a record of its own with a job id of its own, as Slurm does it.
    """

    job_id: int
    task_id: int | None = None
    waiting: Mask = EMPTY
    max_running: int = 0
    """0: no limit."""
    count: int = 0
    lowest: int = 0
    highest: int = 0
    step: int = 1
    cancelled: Mask = EMPTY
    """Tasks that were cancelled while they waited together, and have no record; told by that with the array's id."""
    turn_s: int = 0
    """When `max_running` last ceased to hold it back."""

    def __post_init__(self) -> None:
        if type(self.waiting) is not Mask:
            keep_mask(self, "waiting")
        if type(self.cancelled) is not Mask:
            keep_mask(self, "cancelled")


class Dependency(Record, frozen=True):
    """One condition on another job (sbatch(1), --dependency)."""

    kind: str
    """after, afterany, afterok, afternotok, aftercorr, afterburstbuffer, expand or singleton."""
    job_id: int = 0
    task_id: int | None = None
    whole_array: bool = False
    delay_min: int = 0
    state: str = "unfulfilled"
    """unfulfilled, fulfilled or failed."""
    any_of: bool = False
    """Joined with the other ones by `?` (one is enough) instead of `,` (all are needed)."""
    agreed: int = 0
    """Of a singleton in a federation: the siblings that have found no namesake before it."""


class NodeShare(Record, frozen=True):
    """What a job holds of one node."""

    node: int
    cores: Mask
    held: Resources = NOTHING
    gres: Grants = ()

    def __post_init__(self) -> None:
        if type(self.cores) is not Mask:
            keep_mask(self, "cores")


class Allocation(Record, frozen=True):
    """What a job holds: one share per node, in node order; the first node runs the batch script."""

    shares: tuple[NodeShare, ...]
    whole_nodes: bool = False
    shared_in: str | None = None
    """The partition whose jobs may use the same cores; None: the job has them for itself."""
    owner: int | None = None
    """The user who has the nodes for his jobs alone."""
    counted_in: str | None = None
    """The partition whose limits it counts for (MaxCPUsPerNode, MaxCPUsPerSocket)."""
    is_idle: bool = False
    """Its job is suspended, and others may have its cores meanwhile."""
    gone: tuple[NodeShare, ...] = ()
    """What it had of nodes that were deleted after its end; their numbers mean nothing."""
    sluid: int = 0
    """The unique id that slurmctld gave an imported run: nodes launch no step under another than the prolog's."""

    @property
    def in_use(self) -> "Allocation":
        """What nobody else can have of it now."""
        if not self.is_idle:
            return self
        return Allocation(tuple(e.with_(cores=EMPTY, held=e.held.with_(cpus=0)) for e in self.shares), owner=self.owner)

    def on(self, node: int) -> "Allocation":
        """Its part on the node with this index. Each node of a wide job asks, so the others get no look."""
        if len(self.shares) == 1 and self.shares[0].node == node:
            return self
        at = bisect_left(self.shares, node, key=lambda share: share.node)
        is_there = at < len(self.shares) and self.shares[at].node == node
        return self.with_(shares=(self.shares[at],) if is_there else tuple(e for e in self.shares if e.node == node))

    @property
    def node_mask(self) -> int:
        """The nodes as a bitmap."""
        mask = 0
        for share in self.shares:
            mask |= 1 << share.node
        return mask

    @property
    def held(self) -> Resources:
        """What it is over all nodes."""
        return sum((share.held for share in self.shares), NOTHING)

    @property
    def gres(self) -> Grants:
        """The grants of all nodes."""
        return tuple([grant for share in self.shares for grant in share.gres])


class Pause(Record, frozen=True):
    """Of a run that has been suspended (`flurm.core.jobs.suspension`), or stopped."""

    since_s: int = 0
    """When it last stopped or went on."""
    ran_s: int = 0
    """How long it had run by then."""
    by_hand: bool = False
    turn: int = 0
    """How often it has stopped or gone on."""
    untold: tuple[str, ...] = ()
    """Nodes that may not know of the last time."""
    by_signal: bool = False
    """It has had a SIGSTOP and no SIGCONT since. For all but clients it runs."""


NO_PAUSE = Pause()


class OwedSignal(Record, frozen=True):
    """A signal that has not reached a node (`flurm.core.jobs.owed_signals`); the rest is as in `SignalJob`."""

    node: str
    signal: int
    batch_only: bool = False
    whole_job: bool = False
    steps_only: bool = False
    step_id: int | None = None


class Job(Record, frozen=True):
    """One job, or the waiting rest of a job array."""

    id: int
    spec: JobSpec
    script: Script = Script()
    state: JobState = JobState.PENDING
    flags: JobFlag = JobFlag.NONE
    reason: Reason = Reason.NONE
    reason_text: str | None = None
    priority: int = 0
    """0: held."""
    hold: str | None = None
    """None, "user" or "admin"."""
    array: ArrayTask | None = None
    dependencies: tuple[Dependency, ...] = ()
    partition: str = ""
    """The partition it runs in, or the first it asks for."""
    time_limit_min: int | None = None
    """Filled from the partition when it starts, if the user gave none."""

    submit_s: int = 0
    eligible_s: int = 0
    start_s: int = 0
    """Start, or expected start of a pending job (0: not known)."""
    end_s: int = 0
    """End; while it runs, when its time limit ends."""
    last_evaluated_s: int = 0
    scheduled_by: str | None = None
    """Main or Backfill."""
    planned_nodes: Mask = EMPTY
    """Nodes that backfill has in mind for it."""

    allocation: Allocation | None = None
    node_names: tuple[str, ...] = ()
    """Names of the allocation's nodes, kept when the job has ended."""
    launch: str | None = None
    """None, "prolog" (once PrologSlurmctld is done, its nodes are there and its buffer is ready), "wanted" (to be sent
    to the batch host) or "sent" (the node has accepted it)."""
    completing: Mask = EMPTY
    """Nodes that have not yet said that nothing of the job is left."""
    kill_requested_s: int = 0
    exit_status: int = 0
    """As wait(2) gives it."""
    derived_exit_status: int = 0
    restarts: int = 0
    requeue_held: bool = False
    launch_failures: int = 0
    """Runs that came to nothing since it was last held for that (MaxBatchRequeue)."""
    prolog_run: int = 0
    """The PrologSlurmctld that it waits for, by its number in `Cluster.programs`."""
    epilog_run: int = 0
    """The EpilogSlurmctld that keeps it COMPLETING."""
    mails_sent: int = 0
    """Of those mails that are sent once in a run, which were, as --mail-type numbers."""
    warned_s: int = 0
    """The end that it was warned of (--signal)."""
    queued_s: int = 0
    """When it was last requeued or resized; 0: never."""
    run_queued_s: int = 0
    """What that was when it last started."""
    ending_steps: tuple[Step, ...] = ()
    """While it is COMPLETING: steps that ended with it, whose nodes may yet tell what they have used."""
    has_fixed_priority: bool = False
    ageless_s: int = 0
    """Until then its priority did not grow with its age."""
    revision: int = 0
    """How often it was updated: a plan is for the job as it was."""
    pause: Pause = NO_PAUSE
    preempted_s: int = 0
    """When its last run was told to give way."""
    is_drawn: bool = False
    """It did not ask for its reservation, which is MAGNETIC."""
    parts: tuple[int, ...] = ()
    """The ids of all parts of its heterogeneous job (`flurm.core.jobs.parts`)."""
    buffer: Buffer | None = None
    tie: Tie | None = None
    """To the other clusters of a federation (`flurm.core.federation`)."""
    preparing: Mask = EMPTY
    """Nodes that have not yet said that its Prolog is over, where they are to (`Settings.awaits_prologs`)."""
    is_heir: bool = False
    """Others give way so that it can have its `planned_nodes`, if it has any."""
    heard_by: str = ""
    """The controller that its salloc or srun has answered when last looked for (`flurm.core.jobs.allocators`)."""
    owed_signals: tuple[OwedSignal, ...] = ()
    """Of this run; those of a node in the order in which they were sent."""
    prolog_taken: Mask = EMPTY
    """Those of `preparing` whose slurmd has the order. It would answer a second one with "over", at once."""
    got_preferred: bool = False
    """The nodes of its last start were chosen by its --prefer."""

    def __post_init__(self) -> None:
        if type(self.planned_nodes) is not Mask:
            keep_mask(self, "planned_nodes")
        if type(self.completing) is not Mask:
            keep_mask(self, "completing")
        if type(self.preparing) is not Mask:
            keep_mask(self, "preparing")
        if type(self.prolog_taken) is not Mask:
            keep_mask(self, "prolog_taken")

    @property
    def is_completing(self) -> bool:
        """Whether something of a run is left on its nodes."""
        return self.flags is not JobFlag.NONE and bool(self.flags & JobFlag.COMPLETING)  # flags cost as much as a look

    @property
    def is_pending(self) -> bool:
        """Whether it waits and nothing of an earlier run is left."""
        return self.state is JobState.PENDING and not self.is_completing

    @property
    def is_stopped(self) -> bool:
        """Whether it runs, but for a SIGSTOP."""
        return self.pause.by_signal and self.state is JobState.RUNNING

    @property
    def resized_s(self) -> int:
        """When its last run has last given nodes back, or lost some; 0: never."""
        has_run = self.start_s and self.allocation is not None and self.state is not JobState.PENDING
        return self.queued_s if has_run and self.queued_s != self.run_queued_s else 0

    @property
    def entered_s(self) -> int:
        """When its present record began: it was submitted, requeued or resized then."""
        return self.queued_s or self.submit_s

    @property
    def resubmitted_s(self) -> int:
        """When it was submitted or last requeued: by that, Slurm's clients find its record in the history."""
        return (self.run_queued_s if self.resized_s else self.queued_s) or self.submit_s

    @property
    def startable_s(self) -> int:
        """From when its wait in the queue is counted. It ages from `eligible_s`, also behind its array's limit."""
        return max(self.eligible_s, self.array.turn_s) if self.array else self.eligible_s

    @property
    def is_elsewhere(self) -> bool:
        """Whether this is only its origin's record, and another cluster has started it or is about to."""
        return self.tie is not None and self.tie.is_elsewhere

    @property
    def is_awaited(self) -> bool:
        """Whether it has no script, and somebody has asked for its allocation to work in it: salloc, or srun."""
        return self.script.digest is None and (self.spec.response_host is not None or self.spec.response_port > 0)

    @property
    def is_follower(self) -> bool:
        """Whether it is a further part of a heterogeneous job."""
        return bool(self.parts) and self.parts[0] != self.id

    @property
    def is_batch(self) -> bool:
        """Whether its first node runs a script."""
        return not (self.is_awaited or self.is_follower)

    @property
    def may_begin_anew(self) -> bool:
        """Whether it goes back to the queue when its run came to nothing."""
        return self.spec.requeue and not self.is_awaited

    @property
    def possible_partitions(self) -> tuple[str, ...]:
        """All that it waits in, or the one that it has got."""
        return self.spec.partitions if self.state is JobState.PENDING and self.spec.partitions else (self.partition,)

    @property
    def features(self) -> str | None:
        """What its nodes were chosen by; its --constraint while it has none."""
        return self.spec.prefer if self.got_preferred and self.allocation is not None else self.spec.features

    @property
    def is_launched(self) -> bool:
        """Whether its nodes have what they are to run."""
        return self.launch not in ("prolog", "wanted")

    @property
    def awaits_nodes(self) -> bool:
        """Whether it has nodes that had to be powered up, and has not gone on since."""
        return self.launch == "prolog" and bool(self.flags & JobFlag.POWER_UP_NODE)

    @property
    def buffer_stage(self) -> Stage | None:
        """How far its burst buffer is; None where it has asked for none."""
        if self.buffer is not None:
            return self.buffer.stage
        return None if self.spec.buffer_bytes is None else Stage.COMPLETE if self.state.is_finished else Stage.PENDING

    @property
    def recurs(self) -> bool:
        """Whether it is an entry of a crontab, and in force."""
        return self.spec.cronspec is not None and self.state is not JobState.CANCELLED

    def expected_end_s(self, now_s: int) -> int:
        """When its time is up, should it run from now on."""
        return self.end_s + max(0, now_s - self.pause.since_s) if self.state is JobState.SUSPENDED else self.end_s

    @property
    def batch_host(self) -> str | None:
        """Name of the node that runs the batch script."""
        return self.node_names[0] if self.node_names else None


class ProgramRun(Record, frozen=True):
    """A program to be run (flurm.core.around.programs): which, for whom, and what it is told."""

    id: int
    kind: str
    """prolog, epilog, mail, trigger, reboot, reservation, resume, suspend, resume_fail, or a buffer's `Function`."""
    programs: tuple[str, ...]
    """Run one after the other until one fails; that of a trigger is a command line, the others are paths."""
    decided_s: int = 0
    job: Job | None = None
    """The job as it was when the program was decided on: its environment comes from it."""
    arguments: tuple[str, ...] = ()
    variables: tuple[tuple[str, str], ...] = ()
    """Environment beside the job's own."""
    user_id: int | None = None
    """Who runs it; None: SlurmUser."""
    limit_s: int = 0
    """It is killed after so long; 0: never."""
