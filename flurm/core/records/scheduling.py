"""What a site has decided about who runs first, and what was last worked out of it. See `flurm.core.policy`."""

from typing import NamedTuple

from flurm.core.records.jobs import JobSpec
from flurm.core.records.record import Record

WEEK_S = 7 * 24 * 3600


class Weights(Record, frozen=True):
    """What each factor of a priority counts at most."""

    age: int = 0
    association: int = 0
    fair_share: int = 0
    size: int = 0
    partition: int = 0
    qos: int = 0
    tres: str | None = None


class Priorities(Record, frozen=True):
    """The keys of priority/multifactor; words in lower case."""

    weights: Weights | None = None
    """None where nothing has a weight: then jobs come in the order of their submission."""
    flags: tuple[str, ...] = ()
    favors_small: bool = False
    max_age_s: int = WEEK_S
    period_s: int = 300
    half_life_s: int = WEEK_S
    reset: str = "none"


class Preempting(Record, frozen=True):
    """Who may take whose place; words in lower case."""

    by: str = "none"
    """Or partition_prio, or qos."""
    modes: tuple[str, ...] = ()
    exempt_s: int = 0
    youngest_first: bool = False
    reorders: int = 1
    sends_user_signal: bool = False
    slice_s: int = 30


class Backfilling(Record, frozen=True):
    """How far a pass looks; 0 is no bound."""

    depth: int | None = None
    """Jobs of a partition that are promised a place; None: as the policy has it."""
    window_s: int = 0
    least_priority: int = 0
    least_age_s: int = 0
    """A job with less of both is promised nothing."""
    most_tried: int = 0
    most_of_a_partition: int = 0
    most_of_a_user: int = 0
    """Jobs that are tried behind a blocked one."""
    most_starts: int = 0
    limits_block: bool = False


class Scheduling(Record, frozen=True):
    """What the configuration says."""

    priorities: Priorities = Priorities()
    preempting: Preempting = Preempting()
    backfilling: Backfilling = Backfilling()
    over_run_s: int = 0
    """Jobs may outlast their reservation by so much."""
    reservation_prolog: str | None = None
    reservation_epilog: str | None = None


class Payer(NamedTuple):
    """All that decides whom a job is charged to, and which limits hold for it."""

    user_id: int
    user_name: str | None
    account: str | None
    qos: str | None
    partition: str


class Queued(Record, frozen=True):
    """How many jobs and tasks of a payer wait or run."""

    payer: Payer
    count: int


def payer_of(spec: JobSpec, partition: str) -> Payer:
    """Of a job in a partition."""
    return Payer(spec.user_id, spec.user_name, spec.account, spec.qos, partition)


class Ranking(Record, frozen=True):
    """What priorities are measured against, from one reckoning to the next."""

    reckoned_s: int = 0
    basis: str = ""
    """Tells whether accounts, partitions and nodes still are what they were then."""
    fair_shares: dict[int, float] = {}
    """By association id."""
    highest: tuple[int, int, int] = (0, 0, 0)
    """The highest priority of any association, partition and QOS."""
    totals: dict[str, dict[int, int]] = {}
    """TRES by partition; the cluster's have no name."""
    ageless: dict[str, int] = {}
    """By payer: the first job id that a limit keeps from ageing."""
    ranked_to: int | None = None
    """Jobs with higher ids still have the priorities of the reckoning before; None: no job has."""
