"""Job records: the request, allocation and state of a job. See `flurm.core.records.cluster` for units."""

from bisect import bisect_left

import msgspec

from flurm.core.records.bits import EMPTY, Mask, coerce_mask_field
from flurm.core.records.burst_buffer import BufferStage, BurstBuffer
from flurm.core.records.copies import JobDirectory
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.fault_tolerance import NO_FAULT_TOLERANCE, FaultTolerance, IdleGpus, JobRun, RunCause
from flurm.core.records.federation import JobFederationState
from flurm.core.records.gres import GPU_MIB, MILLIGPU, NO_OWNER, Grants
from flurm.core.records.notifications import NotifyOptions
from flurm.core.records.record import Record
from flurm.core.records.resources import NO_RESOURCES, Resources
from flurm.core.records.steps import Step
from flurm.core.records.storage import FullDisk, JobInput
from flurm.core.records.work_directories import DirectoryNodes, DirectoryOrigin

HIGHEST_PRIORITY = 0xFFFF0000 - 1
"""Priority of the first job under priority/basic; each later one gets one less."""
JOB_ID_PLACEHOLDER = "%j"
"""Stands for the ID of the job or array task in the name of a job's directory, until the job first starts."""


class Script(Record, frozen=True):
    """A job's script, name and I/O paths: the fields that usually differ between similar jobs."""

    name: str = ""
    comment: str | None = None
    extra: str | None = None
    digest: str | None = None
    """The key of the stored script text, or None if the job has no script."""
    size: int = 0
    environment_digest: str | None = None
    argv: tuple[str, ...] = ()
    submit_line: str | None = None
    work_dir: str | None = None
    std_in: str | None = None
    std_out: str | None = None
    std_err: str | None = None
    job_dir: str | None = None
    """The directory into which nodes unpack the job's code snapshot, if it has one."""
    origin: DirectoryOrigin | None = None
    """Where `work_dir` was submitted from, if the job has `JobSpec.directory_nodes`."""

    def for_job(self, job_id: str) -> Script:
        """Return this record with the ID of a job, such as "12" or "12_3", in the name of its directory."""
        if self.job_dir is None:
            return self
        parent, _, name = self.job_dir.rpartition("/")
        job_dir = f"{parent}/{name.replace(JOB_ID_PLACEHOLDER, job_id)}"
        return self.with_(job_dir=job_dir, work_dir=self.work_dir and self.work_dir.replace(self.job_dir, job_dir, 1))


class CodeSnapshot(Record, frozen=True):
    """A job's reference to one of its owner's code snapshots (--sync), which are stored outside the cluster state."""

    digest: str
    is_on_shared_storage: bool = False
    """Whether all nodes see the same job directory, so that a retry need not return to the nodes of its last run."""
    venv: str | None = None
    """The snapshot's file from which nodes build the job's Python environment. None before machine version 8."""
    venv_arguments: tuple[str, ...] = ()
    """The arguments with which uv selects extras and groups. Empty before machine version 9."""
    venv_resolution: str | None = None
    """A `protocol.venvs.Resolution` in JSON. None before machine version 9."""


class X11(Record, frozen=True):
    """The submitter's X11 display and the nodes to forward it to (--x11)."""

    nodes: int
    cookie: str
    target: str
    port: int = 0


class UserIdentity(Record, frozen=True):
    """The job owner's passwd and group data from the submit host (AuthInfo=use_client_ids)."""

    gecos: str = ""
    home: str = ""
    shell: str = ""
    groups: tuple[tuple[str, int], ...] = ()
    """(group name, gid) pairs."""


class OriginalCpuMemory(Record, frozen=True):
    """The `JobSpec` values from before the CPU count was raised to satisfy MaxMemPerCPU."""

    cpus_per_task: int | None = None
    min_cpus_per_node: int | None = None
    memory_per_cpu_mib: int | None = None
    memory_is_default: bool = False


class JobSpec(Record, frozen=True, cache_hash=True):
    """A job's request with defaults applied. Only a job update changes it.

    Jobs with equal requests share one instance (`flurm.core.records.interning`). Per-job values are in `Script`.
    """

    user_id: int = 0
    group_id: int = 0
    group_proven: bool | None = None
    """Whether a credential or an operator has verified the job's group.

    None means unknown, as for jobs from the first release or from slurmctld. False means that an operator has been
    asked.
    """
    user_name: str | None = None
    login: UserIdentity | None = None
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
    """The allowed node counts in ascending order (`-N 1,2,4`); empty means unrestricted."""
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
    """None: partition default; 0: whole nodes; 1: may share; 2: shares only with the same user."""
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
    """Where the client of a job without a script awaits its allocation. The port is 0 with --immediate or REST."""
    notice_port: int = 0
    """The port on which that client is notified of the job's end."""
    response_pin: str = ""
    """The digest of the TLS certificate on those two ports, if the client has one."""
    origin_cluster: str | None = None
    """The client's cluster, if it is not this one."""
    x11: X11 | None = None
    protocol_version: int = 0
    """Wire version of the submission; callbacks to the submitter use it."""
    kill_invalid_dependency: bool | None = None
    """Whether to cancel the job if its dependency can never be satisfied. None uses the cluster setting."""
    cronspec: str | None = None
    """The job's schedule, as written in its owner's crontab."""
    buffer_pool: str | None = None
    buffer_bytes: int | None = None
    """The pool space that the `burst_buffer` directives request, possibly 0. None if the job gets no buffer."""
    memory_is_default: bool = False
    """Whether no memory was requested, so the job gets the default of the partition that it runs in."""
    oom_kill_step: int | None = None
    """If 1, an OOM kill of one process kills the whole step."""
    limit_overrides: tuple[str, ...] = msgspec.field(default=(), name="waivers")
    """The values that an operator has set and that are exempt from limits (`flurm.core.policy.admin_overrides`)."""
    takes_max_time: bool = False
    """Whether the time limit defaults to the partition's MaxTime even if it has a DefaultTime.

    If `time_limit_min` is also set, it is a lower value imposed by the job's limits
    (`flurm.core.jobs.implicit_time_limit`).
    """
    license_choice: str | None = None
    """The license alternatives from which this run's `licenses` were chosen (`flurm.core.select.licenses`)."""
    original_request: OriginalCpuMemory | None = msgspec.field(default=None, name="unwidened")
    """The original request, on which updates are based. None if no limit has changed it."""
    qos_choices: tuple[str, ...] = ()
    """The QOS of `--qos=a,b`, highest QOS priority first; empty for a single QOS.

    `qos` is the first of them while the job is pending, and the chosen one once it has started.
    """
    fault_tolerance: FaultTolerance = NO_FAULT_TOLERANCE
    """The job's retry, fencing and stall options, including those that it inherited from its partition."""
    extra_constraint: str | None = None
    """The --extra text, if it was set under SchedulerParameters=extra_constraints."""
    is_boot_user: bool = False
    """Whether AllowUserBoot of helpers.conf listed the owner when the job's features were set."""
    segment_size: int = 0
    """The number of nodes in each segment under topology/block (--segment), or 0 for a job without segments."""
    notify: NotifyOptions | None = None
    """The job's notification options. None without --notify, and before machine version 7."""
    code: CodeSnapshot | None = None
    """The code that the job runs. None without --sync, and before machine version 7."""
    image_options: str | None = None
    """The --container-* options, in shell syntax. Empty if only steps name an image. None before machine version 7."""
    inputs: tuple[JobInput, ...] = ()
    """The data sets and other jobs' files in the job's directory. Empty before machine version 8."""
    directory_nodes: DirectoryNodes | None = None
    """The nodes that have the job's working directory. None if it may run anywhere, and before machine version 9."""

    @property
    def needs_runtime(self) -> bool:
        """Whether the job may run only on nodes with a container runtime."""
        return self.image_options is not None

    @property
    def needs_supervision(self) -> bool:
        """Whether the job may run only on nodes whose daemon enforces run options, such as --fence."""
        options = self.fault_tolerance
        return bool(options.fence or options.stall_timeout_s or self.code or self.image_options)

    @property
    def gpu_part_owner(self) -> int:
        """The job's user if it asks for a part of a GPU, since only then does the user affect which GPUs it may get."""
        if self.tres_per_job is self.tres_per_node is None:
            return NO_OWNER
        text = f"{self.tres_per_job},{self.tres_per_node}"
        return self.user_id if MILLIGPU in text or GPU_MIB in text else NO_OWNER

    @property
    def has_implicit_time_limit(self) -> bool:
        """Whether no time limit was requested, so the partition and accounting limits determine it."""
        return self.time_limit_min is None or self.takes_max_time

    @property
    def requested_qos(self) -> str | None:
        """The value of --qos: one name, or a comma-separated list."""
        return ",".join(self.qos_choices) if self.qos_choices else self.qos

    def for_each_qos(self) -> list[JobSpec]:
        """Return a spec with a single QOS for each QOS that the job requests."""
        return [self.with_(qos=name, qos_choices=()) for name in self.qos_choices] if self.qos_choices else [self]

    @property
    def cpus(self) -> int:
        """The total number of CPUs requested."""
        return max(self.min_cpus, (self.num_tasks or 1) * (self.cpus_per_task or 1), self.min_nodes, 1)


class ArrayTask(Record, frozen=True):
    """A job record's membership in a job array.

    Pending tasks share one meta record, in which `task_id` is None and `waiting` is a mask of their IDs. As in Slurm, a
    task gets its own record and job ID when it starts or is updated individually.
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
    """Tasks cancelled while in the meta record, which have no record. Reported by the record with the array's ID."""
    unthrottled_s: int = msgspec.field(default=0, name="turn_s")
    """When `max_running` last stopped throttling this record."""

    def __post_init__(self) -> None:
        """Convert the task sets `waiting` and `cancelled` to `Mask` if they were given as plain integers."""
        if type(self.waiting) is not Mask:
            coerce_mask_field(self, "waiting")
        if type(self.cancelled) is not Mask:
            coerce_mask_field(self, "cancelled")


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
    """For a singleton in a federation, the mask of siblings that have no earlier job of the same user and name."""


class NodeShare(Record, frozen=True):
    """The resources allocated to a job on one node."""

    node: int
    cores: Mask
    held: Resources = NO_RESOURCES
    gres: Grants = ()
    cpus_for_tasks: int = 0
    """If the job's GPUs brought more CPUs by default, the number without those. They add no tasks."""

    def __post_init__(self) -> None:
        """Convert `cores` to a `Mask` if it was given as a plain integer."""
        if type(self.cores) is not Mask:
            coerce_mask_field(self, "cores")


class Allocation(Record, frozen=True):
    """A job's allocated resources: one `NodeShare` for each of its nodes, in node order."""

    shares: tuple[NodeShare, ...]
    whole_nodes: bool = False
    shared_in: str | None = None
    """The partition whose jobs may oversubscribe these cores, or None if the cores are exclusive."""
    owner: int | None = None
    """The uid that has exclusive use of the nodes."""
    counted_in: str | None = None
    """The partition whose MaxCPUsPerNode and MaxCPUsPerSocket this allocation counts against."""
    is_idle: bool = False
    """Whether the job is suspended and other jobs may use its cores."""
    deleted_shares: tuple[NodeShare, ...] = msgspec.field(default=(), name="gone")
    """Shares of nodes that were deleted after the job ended. Their node indexes are invalid."""
    sluid: int = 0
    """The unique ID that slurmctld gave an imported run. Nodes launch steps only under the ID used for the prolog."""
    exclusive_in: str | None = None
    """The name of the topology in which the job has its base blocks to itself (--exclusive=topo)."""

    @property
    def in_use(self) -> Allocation:
        """The part that is unavailable to other jobs: everything but the CPUs that a suspension released."""
        if not self.is_idle:
            return self
        return Allocation(tuple(e.with_(cores=EMPTY, held=e.held.with_(cpus=0)) for e in self.shares), owner=self.owner)

    def on_node(self, node: int) -> Allocation:
        """Return the allocation restricted to the node with this index."""
        if len(self.shares) == 1 and self.shares[0].node == node:
            return self
        # This is called for every node of a wide job, so avoid a linear scan.
        position = bisect_left(self.shares, node, key=lambda share: share.node)
        is_found = position < len(self.shares) and self.shares[position].node == node
        return self.with_(
            shares=(self.shares[position],) if is_found else tuple(e for e in self.shares if e.node == node)
        )

    @property
    def node_mask(self) -> int:
        """The nodes as a bitmap."""
        mask = 0
        for share in self.shares:
            mask |= 1 << share.node
        return mask

    @property
    def held(self) -> Resources:
        """The total resources over all nodes."""
        return sum((share.held for share in self.shares), NO_RESOURCES)

    @property
    def gres(self) -> Grants:
        """The GRES grants of all nodes."""
        return tuple([grant for share in self.shares for grant in share.gres])


class SuspendState(Record, frozen=True):
    """The suspend and SIGSTOP state of a job's run (`flurm.core.jobs.suspend_gang`)."""

    since_s: int = 0
    """The time of the last suspend or resume."""
    ran_s: int = 0
    """The run time accumulated up to `since_s`."""
    is_manual: bool = msgspec.field(default=False, name="by_hand")
    sequence: int = msgspec.field(default=0, name="turn")
    """The number of suspends and resumes so far."""
    unacked_nodes: tuple[str, ...] = msgspec.field(default=(), name="untold")
    """Nodes that may not have received the last suspend or resume."""
    by_signal: bool = False
    """Whether the job got SIGSTOP and no SIGCONT since. Except in client output, it counts as running."""


NO_PAUSE = SuspendState()


class UndeliveredSignal(Record, frozen=True):
    """A signal that has not reached a node yet. The other fields are as in `SignalJob`."""

    node: str
    signal: int
    batch_only: bool = False
    whole_job: bool = False
    steps_only: bool = False
    step_id: int | None = None


class PriorityOffset(Record, frozen=True):
    """How far a job's priority in one partition and QOS is below its highest.

    Unlike an absolute value, it stays valid when a nice value or `scontrol top` shifts the job, and jobs can share it.
    """

    partition: str
    qos: str | None
    below: int


class Job(Record, frozen=True):
    """A job, or the meta record for the pending tasks of a job array."""

    id: int
    spec: JobSpec
    script: Script = Script()
    state: JobState = JobState.PENDING
    flags: JobFlag = JobFlag.NONE
    reason: Reason = Reason.NONE
    reason_text: str | None = None
    priority: int = 0
    """The highest priority in any of the job's partitions and QOS; 0 if the job is held."""
    hold: str | None = None
    """None, "user" or "admin"."""
    array: ArrayTask | None = None
    dependencies: tuple[Dependency, ...] = ()
    partition: str = ""
    """The partition that the job runs in, or the first one requested."""
    time_limit_min: int | None = None
    """Filled from the partition when it starts, if the user gave none."""

    submit_s: int = 0
    eligible_s: int = 0
    start_s: int = 0
    """The start time, or the expected start of a pending job (0 if unknown)."""
    end_s: int = 0
    """The end time. For a running job, the time at which its limit expires."""
    last_evaluated_s: int = 0
    scheduled_by: str | None = None
    """Main or Backfill."""
    planned_nodes: Mask = EMPTY
    """The nodes that backfill has planned for the job."""

    allocation: Allocation | None = None
    node_names: tuple[str, ...] = ()
    """Names of the allocation's nodes, kept when the job has ended."""
    launch: str | None = None
    """None, "prolog" (waiting for PrologSlurmctld, node power-up or the burst buffer), "wanted" (to be sent to the
    batch host) or "sent" (accepted by the node).
    """
    completing: Mask = EMPTY
    """Nodes that have not yet reported that the job is cleaned up."""
    kill_requested_s: int = 0
    exit_status: int = 0
    """The wait(2) status."""
    derived_exit_status: int = 0
    restarts: int = 0
    requeue_held: bool = False
    launch_failures: int = 0
    """Failed launches since the job was last held for exceeding MaxBatchRequeue."""
    prolog_run: int = 0
    """The ID in `Cluster.programs` of the PrologSlurmctld run that the job waits for."""
    epilog_run: int = 0
    """The ID of the EpilogSlurmctld run that keeps the job COMPLETING."""
    mails_sent: int = 0
    """The --mail-type bits of the once-per-run mails already sent."""
    warned_s: int = 0
    """The end time for which the --signal warning was sent."""
    queued_s: int = 0
    """When it was last requeued or resized; 0: never."""
    run_queued_s: int = 0
    """The value of `queued_s` at the last start."""
    ending_steps: tuple[Step, ...] = ()
    """While COMPLETING, the steps that ended with the job and whose nodes may still report usage."""
    has_fixed_priority: bool = False
    accrue_s: int = msgspec.field(default=0, name="ageless_s")
    """The job did not accrue age priority before this time."""
    revision: int = 0
    """The number of updates. A scheduling plan is valid only for the revision that it saw."""
    suspension: SuspendState = msgspec.field(default=NO_PAUSE, name="pause")
    preempted_s: int = 0
    """When the last run was selected for preemption."""
    is_magnetic: bool = msgspec.field(default=False, name="is_drawn")
    """Whether a MAGNETIC reservation attracted the job without being requested."""
    het_components: tuple[int, ...] = msgspec.field(default=(), name="parts")
    """The IDs of all components of the heterogeneous job (`flurm.core.jobs.hetjob`)."""
    buffer: BurstBuffer | None = None
    federation: JobFederationState | None = msgspec.field(default=None, name="tie")
    """The job's federation state (`flurm.core.federation`)."""
    prolog_nodes: Mask = msgspec.field(default=EMPTY, name="preparing")
    """Nodes that have not yet reported Prolog completion, if `Settings.awaits_prologs` is set."""
    awaits_preemption: bool = msgspec.field(default=False, name="is_heir")
    """Whether other jobs are being preempted to free this job's `planned_nodes`, if it has any."""
    pinged_by: str = msgspec.field(default="", name="heard_by")
    """The controller whose last ping the job's salloc or srun answered (`flurm.core.jobs.interactive`)."""
    pending_signals: tuple[UndeliveredSignal, ...] = msgspec.field(default=(), name="owed_signals")
    """Undelivered signals of this run, in sending order for each node."""
    prolog_accepted: Mask = msgspec.field(default=EMPTY, name="prolog_taken")
    """Nodes in `prolog_nodes` whose slurmd has the prolog request. A repeat would be reported as finished at once."""
    got_preferred: bool = False
    """Whether the nodes of the last start were selected by --prefer."""
    priorities: tuple[PriorityOffset, ...] = ()
    """The partitions and QOS in which the job ranks below `priority`. Read it with `policy.priority.priority_in`."""
    runs: tuple[JobRun, ...] = ()
    """The most recent runs that have ended, oldest first. A job whose only run succeeded has none."""
    retries_used: int = 0
    """How many of its --retries the job has used. Requeueing a finished job resets it."""
    unconfirmed_cause: RunCause | None = None
    """How the script ended, while the job's other nodes are being probed (`flurm.core.nodes.failure_probes`)."""
    idle_gpus: IdleGpus | None = None
    """The evidence with which this run has been warned that its GPUs are idle (`flurm.core.gpu_use`)."""
    full_disk: FullDisk | None = None
    """The disk that this run has filled or found full, until the run's end is recorded."""
    exited_s: int = 0
    """When this run's script exited, if its node has reported that it is still syncing the job's files."""
    end_reported_s: int = 0
    """When a finished job's end was recorded, if that was later than `end_s`. MinJobAge counts from then."""
    lost_nodes: tuple[str, ...] = ()
    """The nodes that the latest run has left without their cleanup (`flurm.core.fencing.lost_runs`)."""
    directories: tuple[JobDirectory, ...] = ()
    """Where the files of a job with a snapshot are, in the order of their ranks (`flurm.core.jobs.copies`)."""
    output_start: tuple[int, int] | None = None
    """The sizes of stdout and stderr when the first run opened them to append. Later starts are in `runs`."""
    is_paused: bool = False
    """Whether a pause is stopping the run, or holds the pending job (`flurm.core.jobs.pauses`)."""
    port_offset: int = 0
    """How far this run's MASTER_PORT is from the one that the job's ID gives (`flurm.core.jobs.master_ports`)."""

    def __post_init__(self) -> None:
        """Convert the job's node sets to `Mask` if they were given as plain integers."""
        if type(self.planned_nodes) is not Mask:
            coerce_mask_field(self, "planned_nodes")
        if type(self.completing) is not Mask:
            coerce_mask_field(self, "completing")
        if type(self.prolog_nodes) is not Mask:
            coerce_mask_field(self, "prolog_nodes")
        if type(self.prolog_accepted) is not Mask:
            coerce_mask_field(self, "prolog_accepted")

    @property
    def is_completing(self) -> bool:
        """Whether a run is still being cleaned up (the COMPLETING flag)."""
        return self.flags is not JobFlag.NONE and bool(self.flags & JobFlag.COMPLETING)  # Flag operations are slow.

    @property
    def is_pending(self) -> bool:
        """Whether the job is pending and no earlier run is still completing."""
        return self.state is JobState.PENDING and not self.is_completing

    @property
    def is_stopped(self) -> bool:
        """Whether the job is in state RUNNING but stopped by SIGSTOP."""
        return self.suspension.by_signal and self.state is JobState.RUNNING

    @property
    def resized_s(self) -> int:
        """When the last run most recently released or lost nodes; 0 if it never did."""
        has_run = self.start_s and self.allocation is not None and self.state is not JobState.PENDING
        return self.queued_s if has_run and self.queued_s != self.run_queued_s else 0

    @property
    def record_start_s(self) -> int:
        """The time of the latest submission, requeue or resize, which begins a new accounting record."""
        return self.queued_s or self.submit_s

    @property
    def resubmitted_s(self) -> int:
        """The time of submission or last requeue, by which Slurm's clients find the accounting record."""
        return (self.run_queued_s if self.resized_s else self.queued_s) or self.submit_s

    @property
    def startable_s(self) -> int:
        """The time from which queue wait is measured, excluding time throttled by an array limit.

        Age priority accrues from `eligible_s` even while the job is throttled.
        """
        return max(self.eligible_s, self.array.unthrottled_s) if self.array else self.eligible_s

    @property
    def is_on_sibling(self) -> bool:
        """Whether this is the origin's record of a job that a sibling has started or is about to start."""
        return self.federation is not None and self.federation.is_on_sibling

    @property
    def is_interactive(self) -> bool:
        """Whether this is an allocation without a script, requested by salloc or srun."""
        return self.script.digest is None and (self.spec.response_host is not None or self.spec.response_port > 0)

    @property
    def is_het_follower(self) -> bool:
        """Whether the job is a heterogeneous job component other than the leader."""
        return bool(self.het_components) and self.het_components[0] != self.id

    @property
    def is_batch(self) -> bool:
        """Whether the job runs a batch script on its first node."""
        return not (self.is_interactive or self.is_het_follower)

    @property
    def can_requeue(self) -> bool:
        """Whether the job may be requeued after a failed run."""
        return self.spec.requeue and not self.is_interactive

    @property
    def possible_partitions(self) -> tuple[str, ...]:
        """All requested partitions while the job is pending, otherwise only its assigned partition."""
        return self.spec.partitions if self.state is JobState.PENDING and self.spec.partitions else (self.partition,)

    @property
    def possible_qos(self) -> tuple[str | None, ...]:
        """All requested QOS while the job is pending, otherwise only the one under which it started."""
        return self.spec.qos_choices if self.spec.qos_choices and self.state is JobState.PENDING else (self.spec.qos,)

    @property
    def features(self) -> str | None:
        """The feature expression that selected the job's nodes, or its --constraint if it has no nodes."""
        return self.spec.prefer if self.got_preferred and self.allocation is not None else self.spec.features

    @property
    def is_launched(self) -> bool:
        """Whether the job is waiting neither for its prolog phase nor for launch delivery."""
        return self.launch not in ("prolog", "wanted")

    @property
    def awaits_power_up(self) -> bool:
        """Whether the job needed nodes powered up and has not yet proceeded to launch."""
        return self.launch == "prolog" and bool(self.flags & JobFlag.POWER_UP_NODE)

    @property
    def buffer_stage(self) -> BufferStage | None:
        """The state of the job's burst buffer, or None if it requested none."""
        if self.buffer is not None:
            return self.buffer.stage
        return (
            None
            if self.spec.buffer_bytes is None
            else BufferStage.COMPLETE
            if self.state.is_finished
            else BufferStage.PENDING
        )

    @property
    def is_recurring(self) -> bool:
        """Whether this is a scrontab job that has not been cancelled."""
        return self.spec.cronspec is not None and self.state is not JobState.CANCELLED

    def expected_end_s(self, now_s: int) -> int:
        """Return when the time limit expires, assuming that a suspended job resumes now."""
        return self.end_s + max(0, now_s - self.suspension.since_s) if self.state is JobState.SUSPENDED else self.end_s

    @property
    def batch_host(self) -> str | None:
        """Name of the node that runs the batch script."""
        return self.node_names[0] if self.node_names else None


class ProgramRun(Record, frozen=True):
    """A request to run an external program on the controller (`flurm.core.scripts.prolog_epilog`)."""

    id: int
    kind: str
    """prolog, epilog, mail, trigger, reboot, reservation, resume, suspend, resume_fail, or a `BufferFunction`."""
    programs: tuple[str, ...]
    """Run in order until one fails. A trigger has a command line; other kinds have paths."""
    decided_s: int = 0
    job: Job | None = None
    """The job at the time of the request, from which the program's environment is built."""
    arguments: tuple[str, ...] = ()
    variables: tuple[tuple[str, str], ...] = ()
    """Environment variables in addition to the job's."""
    user_id: int | None = None
    """The uid to run as; None means SlurmUser."""
    limit_s: int = 0
    """The timeout after which the program is killed; 0 means no limit."""
