"""What a cluster is: immutable records in immutable tables, such as those of `jobs`, `nodes` and `triggers`.

A `Cluster` is one value. Every change makes a new one that shares all it did not touch, so a reader keeps a reference
and needs no lock, and a snapshot costs nothing. Times are whole seconds since the epoch, memory is in MiB, time limits
are in minutes, `None` means "not given". Node sets and core sets are integers used as bitmaps: bit i of a node mask is
the node with index i, bit i of a core mask is core i of that node.
"""

from typing import Any

from immutables import Map

from flurm.core.effects import Reply
from flurm.core.records.awaiting import Awaited
from flurm.core.records.bits import bits_of
from flurm.core.records.buffers import BufferTerms, Pools
from flurm.core.records.crontabs import Crontab
from flurm.core.records.jobs import HIGHEST_PRIORITY, Job, ProgramRun
from flurm.core.records.letters import Awaits, Claim, Letter, Line
from flurm.core.records.mcs import Mcs
from flurm.core.records.members import Members
from flurm.core.records.namesakes import Namesakes
from flurm.core.records.nodes import Node, Partition, Switch
from flurm.core.records.power import Begun, PowerSaving
from flurm.core.records.record import Index, Record
from flurm.core.records.registry import FIRST, Registry
from flurm.core.records.reservations import Reservation
from flurm.core.records.scheduling import Payer, Queued, Ranking, Scheduling
from flurm.core.records.steps import JobSteps
from flurm.core.records.ties import Membership
from flurm.core.records.triggers import Trigger, TriggerEvents


class Settings(Record, frozen=True):
    """Those parts of the configuration that decide how commands are applied."""

    cluster_name: str = "cluster"
    slurm_user_id: int = 0
    first_job_id: int = 1
    max_job_id: int = 0x03FF0000
    max_job_count: int = 100_000
    max_array_size: int = 1001
    max_node_count: int = 0
    """Most nodes, dynamic ones included; 0: no more than are configured."""
    min_job_age_s: int = 300
    kill_wait_s: int = 30
    requeue_delay_s: int = 121
    """A requeued job waits so long: node daemons refuse its credential until the old one is forgotten."""
    over_time_limit_min: int = 0
    enforce_part_limits: str = "NO"
    """NO, ANY or ALL."""
    job_requeue: bool = True
    max_launch_failures: int = 5
    """A job that could not be started so often waits for its user."""
    requeue_exit: tuple[int, ...] = ()
    """Exit codes with which a job begins anew."""
    requeue_exit_hold: tuple[int, ...] = ()
    """And those with which it waits, held, for its user."""
    default_memory_per_cpu_mib: int | None = None
    default_memory_per_node_mib: int | None = None
    max_memory_per_cpu_mib: int | None = None
    max_memory_per_node_mib: int | None = None
    memory_is_consumed: bool = True
    least_loaded: bool = False
    """Whether nodes with the most free CPUs come first in all partitions."""
    kill_invalid_dependency: bool = False
    singletons_are_local: bool = False
    """Whether namesakes on siblings do not count."""
    return_to_service: int = 1
    priority_type: str = "basic"
    user_may_top: bool = False
    licenses: str | None = None
    """What there is, as slurm.conf has it; see flurm.core.places.licenses."""
    switches: tuple[Switch, ...] = ()
    """In the order of topology.conf; none: all nodes are equally far from each other."""
    prolog_slurmctld: tuple[str, ...] = ()
    epilog_slurmctld: tuple[str, ...] = ()
    prolog_limit_s: int = 0
    """PrologSlurmctld is killed after so long; 0: never."""
    epilog_limit_s: int = 0
    mail_program: str | None = None
    resume_timeout_s: int = 60
    """A node that was told to reboot, or is powered up, must be there after so long."""
    reboot_program: str | None = None
    """Where reboots are the controller's task (SlurmctldParameters=reboot_from_controller): what it runs for them."""
    user_triggers: bool = False
    """Whether users may set triggers (SlurmctldParameters=allow_user_triggers)."""
    cpus_per_gpu: int = 0
    memory_per_gpu_mib: int = 0
    selection: tuple[str, ...] = ()
    """Words of SelectTypeParameters that say how cores are handed out; see flurm.core.places.demand."""
    jobs_may_spare_cores: bool = False
    keeps_partitions: bool = False
    keeps_partition_states: bool = False
    """Whether these outlast a new configuration (ReconfigFlags)."""
    power: PowerSaving | None = None
    buffers: BufferTerms | None = None
    awaits_prologs: bool = False
    """Whether a job is ready only when each of its nodes has said that its Prolog is over."""
    prolog_repeats_from: int = 0
    """A slurmd with a lower protocol version may leave the Prolog out for a job that it has had just before."""
    users_delete_reservations: bool = False
    """Whether every reservation is as one with USER_DELETE."""
    jobs_may_shrink: bool = True
    takes_any_constraint: bool = False
    takes_any_preference: bool = False
    takes_any_license_count: bool = False
    """Whether a job may ask for, or prefer, features that no node has yet, and for more of a license than there is."""
    mcs: Mcs | None = None
    """None without an MCSPlugin, and before machine version 3."""


class Accounting(Record, frozen=True):
    """What the configuration says of accounts."""

    keeper: str = "nobody"
    """Who keeps them: "controllers", a "daemon", or "nobody"."""
    is_named: bool = False
    """Whether the cluster's slurm.conf tells of it: only then do jobs show accounts that they did not ask for."""
    enforced: tuple[str, ...] = ()
    stored: tuple[str, ...] = ()
    """The words of AccountingStorageEnforce, with those that follow from them, and of AccountingStoreFlags."""
    tracks_wckeys: bool = False
    has_extern_steps: bool = False
    tracked: tuple[str, ...] = ()
    """TRES beside the standard ones."""

    @property
    def has_limits(self) -> bool:
        """Whether those of associations and QOS hold."""
        return "limits" in self.enforced


class JoinToken(Record, frozen=True):
    """What is left of a token with which nodes may join; the token itself is nowhere but with who was given it."""

    id: str
    created_s: int
    expires_s: int
    uses: int
    """How many more nodes may join with it."""
    joined: tuple[str, ...] = ()
    """The nodes that have."""


class EndedLogins(Record, frozen=True):
    """A user's tokens that count no more, by when they were made and end; and all that were made until some time."""

    tokens: tuple[tuple[int, int], ...] = ()
    made_until_s: int = -1


class Cluster(Record, frozen=True):
    """The whole state. `version` rises by one with every applied command.

    A new table is a line here: snapshots hold each field but those marked as `Index`, which `tables.reindexed` makes.
    """

    settings: Settings = Settings()
    jobs: Map[int, Job] = Map()
    steps: Map[int, JobSteps] = Map()
    """What `srun` runs in jobs, by job id."""
    nodes: Map[str, Node] = Map()
    node_order: tuple[str, ...] = ()
    """Node names by index."""
    partitions: Map[str, Partition] = Map()
    pending: Index[Map[int, int]] = Map()
    """Ids of jobs that wait (value: submit time), so that planning need not look at the others."""
    active: Index[Map[int, int]] = Map()
    """Ids of jobs that hold resources: running, suspended or completing (value: before then the clock means nothing to
    it; 0 for one that is suspended)."""
    ended: Index[Map[int, int]] = Map()
    """Ids of jobs that are over (value: end time), until they are forgotten."""
    timed: Index[Map[int, int]] = Map()
    """Ids of waiting jobs for which time alone may change something."""
    dependent: Index[Map[int, int]] = Map()
    """Ids of waiting jobs that have dependencies (value: how many)."""
    conditions: Index[int] = 0
    """How many all of them have."""
    planned: Index[Map[int, int]] = Map()
    """Ids of waiting jobs that have `planned_nodes`."""
    awaited: Index[Map[Awaited, Map[int, int]]] = Map()
    """Ids of those jobs by what they wait for (flurm.core.records.awaiting)."""
    namesakes: Index[Namesakes] = Map()
    """Ids of jobs that wait or hold resources by user and name, see flurm.core.records.namesakes."""
    stirred: Index[Map[Awaited, int]] = Map()
    """What has changed of that within a command; nothing from one command to the next."""
    moved_parts: Index[tuple[int, ...]] = ()
    """Likewise: parts of heterogeneous jobs that have got another state."""
    moved_buffers: Index[tuple[int, ...]] = ()
    """Likewise: jobs with a burst buffer that were stored anew."""
    bulky: Map[int, int] = Map()
    """Ids of jobs with long texts (value: characters), see flurm.core.records.bulk."""
    arrays: Index[Map[int, Members]] = Map()
    """The records of each array, by array job id."""
    tasks_without_record: Index[int] = 0
    """Tasks of arrays that wait in one record with others, whose first has the record."""
    fingerprint: str = ""
    """Of the configuration that was last applied."""
    configured_s: int = 0
    """When that was."""
    next_job_id: int = 1
    next_priority: int = HIGHEST_PRIORITY
    version: int = 0
    shape_version: int = 0
    """Rises when what nodes are configured to be changes."""
    jobs_changed_s: int = 0
    nodes_changed_s: int = 0
    partitions_changed_s: int = 0
    closed: str | None = None
    """Why no new jobs are taken (`flurm drain`); None: they are."""
    answers: Map[str, Reply] = Map()
    """What was answered to the last commands that had a request id (flurm.core.answers)."""
    answered: Map[int, str] = Map()
    """Their request ids, numbered in order."""
    answered_s: Map[int, int] = Map()
    """When some of them were, by the same numbers."""
    answers_given: int = 0
    join_tokens: Map[str, JoinToken] = Map()
    """By id; those that have expired go when the next one is made."""
    ended_logins: Map[int, EndedLogins] = Map()
    """By uid (flurm.core.logins)."""
    programs: Map[int, ProgramRun] = Map()
    """Programs that the leader is to run, or runs (flurm.core.around.programs)."""
    mails: Index[Map[int, int]] = Map()
    """How many of them are mails, by the uid of their jobs."""
    next_program: int = 1
    triggers: Map[int, Trigger] = Map()
    next_trigger: int = 1
    trigger_events: TriggerEvents | None = None
    """What has happened since triggers were looked at last; only where there are any."""
    rebooting: Index[Map[str, int]] = Map()
    """Nodes with a reboot before them or under way."""
    resumed: Begun = ()
    suspended: Begun = ()
    """What counts against ResumeRate and SuspendRate."""
    pools: Pools = Pools()
    buffers: Map[int, int] = Map()
    """Ids of jobs whose burst buffer has begun (value: when) and is not complete (flurm.core.buffers)."""
    accounting: Accounting = Accounting()
    own_registry: Registry = FIRST
    copied_registry: Registry = Registry()
    """That of an accounting daemon, as far as it is about this cluster."""
    license_deficits: Map[str, int] = Map()
    """How many of its share of a server's licenses others had when they were last counted (`places.licenses`)."""
    usage: Map[int, dict[int, float]] = Map()
    qos_usage: Map[int, dict[int, float]] = Map()
    """Seconds by TRES that jobs have cost, by the id of their association and QOS (`flurm.core.policy.usage`)."""
    submitted: Index[Map[Payer, Queued]] = Map()
    """What waits or runs, by payer, with his partitions joined by commas; only where limits hold."""
    scheduling: Scheduling = Scheduling()
    ranking: Ranking = Ranking()
    reservations: Map[str, Reservation] = Map()
    next_reservation: int = 1
    terms_version: int = 0
    """Rises when a plan that was made before could break a reservation or a limit."""
    crontabs: Map[int, Crontab] = Map()
    """By uid."""
    federation: Membership | None = None
    """What follows from the registry (`flurm.core.federation`); the next five are empty without one."""
    lines: Map[int, Line] = Map()
    """By the number of a sibling."""
    letters: Map[int, Letter] = Map()
    last_letter: int = 0
    claims: Map[int, Claim] = Map()
    watches: Map[int, Awaits] = Map()
    """Both by the id of a sibling's job."""
    imported_s: int = 0
    """Jobs that were submitted up to then have come from a slurmctld."""
    reported_index: int = 0
    """An accounting daemon has all up to this entry of the log."""
    touched: Index[tuple[Any, ...] | None] = None
    """While somebody watches a command (`flurm.core.watching`): the last job id or node name, and those before."""
    machine_version: int = 1
    """Which of the versions in `flurm.core.machine` says how commands are applied."""

    @property
    def registry(self) -> Registry:
        """The one that counts."""
        return self.copied_registry if self.accounting.keeper == "daemon" else self.own_registry

    def touching(self, key: int | str) -> tuple[Any, ...] | None:
        """`touched`, once this job or node has been."""
        return None if self.touched is None else (key, self.touched)

    def active_jobs(self) -> list[Job]:
        """Those that hold anything, by id."""
        return list(map(self.jobs.__getitem__, sorted(self.active)))

    def parts_of(self, job: Job) -> list[Job]:
        """All that is still known of its heterogeneous job; any other is its own only part."""
        return [each for each in map(self.jobs.get, job.parts) if each and each.parts == job.parts] or [job]

    def node_at(self, index: int) -> Node:
        """The node with this index."""
        return self.nodes[self.node_order[index]]

    def nodes_in(self, mask: int) -> list[Node]:
        """The nodes of a mask, in index order."""
        return [self.node_at(index) for index in bits_of(mask)]

    def names_in(self, mask: int) -> list[str]:
        """The names of a mask's nodes, in index order."""
        return [self.node_order[index] for index in bits_of(mask)]

    def names_by_share(self, job: Job) -> "list[str] | tuple[str, ...]":
        """A job's nodes in the order of its shares, for what is told node by node. Its own list has the batch host
        first and the order of its start; that one has to do where some of them are gone."""
        if job.allocation is None or not 1 < len(job.node_names) == len(job.allocation.shares):
            return job.node_names
        return [self.node_order[share.node] for share in job.allocation.shares]

    def mask_of(self, names: "list[str] | tuple[str, ...]") -> int:
        """The mask of these nodes. Raises KeyError for a name that is no node's."""
        mask = 0
        for name in names:
            mask |= 1 << self.nodes[name].index
        return mask
