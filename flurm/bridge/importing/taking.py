"""One job of a slurmctld, taken into the cluster that is built: with its script, and with notes on how it differs.

Where a job would start otherwise than its user meant (its arguments are not known, its reservation is not there), it is
taken held by the administrator.
"""

from __future__ import annotations

import re

from flurm.bridge.importing import saved, terms
from flurm.bridge.importing.answers import Answers, Note
from flurm.bridge.importing.arrays import array_of
from flurm.bridge.importing.buffers import with_buffer
from flurm.bridge.importing.building import Building
from flurm.bridge.importing.jobs import UserName, job_id_of, job_of, open_mode_of, request_of, runs_script
from flurm.bridge.importing.waiting import held
from flurm.bridge.jobs.owner import doubt, doubted
from flurm.bridge.readable import as_given
from flurm.core.jobs.defaults import with_usual_memory
from flurm.core.places import licenses
from flurm.core.places.memory import UNSAID, default_memory, usual_memory
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.core.records.occupancy import mark_completing, occupy
from flurm.core.records.tables import put
from flurm.core.reservations.access import names_in
from protocol.constants import INFINITE16, JobReason, JobStateFlag
from protocol.constants import JobFlag as BitFlag
from protocol.messages import JobInfo
from protocol.messages.stepmgr import JobRecord
from protocol.versions import Version

__all__ = ["login_environment", "take_job", "waits_to_start", "why_not"]

_MOST_STATE = max(JobState)
_USES_ARGUMENTS = re.compile(rb"\$\{?[1-9@*#]|\bgetopts?\b|\bshift\b|\bargv\b")


def why_not(cluster: Cluster, info: JobInfo, answers: Answers) -> str | None:
    """Why a job cannot be taken; None where it can."""
    base = info.job_state & 0xFF
    if base > _MOST_STATE or info.job_state & JobStateFlag.REVOKED:
        return "belongs to a federation; federated jobs cannot be imported"
    named = [part for part in (info.partition or "").split(",") if part]
    if not any(part in cluster.partitions for part in named):
        return f"partition {info.partition} is in neither slurm.conf nor slurmctld"
    if not waits_to_start(info):
        return None
    kept = saved.find(answers.saved, job_id_of(info), info)
    if not info.batch_flag and not (kept and kept.alloc_resp_port):
        return "pending salloc or srun allocations cannot be imported; run the command again"
    if runs_script(info) and _script_owner(info) not in answers.scripts:
        return "slurmctld did not return its batch script"
    return None


def waits_to_start(info: JobInfo) -> bool:
    """Whether a job is pending, and no run of before is still being ended."""
    return info.job_state & 0xFF == JobState.PENDING and not info.job_state & JobStateFlag.COMPLETING


def take_job(build: Building, answers: Answers, info: JobInfo, tasks: int, user_name: UserName) -> None:
    """Put a job into the cluster that is built, and note how it differs; `tasks` are those of its array, as bits."""
    about = f"job {job_id_of(info)}"
    (spec, script), array = request_of(info, answers.version, user_name), array_of(info, tasks)
    kept = saved.find(answers.saved, job_id_of(info), info)
    if kept is not None:
        spec, script = saved.with_saved(spec, kept, info), saved.with_command(script, kept)
        spec = spec if info.batch_flag else saved.with_submitter(spec, kept)
        array = array and saved.with_totals(array, kept)
    elif runs_script(info) and not JobState(info.job_state & 0xFF).is_finished:
        build.told_in_part += 1
        spec = spec.with_(open_mode=open_mode_of(answers.scripts.get(_script_owner(info), b"")))
    try:
        job = job_of(info, spec, script, build.cluster, array, answers.asked_s)
    except LookupError:
        build.left.append(Note(about, f"runs on nodes that are not defined in slurm.conf: {info.nodes}"))
        return
    job = _with_one_qos(build, answers, job if kept is None else _with_kept(job, kept, build.cluster))
    job = _with_threads(_with_default_memory(job, build.cluster), info, build.cluster)
    job = _with_blobs(build, answers, job, info)
    if info.state_reason == JobReason.PROLOG and job.launch == "sent":
        job = _with_prolog(build, answers, job)
    job = job.with_(has_fixed_priority=bool(kept and kept.direct_set_prio and info.priority))
    if job.is_pending and any(name not in build.cluster.reservations for name in names_in(job.spec)):
        build.differs.append(Note(about, f"held because its reservation {job.spec.reservation} does not exist"))
        job = held(job)
    if job.is_pending and kept is None and _lacks_arguments(info, answers):
        text = (
            "held because slurmctld does not report the arguments of its script; submit it again, or "
            "release it to run without them"
        )
        build.differs.append(Note(about, text))
        job = held(job)
    job = _with_group(build, job)
    build.cluster, job = with_buffer(build.cluster, job, info.burst_buffer_state)
    build.differs += [Note(about, text) for text in _differences(job, info, build.cluster)]
    build.cluster = put(build.cluster, job)
    if job.id in build.cluster.active:
        build.cluster = occupy(build.cluster, job, job.start_s)
        build.cluster = mark_completing(build.cluster, job)


def login_environment(job: Job) -> tuple[bytes, ...]:
    """What stands in for an environment that is not known, as sbatch --export=NONE has it: the node makes the one that
    the user has at login."""
    given = {
        "SLURM_GET_USER_ENV": "1",
        "SLURM_EXPORT_ENV": "NONE",
        "SLURM_JOB_NAME": job.script.name,
        "SLURM_SUBMIT_DIR": job.script.work_dir,
        "SLURM_SUBMIT_HOST": job.spec.submit_host,
    }
    return tuple(as_given(f"{name}={value}").encode(errors="surrogateescape") for name, value in given.items() if value)


def _with_kept(job: Job, kept: JobRecord, cluster: Cluster) -> Job:
    job = terms.with_waivers(saved.with_course(job, kept, cluster.partitions), kept)
    return terms.with_open_time(job, kept, cluster.partitions.get(job.spec.partitions[0]))


def _with_prolog(build: Building, answers: Answers, job: Job) -> Job:
    """A batch job that waits for the Prolog of a node. Under DeferBatch nobody has sent its script yet."""
    text = "its Prolog is still running and must finish on the first node within BatchStartTimeout plus 30 minutes"
    if answers.defers_scripts:
        job, text = job.with_(launch="wanted"), f"{text}; its script will not wait for the Prolog on other nodes"
    build.differs.append(Note(f"job {job.id}", text))
    return job


def _with_one_qos(build: Building, answers: Answers, job: Job) -> Job:
    if "," not in (job.spec.qos or ""):
        return job
    chosen = terms.with_one_qos(job, (answers.usage and answers.usage.qos_list) or ())
    if not job.state.is_finished:
        build.differs.append(
            Note(f"job {job.id}", f"FLURM supports one QOS per job; using {chosen.spec.qos} out of {job.spec.qos}")
        )
    return chosen


def _with_default_memory(job: Job, cluster: Cluster) -> Job:
    """Memory that nobody has asked for is the default of whichever partition the job comes to run in.

    Where that goes by its GPUs, slurmctld tells the default of other jobs until it has tried this one, and then 0.
    """
    spec, partition = job.spec, cluster.partitions.get(job.partition)
    if partition is None or spec.bit_flags & BitFlag.MEM_SET or spec.mem_per_tres:
        return job
    named = list(filter(None, map(cluster.partitions.get, spec.partitions)))
    defaults = [default_memory(cluster.settings, each) for each in named]
    if any(usual_memory(cluster.settings, spec, each)["mem_per_tres"] for each in named):
        defaults.append({"memory_per_node_mib": 0})
    defaults = [each or {"memory_per_cpu_mib": 0} for each in defaults]
    if not spec.memory_is_default and all(spec.with_(**UNSAID | each) != spec for each in defaults):
        return job
    return job.with_(spec=with_usual_memory(cluster, spec.with_(memory_is_default=True), partition))


def _with_threads(job: Job, info: JobInfo, cluster: Cluster) -> Job:
    """Any number of tasks on a core is what nobody needs to ask for, but under CR_ONE_TASK_PER_CORE."""
    if info.boards_per_node.ntasks_per_core != INFINITE16 or "cr_one_task_per_core" not in cluster.settings.selection:
        return job
    return job.with_(spec=job.spec.with_(ntasks_per_core=INFINITE16))


def _with_group(build: Building, job: Job) -> Job:
    """The job, held where it waits and has a group that this host does not give its user: slurmctld took it from an
    administrator, or before the user left the group, and does not say which."""
    why = None if job.state.is_finished else doubt(job.spec, build.cluster)
    if why is None:
        return job
    waits = job.state is JobState.PENDING
    text = (
        "held; `scontrol release` allows it to run with that group"
        if waits
        else "the job keeps running, but will be held if it is requeued"
    )
    build.differs.append(Note(f"job {job.id}", f"{why}: {text}"))
    return held(job.with_(spec=doubted(job.spec))) if waits else job


def _lacks_arguments(info: JobInfo, answers: Answers) -> bool:
    """Whether a script looks at arguments that are not told: from 23.02 on only where the command line is."""
    if answers.version <= Version.V22_05 or not info.command or info.submit_line:
        return False
    return _USES_ARGUMENTS.search(answers.scripts.get(_script_owner(info), b"")) is not None


def _script_owner(info: JobInfo) -> int:
    return info.array_job_id or job_id_of(info)


def _with_blobs(build: Building, answers: Answers, job: Job, info: JobInfo) -> Job:
    """The job with its script and environment; without a script it can run on, and never again."""
    script = answers.scripts.get(_script_owner(info)) if info.batch_flag else None
    if job.is_awaited or (job.is_follower and script is not None):
        return job
    if script is None:
        return job.with_(spec=job.spec.with_(requeue=False))
    environment = answers.environments.get(_script_owner(info))
    if environment is None:
        environment = login_environment(job)
        if job.is_pending:
            text = (
                "its environment is not known, so it will start with the user's login "
                "environment, as with --export=NONE"
            )
            build.differs.append(Note(f"job {job.id}", text))
        elif not job.state.is_finished and job.spec.requeue:
            text = "its environment is not known; if requeued, it will start with the user's login environment"
            build.differs.append(Note(f"job {job.id}", text))
    return job.with_(
        script=job.script.with_(
            digest=build.keep(script),
            size=len(script),
            environment_digest=build.keep(b"\0".join(environment)),
        )
    )


def _differences(job: Job, info: JobInfo, cluster: Cluster) -> list[str]:
    """What of a job that is taken will be otherwise."""
    notes = []
    runs = not job.state.is_finished and job.allocation is not None
    if job.is_pending and (gone := [name for name in job.spec.partitions if name not in cluster.partitions]):
        notes.append(f"partition {','.join(gone)} is in neither slurm.conf nor slurmctld")
    if not job.state.is_finished and (lacking := _lacking_licenses(job, cluster)):
        waits = "the job stays pending" if job.is_pending else "if requeued, the job will stay pending"
        notes.append(
            f"slurm.conf has no license {lacking}, and FLURM does not read resources.yaml: {waits} until the "
            "license is added to Licenses"
        )
    if runs and not info.batch_flag and not job.is_awaited:
        notes.append("its salloc or srun process will not be notified if the allocation is ended from elsewhere")
    elif runs and runs_script(info) and job.script.digest is None:
        notes.append("slurmctld did not return its batch script; the job keeps running but cannot be requeued")
    return notes


def _lacking_licenses(job: Job, cluster: Cluster) -> str:
    """Those that it needs, whatever it chooses, and that will not come from the accounting daemon as `name@server`."""
    there = licenses.parse(cluster.settings.licenses)
    lacking = [
        [name for name, _ in licenses.wanted(text).counts if name not in there and "@" not in name]
        for text in licenses.alternatives(job.spec.licenses)
    ]
    fewest = min(lacking, key=len)
    return ",".join(fewest)
