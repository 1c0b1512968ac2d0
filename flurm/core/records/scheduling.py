"""Scheduling settings and the results of the last priority calculation. See `flurm.core.policy`."""

from typing import NamedTuple

import msgspec

from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.record import Record

WEEK_S = 7 * 24 * 3600


class PriorityWeights(Record, frozen=True):
    """The maximum contribution of each priority factor (PriorityWeight*)."""

    age: int = 0
    association: int = 0
    fair_share: int = 0
    size: int = 0
    partition: int = 0
    qos: int = 0
    tres: str | None = None


class PrioritySettings(Record, frozen=True):
    """The settings of priority/multifactor. Keywords are in lower case."""

    weights: PriorityWeights | None = None
    """None if no weight is set, in which case jobs run in submission order."""
    flags: tuple[str, ...] = ()
    favors_small: bool = False
    max_age_s: int = WEEK_S
    period_s: int = 300
    half_life_s: int = WEEK_S
    reset: str = "none"


class PreemptSettings(Record, frozen=True):
    """The preemption settings. Keywords are in lower case."""

    by: str = "none"
    """PreemptType: "none", "partition_prio" or "qos"."""
    modes: tuple[str, ...] = ()
    exempt_s: int = 0
    youngest_first: bool = False
    reorders: int = 1
    sends_user_signal: bool = False
    slice_s: int = 30
    min_exempt_priority: int = 0
    """Jobs with at least this priority are not preempted; 0 exempts none."""


class BackfillSettings(Record, frozen=True):
    """Limits on the work of one scheduling cycle; 0 means no limit."""

    depth: int | None = None
    """The number of jobs per partition that get a backfill reservation. None uses the policy's default."""
    window_s: int = 0
    min_prio_reserve: int = msgspec.field(default=0, name="least_priority")
    min_age_reserve_s: int = msgspec.field(default=0, name="least_age_s")
    """bf_min_prio_reserve and bf_min_age_reserve. A job below both gets no backfill reservation."""
    max_job_test: int = msgspec.field(default=0, name="most_tried")
    max_job_part: int = msgspec.field(default=0, name="most_of_a_partition")
    max_job_user: int = msgspec.field(default=0, name="most_of_a_user")
    """bf_max_job_test, bf_max_job_part and bf_max_job_user: how many jobs to test behind a blocked job."""
    max_job_start: int = msgspec.field(default=0, name="most_starts")
    assoc_limit_stop: bool = msgspec.field(default=False, name="limits_block")
    interval_s: int = 0
    """bf_interval. 0 means unset, and -1 disables backfill."""
    max_time_s: int = 0
    """bf_max_time: how long one backfill sweep may take."""
    max_job_assoc: int = 0
    max_job_user_part: int = 0
    """bf_max_job_assoc and bf_max_job_user_part: how many jobs to test per association, and per user in a partition."""
    max_backfill_starts: int = 0
    """bf_max_job_start: how many jobs one backfill sweep may start."""
    max_array_reservations: int = 20
    """bf_max_job_array_resv: how many tasks of one array get a backfill reservation."""
    one_reservation_per_job: bool = False
    """bf_one_resv_per_job: whether a job with several partitions gets a backfill reservation in only one."""
    reserves_licenses: bool = False
    """bf_licenses: whether backfill reservations include licenses."""
    prefers_busy_nodes: bool = False
    """bf_busy_nodes: whether backfill reservations prefer nodes that are in use."""
    hetjob_priority: str = ""
    """bf_hetjob_prio: rank a heterogeneous job by the "min", "avg" or "max" of its components. Empty if unset."""


class SchedulingSettings(Record, frozen=True):
    """The configuration of priorities, preemption, backfill and reservations."""

    priorities: PrioritySettings = PrioritySettings()
    preemption: PreemptSettings = msgspec.field(default=PreemptSettings(), name="preempting")
    backfill: BackfillSettings = msgspec.field(default=BackfillSettings(), name="backfilling")
    over_run_s: int = 0
    """How long jobs may run past the end of their reservation."""
    reservation_prolog: str | None = None
    reservation_epilog: str | None = None


class LimitKey(NamedTuple):
    """The job attributes that determine its association, QOS and limits."""

    user_id: int
    user_name: str | None
    account: str | None
    qos: str | None
    partition: str
    qos_choices: tuple[str, ...] = ()
    """All QOS of a pending job that has several. Only `submit_key_of` sets this."""


class SubmittedCount(Record, frozen=True):
    """The number of unfinished jobs and array tasks with the same user, account, QOS and partitions."""

    limit_key: LimitKey = msgspec.field(name="payer")
    count: int


def limit_key_of(spec: JobSpec, partition: str) -> LimitKey:
    """Return the user, account, QOS and partition that determine a job's association and limits."""
    return LimitKey(spec.user_id, spec.user_name, spec.account, spec.qos, partition)


def submit_key_of(job: Job) -> LimitKey:
    """Return the key under which submit limits count a job, with all partitions and QOS that it may still use."""
    spec = job.spec
    choices = spec.qos_choices if spec.qos_choices and job.state is JobState.PENDING else ()
    return LimitKey(spec.user_id, spec.user_name, spec.account, spec.qos, ",".join(job.possible_partitions), choices)


class PriorityState(Record, frozen=True):
    """The fair-share factors and normalization values from the last periodic priority calculation."""

    calculated_s: int = msgspec.field(default=0, name="reckoned_s")
    basis: str = ""
    """A fingerprint that detects changes to accounts, partitions and nodes since that calculation."""
    fair_shares: dict[int, float] = {}
    """Fair-share factors by association ID."""
    highest: tuple[int, int, int] = (0, 0, 0)
    """The highest priority of any association, partition and QOS."""
    totals: dict[str, dict[int, int]] = {}
    """Total TRES by partition name. The empty name holds the cluster's totals."""
    first_not_accruing: dict[str, int] = msgspec.field(default={}, name="ageless")
    """For each limit key, the first job ID that a limit prevents from accruing age priority."""
    calculated_through: int | None = msgspec.field(default=None, name="ranked_to")
    """Jobs with higher IDs still have priorities from the previous calculation. None if all are current."""
