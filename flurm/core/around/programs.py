"""Programs that the controller runs around jobs: which are to run now, and what stands in the way of a job until they
have.

A program that is decided on becomes a `ProgramRun` in the cluster and stays there until a `ProgramDone` says how it
ended (`flurm.core.around.program_ends`). Whoever leads runs what is in the table and nothing else: so a new leader
takes up what its predecessor began and did not report, from the beginning, as a restarted slurmctld does. A program
runs at least once; more than once only where its controller ended, or lost its leadership, before the end was written
down.

PrologSlurmctld keeps a job CONFIGURING, EpilogSlurmctld keeps it COMPLETING, both as in slurmctld 22.05.
"""

from collections import Counter

from flurm.core import pools
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag
from flurm.core.records.jobs import Job, ProgramRun
from flurm.core.records.memo import Memo
from flurm.core.records.statuses import exit_parts
from flurm.core.records.tables import with_mail

PROLOG, EPILOG, MAIL, TRIGGER, REBOOT = "prolog", "epilog", "mail", "trigger", "reboot"
RESERVATION = "reservation"
POWER = RESUME, SUSPEND, RESUME_FAIL = "resume", "suspend", "resume_fail"

MOST_WAITING = 10_000
"""The capacity of the pool of unfinished programs. Only mails and triggers are dropped when it is full."""
MOST_MAILS_OF_ONE_USER = 1000
"""Further ones are dropped, or one user's jobs would take the mails of all others and the administrators' triggers."""

_NOT_CONFIGURING = ~(JobFlag.CONFIGURING | JobFlag.POWER_UP_NODE)
_USAGE = Memo[None, Counter[int]]("programs")

Variables = tuple[tuple[str, str], ...]


def decide(cluster: Cluster, kind: str, programs: tuple[str, ...], now_s: int, **about: object) -> Cluster:
    """The cluster with one more program to run, whose id is the `next_program` of before."""
    number = cluster.next_program
    run = ProgramRun(id=number, kind=kind, programs=programs, decided_s=now_s).with_(**about)
    if kind in (MAIL, TRIGGER) and len(cluster.programs) >= MOST_WAITING and not _fits_reserve(cluster, run):
        return cluster
    cluster = cluster.with_(next_program=number + 1)
    if kind == MAIL and run.job is not None and cluster.mails.get(run.job.spec.user_id, 0) >= MOST_MAILS_OF_ONE_USER:
        return cluster
    return cluster.with_(programs=cluster.programs.set(number, run), mails=with_mail(cluster.mails, run, 1))


def owner_of(run: ProgramRun) -> int:
    """Return the uid that a program is charged to: the owner of its job or trigger, or else root."""
    return run.job.spec.user_id if run.job is not None else run.user_id or 0


def _fits_reserve(cluster: Cluster, run: ProgramRun) -> bool:
    if cluster.machine_version < 3:
        return False
    cached = _USAGE.of(cluster)
    if None not in cached:
        cached[None] = Counter(map(owner_of, cluster.programs.values()))
    return pools.admits(MOST_WAITING, cached[None], owner_of(run))


def forget(cluster: Cluster, number: int) -> Cluster:
    """The cluster without this program: where it runs, it is killed."""
    if (run := cluster.programs.get(number)) is None:
        return cluster
    return cluster.with_(programs=cluster.programs.delete(number), mails=with_mail(cluster.mails, run, -1))


def before_start(cluster: Cluster, job: Job, now_s: int) -> tuple[Cluster, Job]:
    """A job that has just got its resources: PrologSlurmctld, where there is one, comes before its launch."""
    settings = cluster.settings
    if not settings.prolog_slurmctld:
        return cluster, job
    number = cluster.next_program
    job = job.with_(flags=job.flags | JobFlag.CONFIGURING, launch="prolog", prolog_run=number)
    cluster = decide(
        cluster, PROLOG, settings.prolog_slurmctld, now_s, job=job, limit_s=settings.prolog_limit_s,
        variables=(("SLURM_SCRIPT_CONTEXT", "prolog_slurmctld"),),
    )  # fmt: skip
    return cluster, job


def after_end(cluster: Cluster, job: Job, now_s: int) -> tuple[Cluster, Job]:
    """A job that leaves its resources: a PrologSlurmctld that still runs is killed, EpilogSlurmctld begins."""
    cluster = forget(forget(cluster, job.prolog_run), job.epilog_run)
    job = job.with_(flags=job.flags & _NOT_CONFIGURING, prolog_run=0, epilog_run=0)
    settings = cluster.settings
    if not settings.epilog_slurmctld:
        return cluster, job
    number = cluster.next_program
    job = job.with_(flags=job.flags | JobFlag.COMPLETING, epilog_run=number)
    cluster = decide(
        cluster, EPILOG, settings.epilog_slurmctld, now_s, job=job, limit_s=settings.epilog_limit_s,
        variables=(*exit_variables(job), ("SLURM_SCRIPT_CONTEXT", "epilog_slurmctld")),
    )  # fmt: skip
    return cluster, job


def exit_variables(job: Job) -> Variables:
    """How the job ended, as epilogs and mails of its end are told (slurm.conf(5), Prolog and Epilog Scripts)."""
    code, signal_number = exit_parts(job.exit_status)
    return (
        ("SLURM_JOB_DERIVED_EC", str(job.derived_exit_status)),
        ("SLURM_JOB_EXIT_CODE2", f"{code}:{signal_number}"),
        ("SLURM_JOB_EXIT_CODE", str(job.exit_status)),
    )
