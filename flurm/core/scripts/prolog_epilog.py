"""The queue of programs that the controller runs, including PrologSlurmctld and EpilogSlurmctld.

A queued program is a `ProgramRun` in the state until `ProgramDone` reports its result
(`flurm.core.scripts.results`). The leader runs exactly the programs in that table, so a new leader restarts
unreported ones, as a restarted slurmctld does. A program runs at least once. It runs again only if its controller exits
or loses leadership before the result is committed.

As in slurmctld 22.05, PrologSlurmctld keeps a job CONFIGURING and EpilogSlurmctld keeps it COMPLETING.
"""

from collections import Counter

from flurm.core import pools
from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag
from flurm.core.records.jobs import Job, ProgramRun
from flurm.core.records.state_cache import StateCache
from flurm.core.records.tables import update_mail_counts
from flurm.core.records.wait_status import split_wait_status

PROLOG, EPILOG, MAIL, TRIGGER, REBOOT = "prolog", "epilog", "mail", "trigger", "reboot"
RESERVATION = "reservation"
POWER = RESUME, SUSPEND, RESUME_FAIL = "resume", "suspend", "resume_fail"

MAX_QUEUED_PROGRAMS = 10_000
"""The capacity of the pool of unfinished programs. Only mails and triggers are dropped when it is full."""
MAX_MAILS_PER_USER = 1000
"""Further mails are dropped, so that one user cannot crowd out other users' mails and administrators' triggers."""

_NOT_CONFIGURING = ~(JobFlag.CONFIGURING | JobFlag.POWER_UP_NODE)
_USAGE = StateCache[None, Counter[int]]("programs")

Variables = tuple[tuple[str, str], ...]


def queue_program(cluster: Cluster, kind: str, programs: tuple[str, ...], now_s: int, **fields: object) -> Cluster:
    """Queue a run of external programs on the leader, under the id `cluster.next_program`.

    `kind` is its purpose, such as "prolog" or "mail", and `fields` are further `ProgramRun` fields. Mails and triggers
    over their limits are dropped.
    """
    run_id = cluster.next_program
    run = ProgramRun(id=run_id, kind=kind, programs=programs, decided_s=now_s).with_(**fields)
    if (
        kind in (MAIL, TRIGGER)
        and len(cluster.programs) >= MAX_QUEUED_PROGRAMS
        and not fits_program_reserve(cluster, run)
    ):
        return cluster
    cluster = cluster.with_(next_program=run_id + 1)
    if kind == MAIL and run.job is not None and cluster.mails.get(run.job.spec.user_id, 0) >= MAX_MAILS_PER_USER:
        return cluster
    return cluster.with_(programs=cluster.programs.set(run_id, run), mails=update_mail_counts(cluster.mails, run, 1))


def owner_of(run: ProgramRun) -> int:
    """Return the uid whose quota an external program counts against.

    That is the owner of its job or trigger, or else root.
    """
    return run.job.spec.user_id if run.job is not None else run.user_id or 0


@versioned
def fits_program_reserve(cluster: Cluster, run: ProgramRun) -> bool:
    """Return whether a mail or trigger program fits the full queue's reserve for light users."""
    cached = _USAGE.for_state(cluster)
    if None not in cached:
        cached[None] = Counter(map(owner_of, cluster.programs.values()))
    return pools.admits(MAX_QUEUED_PROGRAMS, cached[None], owner_of(run))


def remove_program(cluster: Cluster, run_id: int) -> Cluster:
    """Remove an external program from the controller's queue, if present, which kills it if running."""
    if (run := cluster.programs.get(run_id)) is None:
        return cluster
    return cluster.with_(programs=cluster.programs.delete(run_id), mails=update_mail_counts(cluster.mails, run, -1))


def start_prolog(cluster: Cluster, job: Job, now_s: int) -> tuple[Cluster, Job]:
    """Queue PrologSlurmctld, if configured, for a newly allocated job and mark the job CONFIGURING."""
    settings = cluster.settings
    if not settings.prolog_slurmctld:
        return cluster, job
    run_id = cluster.next_program
    job = job.with_(flags=job.flags | JobFlag.CONFIGURING, launch="prolog", prolog_run=run_id)
    cluster = queue_program(
        cluster, PROLOG, settings.prolog_slurmctld, now_s, job=job, limit_s=settings.prolog_limit_s,
        variables=(("SLURM_SCRIPT_CONTEXT", "prolog_slurmctld"),),
    )  # fmt: skip
    return cluster, job


def start_epilog(cluster: Cluster, job: Job, now_s: int) -> tuple[Cluster, Job]:
    """Kill an ending job's running controller scripts and queue EpilogSlurmctld, if configured."""
    cluster = remove_program(remove_program(cluster, job.prolog_run), job.epilog_run)
    job = job.with_(flags=job.flags & _NOT_CONFIGURING, prolog_run=0, epilog_run=0)
    settings = cluster.settings
    if not settings.epilog_slurmctld:
        return cluster, job
    run_id = cluster.next_program
    job = job.with_(flags=job.flags | JobFlag.COMPLETING, epilog_run=run_id)
    cluster = queue_program(
        cluster, EPILOG, settings.epilog_slurmctld, now_s, job=job, limit_s=settings.epilog_limit_s,
        variables=(*exit_variables(job), ("SLURM_SCRIPT_CONTEXT", "epilog_slurmctld")),
    )  # fmt: skip
    return cluster, job


def exit_variables(job: Job) -> Variables:
    """Return the exit code environment variables for epilogs and end-of-job mail (slurm.conf(5))."""
    code, signal_number = split_wait_status(job.exit_status)
    return (
        ("SLURM_JOB_DERIVED_EC", str(job.derived_exit_status)),
        ("SLURM_JOB_EXIT_CODE2", f"{code}:{signal_number}"),
        ("SLURM_JOB_EXIT_CODE", str(job.exit_status)),
    )
