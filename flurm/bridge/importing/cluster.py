"""A cluster out of what a slurmctld told, on the nodes and partitions that slurm.conf names.

Whatever is not understood holds nothing up: it is noted, job by job. Where a job would start otherwise than its user
meant (its dependency cannot be tested, its reservation is not there), it is taken held by the administrator.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from typing import NamedTuple

from msgspec.structs import replace

from flurm.bridge.importing import saved, states, terms
from flurm.bridge.importing.answers import Answers, Note, backlog
from flurm.bridge.importing.arrays import array_of, array_tasks, asked_tasks, with_forgotten_failures
from flurm.bridge.importing.buffers import with_buffer
from flurm.bridge.importing.holdings import allocation_of, names_of, node_names
from flurm.bridge.importing.jobs import UserName, job_id_of, job_of, open_mode_of, parts_of, request_of, runs_script
from flurm.bridge.importing.reservations import in_its_row, reservation_of
from flurm.bridge.importing.standing import with_crontabs, with_triggers
from flurm.bridge.importing.steps import steps_of
from flurm.bridge.importing.unsupported import unsupported
from flurm.bridge.importing.usage import with_usage
from flurm.bridge.importing.waiting import held, with_reasons, with_requeues_timed
from flurm.bridge.jobs.owner import doubt, doubted
from flurm.bridge.readable import as_given, make_readable
from flurm.core import machine
from flurm.core.apply import apply
from flurm.core.around import programs
from flurm.core.buffers import stages
from flurm.core.commands import Configure, KeepPowered
from flurm.core.effects import Rejected
from flurm.core.jobs.defaults import with_usual_memory
from flurm.core.nodes.numbering import with_members
from flurm.core.nodes.power.idle import kept_list
from flurm.core.nodes.power.jobs import await_nodes
from flurm.core.outcome import Outcome
from flurm.core.places import licenses
from flurm.core.places.memory import UNSAID, default_memory, usual_memory
from flurm.core.records.buffers import Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeFlag
from flurm.core.records.jobs import HIGHEST_PRIORITY, Job
from flurm.core.records.occupancy import mark_completing, occupy
from flurm.core.records.power import KEPT_KEYS
from flurm.core.records.tables import put, put_node
from flurm.core.reservations.access import names_in
from protocol.constants import INFINITE16, JobReason, JobStateFlag
from protocol.constants import JobFlag as BitFlag
from protocol.messages import JobInfo
from protocol.messages.stepmgr import JobRecord
from protocol.versions import Version

__all__ = ["Imported", "cluster_of", "login_environment"]


class Imported(NamedTuple):
    """The state to begin with, the scripts and environments that it refers to, by digest, and what is to be told."""

    cluster: Cluster
    blobs: dict[str, bytes]
    taken: tuple[str, ...]
    """What was changed at run time and comes along."""
    differs: tuple[Note, ...]
    """What comes along, but not as it was."""
    left: tuple[Note, ...]
    """What does not come along."""
    told_in_part: int = 0
    """Batch jobs of which only what clients are told is known."""


class _Building:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.blobs: dict[str, bytes] = {}
        self.taken: list[str] = []
        self.differs: list[Note] = []
        self.left: list[Note] = []
        self.told_in_part = 0

    def keep(self, content: bytes) -> str:
        digest = hashlib.sha256(content).hexdigest()
        self.blobs[digest] = content
        return digest


def cluster_of(
    answers: Answers, configure: Configure, user_name: UserName, set_features: Mapping[str, str | None] | None = None
) -> Imported:
    """Everything that was told, as a cluster that `configure` has been applied to. `set_features` has the Feature of
    each NodeSet line, by its name."""
    for record in answers.records():
        make_readable(record)
    build = _Building(apply(machine.switch(Cluster(), max(machine.VERSIONS)), configure).cluster)
    _take_nodes(build, answers)
    _take_partitions(build, answers, set_features or {})
    _take_reservations(build, answers)
    _take_exclusions(build, answers)
    answers = with_requeues_timed(answers)
    completing = [info for info in answers.jobs if info.job_state & JobStateFlag.COMPLETING]
    answers = replace(answers, jobs=tuple(map(_without_epilog, answers.jobs)))
    _take_jobs(build, answers, user_name)
    for info in completing:
        _take_epilog(build, info)
    for take in (with_crontabs, with_usage):
        build.cluster, notes = take(build.cluster, answers)
        build.differs += notes
    build.cluster = build.cluster.with_(next_priority=_next_priority(build.cluster))
    build.cluster, notes = with_reasons(build.cluster, answers.jobs, answers.asked_s)
    build.differs += [*notes, *unsupported(build.cluster, answers)]
    if answers.unreported:
        build.left.append(Note("accounting", backlog(answers.unreported)))
    cluster = with_triggers(build.cluster, answers).with_(
        next_job_id=answers.next_job_id or max(build.cluster.jobs, default=build.cluster.next_job_id - 1) + 1,
        imported_s=max([answers.asked_s, *(job.submit_s for job in build.cluster.jobs.values())]),
        steps=steps_of(build.cluster, answers),
        jobs_changed_s=configure.now_s,
        nodes_changed_s=configure.now_s,
    )
    text = "its first node goes on managing its steps: sacct gets no later one, nor usage or exit code of any"
    build.differs += [Note(f"job {job_id}", text) for job_id, steps in sorted(cluster.steps.items()) if steps.manager]
    return Imported(
        cluster, build.blobs, tuple(build.taken), tuple(build.differs), tuple(build.left), build.told_in_part
    )


def _take_reservations(build: _Building, answers: Answers) -> None:
    for place, info in enumerate(answers.reservations):
        known, about = reservation_of(info, place, answers.asked_s), f"reservation {info.name}"
        recorded = in_its_row(known, answers.reserved)
        if recorded is None and build.cluster.accounting.keeper == "daemon" and not known.has("TIME_FLOAT"):
            build.differs.append(Note(about, "the accounting daemon has not told of it: sacct may not name it"))
        table = build.cluster.reservations.set(known.name, recorded or known)
        next_id = max(known.id, *(each.id for each in table.values())) + 1
        build.cluster = build.cluster.with_(reservations=table, next_reservation=next_id)
        build.taken.append(f"{about}: {info.node_list or info.licenses}")
        if info.burst_buffer:
            build.differs.append(Note(about, f"reserves no burst buffer any more: it had {info.burst_buffer}"))


def _next_priority(cluster: Cluster) -> int:
    """What priority/basic gives the next job: one less than the last; priorities that somebody set are far below."""
    given = [job.priority + job.spec.nice for job in cluster.jobs.values() if job.priority]
    lowest = min((each for each in given if each > HIGHEST_PRIORITY // 2), default=HIGHEST_PRIORITY + 1)
    return max(2, lowest - 1)


def _take_nodes(build: _Building, answers: Answers) -> None:
    told = {info.name or "": info for info in answers.nodes}
    for name, info in told.items():
        known = build.cluster.nodes.get(name)
        if known is None and states.is_dynamic(info):
            known = states.joined(info, len(build.cluster.node_order))
            build.cluster = build.cluster.with_(node_order=(*build.cluster.node_order, name))
            build.taken.append(f"node {name}: joined at run time")
        if known is None:
            build.left.append(Note(f"node {name}", "slurm.conf does not name it"))
            continue
        node = states.node_of(info, known, build.cluster)
        build.cluster = put_node(build.cluster, node)
        if node.is_out:
            words = [node.state.name.lower()] + [str(f.name).lower() for f in NodeFlag if f and node.flags & f]
            build.taken.append(f"node {name}: {'+'.join(words)}, reason {node.reason!r}")
        if flags := states.uncarried_flags(info, build.cluster):
            build.differs.append(Note(f"node {name}", f"{', '.join(flags)}: does not go on"))
    for name in build.cluster.node_order:
        if name not in told:
            build.differs.append(Note(f"node {name}", "in slurm.conf, and slurmctld does not know it yet"))
    build.cluster = with_members(build.cluster, build.cluster.configured_s)


def _take_partitions(build: _Building, answers: Answers, set_features: Mapping[str, str | None]) -> None:
    told = set()
    for info in answers.partitions:
        told.add(info.name)
        partition, changed = states.changed_partition(info, build.cluster, set_features)
        if not changed:
            continue
        build.taken.append(f"partition {partition.name}: {', '.join(changed)} as changed at run time")
        build.cluster = build.cluster.with_(partitions=build.cluster.partitions.set(partition.name, partition))
    for name in build.cluster.partitions:
        if name not in told:
            build.differs.append(Note(f"partition {name}", "in slurm.conf, and slurmctld does not have it: it is back"))
    build.cluster = with_members(build.cluster, build.cluster.configured_s)


def _take_exclusions(build: _Building, answers: Answers) -> None:
    """Of a node set slurmctld tells the name: then the nodes that slurm.conf has stay excluded as well."""
    power, told = build.cluster.settings.power, answers.kept
    if power is None or told is None:
        return
    nodes = tuple(word for word in told.nodes if _names_a_node(word, build.cluster))
    told = told.with_(nodes=nodes if nodes == told.nodes else tuple(dict.fromkeys((*power.kept.nodes, *nodes))))
    for what, key in KEPT_KEYS.items():
        words = getattr(told, what)
        if {word.lower() for word in words} == {word.lower() for word in getattr(power.kept, what)}:
            continue
        command = KeepPowered(now_s=build.cluster.configured_s, user_id=0, what=what, words=words)
        build.cluster, reply, _ = apply(build.cluster, command)
        if isinstance(reply, Rejected):
            build.left.append(Note(f"{key}={','.join(words)}", "is not understood: as in slurm.conf"))
        else:
            build.taken.append(f"{key}={','.join(words)}")


def _names_a_node(word: str, cluster: Cluster) -> bool:
    names, _ = kept_list(word) or ([], None)
    return any(name in cluster.nodes for name in names)


def _take_epilog(build: _Building, info: JobInfo) -> None:
    """Whether the EpilogSlurmctld of a COMPLETING job has ended is not told, and it runs at least once."""
    job = build.cluster.jobs.get(job_id_of(info))
    if job is None or not build.cluster.settings.epilog_slurmctld:
        return
    ran = replace(info, nodes=info.job_resrcs.nodes)
    had = allocation_of(ran, build.cluster)
    if had is None:
        build.differs.append(Note(f"job {job.id}", "was COMPLETING: EpilogSlurmctld is not run anew"))
        return
    job = job.with_(allocation=job.allocation or had, node_names=node_names(ran, had, build.cluster))
    build.cluster = put(*programs.after_end(build.cluster, job, build.cluster.configured_s))
    build.differs.append(Note(f"job {job.id}", "was COMPLETING: EpilogSlurmctld is run anew, as it may not have ended"))


def _without_epilog(info: JobInfo) -> JobInfo:
    """A job that is COMPLETING on no node waits for its buffer, or for EpilogSlurmctld, which ends with slurmctld."""
    if not info.job_state & JobStateFlag.COMPLETING or names_of(info.nodes):
        return info
    info = replace(info, job_state=info.job_state & ~int(JobStateFlag.COMPLETING))
    return replace(info, batch_host=None) if _waits(info) else replace(info, nodes=info.job_resrcs.nodes)


def _take_jobs(build: _Building, answers: Answers, user_name: UserName) -> None:
    arrays: dict[int, int] = {}
    for info in answers.jobs:
        if info.array_job_id:
            arrays[info.array_job_id] = arrays.get(info.array_job_id, 0) | array_tasks(info)
    for array_id, known in arrays.items():
        first = next(info for info in answers.jobs if info.array_job_id == array_id)
        asked = asked_tasks(first, answers.scripts.get(array_id, b""))
        if asked & known == known:
            arrays[array_id] = asked
    problems = {job_id_of(info): _why_not(build.cluster, info, answers) for info in answers.jobs}
    for info in answers.jobs:
        problem = problems[job_id_of(info)]
        if not problem and _waits(info) and any(problems.get(part, "unknown") for part in parts_of(info)):
            problem = f"waits as part of heterogeneous job {info.het_job_id}, of which another part cannot be taken"
        if problem:
            build.left.append(Note(f"job {job_id_of(info)}", problem))
        else:
            _take_job(build, answers, info, arrays.get(info.array_job_id, 0), user_name)
    build.cluster = _without_missing_parts(with_forgotten_failures(build.cluster, answers))
    for info in answers.jobs:
        if info.job_state & JobStateFlag.CONFIGURING and job_id_of(info) in build.cluster.active:
            _take_configuring(build, build.cluster.jobs[job_id_of(info)])


def _take_configuring(build: _Building, job: Job) -> None:
    """A job that has not been launched yet waits on for nodes that are to come, and is made ready anew: by
    PrologSlurmctld, and by the script of its burst buffer."""
    if job.state is JobState.RUNNING:
        of_parts = [part.allocation for part in build.cluster.parts_of(job) if part.allocation is not None]
        job = stages.before_start(job) if job.buffer_stage is Stage.RUNNING else job
        build.cluster, job = await_nodes(build.cluster, job, of_parts)
        build.cluster, job = programs.before_start(build.cluster, job, build.cluster.configured_s)
        build.cluster = stages.settle(Outcome(put(build.cluster, job)), build.cluster.configured_s).cluster
    if job.launch == "wanted":
        build.differs.append(Note(f"job {job.id}", "was about to be launched, and is launched again"))


def _without_missing_parts(cluster: Cluster) -> Cluster:
    """Heterogeneous jobs go on with the further parts that there are."""
    for job in [job for job in cluster.jobs.values() if job.parts]:
        leader, *followers = job.parts
        cluster = put(cluster, job.with_(parts=(leader, *(each for each in followers if each in cluster.jobs))))
    return cluster


def _take_job(build: _Building, answers: Answers, info: JobInfo, tasks: int, user_name: UserName) -> None:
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
        build.left.append(Note(about, f"runs on {info.nodes}, of which slurm.conf names none"))
        return
    job = _with_one_qos(build, answers, job if kept is None else _with_kept(job, kept, build.cluster))
    job = _with_threads(_with_default_memory(job, build.cluster), info, build.cluster)
    job = _with_blobs(build, answers, job, info)
    if info.state_reason == JobReason.PROLOG and job.launch == "sent":
        job = _with_prolog(build, answers, job)
    job = job.with_(has_fixed_priority=bool(kept and kept.direct_set_prio and info.priority))
    if job.is_pending and any(name not in build.cluster.reservations for name in names_in(job.spec)):
        build.differs.append(Note(about, f"asks for reservation {job.spec.reservation}, which there is not: held"))
        job = held(job)
    if job.is_pending and kept is None and _lacks_arguments(info, answers):
        text = "its script takes arguments, which slurmctld does not tell: held; submit it again, or release it"
        build.differs.append(Note(about, text))
        job = held(job)
    job = _with_group(build, job)
    build.cluster, job = with_buffer(build.cluster, job, info.burst_buffer_state)
    build.differs += [Note(about, text) for text in _differences(job, info, build.cluster)]
    build.cluster = put(build.cluster, job)
    if job.id in build.cluster.active:
        build.cluster = occupy(build.cluster, job, job.start_s)
        build.cluster = mark_completing(build.cluster, job)


def _with_kept(job: Job, kept: JobRecord, cluster: Cluster) -> Job:
    job = terms.with_waivers(saved.with_course(job, kept, cluster.partitions), kept)
    return terms.with_open_time(job, kept, cluster.partitions.get(job.spec.partitions[0]))


def _with_prolog(build: _Building, answers: Answers, job: Job) -> Job:
    """A batch job that waits for the Prolog of a node. Under DeferBatch nobody has sent its script yet."""
    text = "its Prolog still runs: if that outlasts BatchStartTimeout on its first node, the job is taken for lost"
    if answers.defers_scripts:
        job, text = job.with_(launch="wanted"), f"{text}; its script waits for the Prolog of no other node"
    build.differs.append(Note(f"job {job.id}", text))
    return job


def _with_one_qos(build: _Building, answers: Answers, job: Job) -> Job:
    if "," not in (job.spec.qos or ""):
        return job
    chosen = terms.with_one_qos(job, (answers.usage and answers.usage.qos_list) or ())
    if not job.state.is_finished:
        build.differs.append(Note(f"job {job.id}", f"a job has one QOS: of {job.spec.qos} it keeps {chosen.spec.qos}"))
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
    if not spec.memory_is_default and all(spec.with_(**UNSAID | each) != spec for each in defaults):
        return job
    return job.with_(spec=with_usual_memory(cluster, spec.with_(memory_is_default=True), partition))


def _with_threads(job: Job, info: JobInfo, cluster: Cluster) -> Job:
    """Any number of tasks on a core is what nobody needs to ask for, but under CR_ONE_TASK_PER_CORE."""
    if info.boards_per_node.ntasks_per_core != INFINITE16 or "cr_one_task_per_core" not in cluster.settings.selection:
        return job
    return job.with_(spec=job.spec.with_(ntasks_per_core=INFINITE16))


def _with_group(build: _Building, job: Job) -> Job:
    """The job, held where it waits and has a group that this host does not give its user: slurmctld took it from an
    administrator, or before the user left the group, and does not say which."""
    why = None if job.state.is_finished else doubt(job.spec, build.cluster)
    if why is None:
        return job
    waits = job.state is JobState.PENDING
    text = "held; `scontrol release` lets it run with that group" if waits else "runs on, and is held if it is requeued"
    build.differs.append(Note(f"job {job.id}", f"{why}: {text}"))
    return held(job.with_(spec=doubted(job.spec))) if waits else job


_USES_ARGUMENTS = re.compile(rb"\$\{?[1-9@*#]|\bgetopts?\b|\bshift\b|\bargv\b")


def _lacks_arguments(info: JobInfo, answers: Answers) -> bool:
    """Whether a script looks at arguments that are not told: from 23.02 on only where the command line is."""
    if answers.version <= Version.V22_05 or not info.command or info.submit_line:
        return False
    return _USES_ARGUMENTS.search(answers.scripts.get(_script_owner(info), b"")) is not None


_MOST_STATE = max(JobState)


def _why_not(cluster: Cluster, info: JobInfo, answers: Answers) -> str | None:
    """Why a job cannot be taken; None where it can."""
    base = info.job_state & 0xFF
    if base > _MOST_STATE or info.job_state & JobStateFlag.REVOKED:
        return "belongs to a federation, of which FLURM knows nothing"
    named = [part for part in (info.partition or "").split(",") if part]
    if not any(part in cluster.partitions for part in named):
        return f"partition {info.partition} is in neither slurm.conf nor slurmctld"
    if not _waits(info):
        return None
    kept = saved.find(answers.saved, job_id_of(info), info)
    if not info.batch_flag and not (kept and kept.alloc_resp_port):
        return "an allocation of salloc or srun that waits: its command has to be given again"
    if runs_script(info) and _script_owner(info) not in answers.scripts:
        return "slurmctld does not give its script"
    return None


def _waits(info: JobInfo) -> bool:
    return info.job_state & 0xFF == JobState.PENDING and not info.job_state & JobStateFlag.COMPLETING


def _script_owner(info: JobInfo) -> int:
    return info.array_job_id or job_id_of(info)


def _with_blobs(build: _Building, answers: Answers, job: Job, info: JobInfo) -> Job:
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
            text = "its environment is not known: starts with its user's login environment, as with --export=NONE"
            build.differs.append(Note(f"job {job.id}", text))
        elif not job.state.is_finished and job.spec.requeue:
            text = "its environment is not known: were it requeued, it would start with its user's login environment"
            build.differs.append(Note(f"job {job.id}", text))
    return job.with_(
        script=job.script.with_(
            digest=build.keep(script),
            size=len(script),
            environment_digest=build.keep(b"\0".join(environment)),
        )
    )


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


def _differences(job: Job, info: JobInfo, cluster: Cluster) -> list[str]:
    """What of a job that is taken will be otherwise."""
    notes = []
    runs = not job.state.is_finished and job.allocation is not None
    if job.is_pending and (gone := [name for name in job.spec.partitions if name not in cluster.partitions]):
        notes.append(f"partition {','.join(gone)} is in neither slurm.conf nor slurmctld")
    if not job.state.is_finished and (lacking := _lacking_licenses(job, cluster)):
        waits = "it waits" if job.is_pending else "were it requeued, it would wait"
        notes.append(
            f"slurm.conf has no license {lacking}, and resources.yaml is not read: {waits} until Licenses names that"
        )
    if runs and not info.batch_flag and not job.is_awaited:
        notes.append("an allocation of salloc or srun: they are not told when another ends it")
    elif runs and runs_script(info) and job.script.digest is None:
        notes.append("slurmctld does not give its script: it runs on, and is not requeued")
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
