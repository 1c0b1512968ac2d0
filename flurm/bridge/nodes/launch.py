"""What node daemons are told of jobs: launch, signal and terminate, and what their answers mean.

A batch launch carries everything that the node needs: script, environment, CPUs and memory, and a credential. The
credentials in launches and terminations travel from the controller itself and are not signed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from flurm.bridge import releases, users
from flurm.bridge.nodes import gres
from flurm.bridge.nodes.credentials import credential_of, sluid_of, task_count
from flurm.bridge.nodes.programs import launches_prologs
from flurm.bridge.nodes.reports import ends_at_once
from flurm.bridge.readable import as_given
from flurm.bridge.shown.nodes import aliases
from flurm.bridge.shown.resources import cpu_groups
from flurm.config.records import Config
from flurm.core.effects import SignalJob
from flurm.core.jobs.following import with_cpus_of_a_task
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, Reason
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.memo import Memo
from flurm.core.records.nodes import Node
from flurm.node.environment import compress_counts, expand_counts, tasks_per_node
from protocol import messages as wire
from protocol.constants import (
    BATCH_STEP,
    EXTERN_STEP,
    MEM_PER_CPU,
    NO_VAL,
    NO_VAL16,
    SELECT_CONS_TRES,
    JobStateFlag,
    KillFlag,
    MessageType,
    SuspendOp,
)
from protocol.credential import unsigned_or_token
from protocol.errno import Errno
from protocol.hostlist import fold
from protocol.nothing_left import ENDS_AT_ONCE
from protocol.schema import Record
from protocol.versions import Version

__all__ = [
    "Verdict",
    "batch_launch",
    "is_already_gone",
    "notice",
    "offer_a_short_end",
    "prolog_launch",
    "reboot",
    "signal",
    "step_timeout",
    "termination",
    "verdict_of",
]

_ALL_STEPS_22_05 = 40001
"""22.05 names all steps of a job by the step after the last possible one (MaxStepCount is 40000)."""


class Blobs(Protocol):
    """Where scripts and environments are kept."""

    def get(self, digest: str) -> bytes:
        """The content of a blob."""


class Verdict(NamedTuple):
    """What a node daemon made of a launch: accepted (no error), refused, or to be asked again."""

    error: str | None
    retry: bool = False
    drains: bool = False
    """Whether the fault is the node's own, which is to get no further job."""


class _ForAll(NamedTuple):
    """What each node of a job is told of all of them."""

    nodes: str
    gres: list[wire.GresAllocation] | None
    credential: wire.CredentialBody


_WIDE = 16
"""Nodes from which on that is worked out once, and not for each of them."""
_OF_WIDE_JOBS = Memo[tuple[int, int, int], tuple[Job, _ForAll]]("node_order shape_version", most=16)


def batch_launch(
    job: Job, cluster: Cluster, *, version: int, blobs: Blobs, config: Config, signer: object, now_s: int
) -> wire.BatchLaunch:
    """The record of REQUEST_BATCH_JOB_LAUNCH for a job that has been started."""
    spec, script = job.spec, job.script
    assert job.allocation is not None
    assert script.digest is not None
    environment = [*_environment(job, blobs), *_of_parts(job, cluster)]
    groups, repetitions = cpu_groups(job)
    memory = _requested_memory(spec)
    array = job.array
    host = job.batch_host or ""
    credential = credential_of(job, cluster, now_s, version=version, step_id=BATCH_STEP, step_nodes=host)
    return wire.BatchLaunch(
        job_id=job.id,
        uid=spec.user_id,
        gid=spec.group_id,
        partition=job.partition,
        alias_list=aliases(cluster, job),
        het_job_id=job.parts[0] if job.parts else 0,
        ntasks=task_count(job),
        pn_min_memory=memory,
        job_mem=memory,
        open_mode=spec.open_mode,
        overcommit=int(spec.overcommit),
        oom_kill_step=config.oom_kill_step if spec.oom_kill_step is None else bool(spec.oom_kill_step),
        array_job_id=array.job_id if array else 0,
        array_task_id=array.task_id if array and array.task_id is not None else NO_VAL,
        acctg_freq=spec.acctg_freq,
        container=as_given(spec.container),
        cpu_bind=spec.cpu_bind,
        cpu_bind_type=_or(spec.cpu_bind_type, 0),
        cpus_per_task=spec.cpus_per_task or 1,
        restart_cnt=min(job.restarts, 0xFFFF),
        num_cpu_groups=len(groups),
        cpus_per_node=groups,
        cpu_count_reps=repetitions,
        nodes=fold(job.node_names),
        script=_text(blobs.get(script.digest)),
        work_dir=as_given(script.work_dir),
        std_in=as_given(script.std_in),
        std_out=as_given(script.std_out) or releases.default_output(version, is_array_task=array is not None),
        std_err=as_given(script.std_err),
        argc=len(script.argv),
        argv=[as_given(each) for each in script.argv],
        spank_job_env=list(spec.spank_environment),
        envc=len(environment),
        environment=list(environment),
        cred_version=version,
        cred=unsigned_or_token(credential, version, signer, now_s),
        select_jobinfo=SELECT_CONS_TRES,
        account=spec.account,
        qos=spec.qos,
        resv_name=spec.reservation,
        profile=spec.profile or 0,
        tres_bind=spec.tres_bind,
        tres_freq=spec.tres_freq,
        tres_per_task=spec.tres_per_task,
        cpu_freq_min=_or(spec.cpu_freq_min, NO_VAL),
        cpu_freq_max=_or(spec.cpu_freq_max, NO_VAL),
        cpu_freq_gov=_or(spec.cpu_freq_governor, NO_VAL),
    )


def offer_a_short_end(record: wire.BatchLaunch, job: Job, cluster: Cluster, config: Config) -> None:
    """Let flurmd say with the script's end that nothing is left, where the job has nothing else anywhere."""
    if ends_at_once(cluster, job.batch_host or ""):
        is_alone = len(job.node_names) == 1 and not job.parts and not launches_prologs(config)
        record.profile = ENDS_AT_ONCE if is_alone else 0


def prolog_launch(job: Job, cluster: Cluster, *, version: int, signer: object, now_s: int) -> wire.PrologLaunch:
    """The record of REQUEST_LAUNCH_PROLOG: run the job's prolog now, before anything of it is launched."""
    spec, script = job.spec, job.script
    nodes, granted, body = _for_all(job, cluster, now_s, version, EXTERN_STEP)
    record = wire.PrologLaunch(
        job_gres_prep=granted,
        job_id=job.id,
        uid=spec.user_id,
        gid=spec.group_id,
        nodes=nodes,
        std_out=as_given(script.std_out),
        std_err=as_given(script.std_err),
        work_dir=as_given(script.work_dir),
        user_name=users.identity_of(spec.user_id, spec.group_id).pw_name,
        spank_job_env=list(spec.spank_environment),
        slurm_cred=unsigned_or_token(body, version, signer, now_s),
    )
    if (x11 := spec.x11) is not None:
        record.x11, record.x11_alloc_host, record.x11_alloc_port = x11.nodes, spec.response_host, spec.notice_port
        record.x11_magic_cookie, record.x11_target, record.x11_target_port = x11.cookie, x11.target, x11.port
    return record


def _for_all(job: Job, cluster: Cluster, now_s: int, version: int, step_id: int) -> _ForAll:
    if len(job.node_names) < _WIDE:
        return _worked_out(job, cluster, now_s, version, step_id)
    kept, key = _OF_WIDE_JOBS.of(cluster), (job.id, version, step_id)
    job = job.with_(completing=0, ending_steps=())  # these change with each node that answers
    known, found = kept.get(key, (None, None))
    if found is None or known != job:
        found = _worked_out(job, cluster, now_s, version, step_id)
        kept[key] = job, found
    return found._replace(credential=replace(found.credential, ctime=now_s))


def _worked_out(job: Job, cluster: Cluster, now_s: int, version: int, step_id: int) -> _ForAll:
    nodes = fold(job.node_names)
    of_step = "" if step_id == NO_VAL else nodes
    body = credential_of(job, cluster, now_s, version=version, step_id=step_id, step_nodes=of_step)
    return _ForAll(nodes, gres.for_programs(job, cluster), body)


_APPEND = 1
_OF_SIZES = tuple(
    f"SLURM_{name}=" for name in ("NTASKS", "NPROCS", "NTASKS_PER_NODE", "CPUS_PER_TASK", "TRES_PER_TASK")
)


def _environment(job: Job, blobs: Blobs) -> list[str]:
    """What was submitted, and what only the controller knows or newer clients leave out; the node adds the rest."""
    digest = job.script.environment_digest
    data = blobs.get(digest) if digest else b""
    items = [_text(item) for item in data.split(b"\0") if item]
    if job.buffer is not None:
        items = list({item.partition("=")[0]: item for item in (*items, *job.buffer.variables)}.values())
    items = [_as_it_is_now(item, job) if item.startswith(_OF_SIZES) else item for item in items]
    if job.array is not None:
        items += [
            f"SLURM_ARRAY_TASK_COUNT={job.array.count}",
            f"SLURM_ARRAY_TASK_MIN={job.array.lowest}",
            f"SLURM_ARRAY_TASK_MAX={job.array.highest}",
            f"SLURM_ARRAY_TASK_STEP={job.array.step}",
        ]
    given = {item.partition("=")[0] for item in items}
    named = f"SLURM_JOB_NAME={as_given(job.script.name)}"  # not as it was submitted, or as the job that did so
    if "SLURM_JOB_NAME" in given:
        items = [named if item.startswith("SLURM_JOB_NAME=") else item for item in items]
    else:
        items.append(named)
    if job.spec.open_mode and "SLURM_OPEN_MODE" not in given:
        items.append(f"SLURM_OPEN_MODE={'a' if job.spec.open_mode == _APPEND else 't'}")
    if (job.spec.ntasks_per_node or job.parts) and job.spec.num_tasks and "SLURM_NTASKS" not in given:
        items += [f"SLURM_NTASKS={task_count(job)}", f"SLURM_NPROCS={task_count(job)}"]
    return items


def _as_it_is_now(item: str, job: Job) -> str:
    """sbatch has written down what was asked then, or by the job in which it ran; srun goes by it."""
    name, _, value = item.partition("=")
    cpus = job.spec.cpus_per_task or 1
    now = {
        "SLURM_CPUS_PER_TASK": cpus,
        "SLURM_NTASKS_PER_NODE": job.spec.ntasks_per_node,
        "SLURM_TRES_PER_TASK": with_cpus_of_a_task(value, cpus),
    }.get(name, task_count(job))
    return f"{name}={now or value}"


def _of_parts(job: Job, cluster: Cluster) -> Iterator[str]:
    """The variables that tell of each part of a heterogeneous job."""
    yield from [f"SLURM_HET_SIZE={len(job.parts)}"] if job.parts else ()
    for part in cluster.parts_of(job) if job.parts else ():
        spec, cpus = part.spec, expand_counts(*cpu_groups(part))
        told = {
            "JOB_ACCOUNT": spec.account, "JOB_CPUS_PER_NODE": compress_counts(cpus), "JOB_ID": part.id,
            "JOB_NAME": part.script.name, "JOB_NODELIST": fold(part.node_names), "JOB_NUM_NODES": len(cpus),
            "JOB_PARTITION": part.partition, "JOB_QOS": spec.qos, "JOB_RESERVATION": spec.reservation,
            "MEM_PER_CPU": spec.memory_per_cpu_mib, "MEM_PER_NODE": spec.memory_per_node_mib,
            "TASKS_PER_NODE": compress_counts(tasks_per_node(task_count(part), spec.cpus_per_task or 1, cpus)),
        }  # fmt: skip
        yield from (f"SLURM_{key}_HET_GROUP_{job.parts.index(part.id)}={value}" for key, value in told.items() if value)


def _requested_memory(spec: JobSpec) -> int:
    if spec.memory_per_cpu_mib is not None:
        return spec.memory_per_cpu_mib | MEM_PER_CPU
    return spec.memory_per_node_mib or 0


def _or(value: int | None, otherwise: int) -> int:
    return otherwise if value is None else value


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def verdict_of(msg_type: int, body: Record | None) -> Verdict:
    """What the answer to a batch launch says. A daemon that has the job already has accepted it."""
    code = _return_code(msg_type, body)
    if code is None:
        return Verdict(f"unexpected answer {msg_type} to a batch launch", retry=True)
    if code in (0, Errno.ESLURM_DUPLICATE_JOB_ID):
        return Verdict(None)
    if code in _AGAIN:
        return Verdict(_describe(code), retry=True)
    if code in _SPOOL_FAILS:
        return Verdict(_SPOOL_FAILS[code], drains=True)
    return Verdict(_describe(code))


_SPOOL_FAILS = {
    int(Errno.ESLURMD_CREATE_BATCH_DIR_ERROR): "SlurmdSpoolDir is full",
    int(Errno.ESLURMD_CREATE_BATCH_SCRIPT_ERROR): "SlurmdSpoolDir cannot be written",
}
"""Refusals that every other job would get there too."""
_EAGAIN = 11
_AGAIN = frozenset({_EAGAIN, int(Errno.ESLURMD_TOO_MANY_RPCS), int(Errno.ESLURMD_CREDENTIAL_REVOKED)})
"""Refusals that pass: a credential is revoked that is not at least a second younger than the job's last end there."""


def reboot(node: Node) -> wire.RebootRequest:
    """The record of REQUEST_REBOOT_NODES to a node."""
    return wire.RebootRequest(next_state=NO_VAL, node_list=node.name, reason=node.reason)


def is_already_gone(msg_type: int, body: Record | None) -> bool:
    """Whether the answer to a termination says that nothing of the job is on the node."""
    return _return_code(msg_type, body) == Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE


def _return_code(msg_type: int, body: Record | None) -> int | None:
    if isinstance(body, wire.ReturnCode | wire.ReturnCodeText):
        return body.return_code
    return None


def _describe(code: int) -> str:
    text = next((known.text for known in Errno if known == code), "")
    return f"{text} ({code})" if text else f"error {code}"


def termination(
    job_id: int,
    job: Job | None,
    node: Node,
    *,
    version: int,
    now_s: int,
    cluster: Cluster | None = None,
    signer: object = None,
) -> tuple[MessageType, wire.KillJob]:
    """The message that ends all of a job on a node; a job that the cluster does not know is aborted.

    With `cluster` it carries the job's credential, from which a real slurmd makes the epilog's environment;
    `signer` is the controller's.
    """
    step_id = wire.StepId(sluid=sluid_of(job, version), job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL)
    record = wire.KillJob(step_id=step_id, nodes=node.name, time=now_s, select_jobinfo=SELECT_CONS_TRES)
    if job is None:
        return MessageType.REQUEST_ABORT_JOB, record
    record.job_uid = job.spec.user_id
    record.job_gid = job.spec.group_id
    record.job_state = _wire_state(job)
    record.start_time = job.start_s
    record.work_dir = as_given(job.script.work_dir)
    record.exit_code = job.exit_status
    record.derived_ec = job.derived_exit_status
    record.spank_job_env = list(job.spec.spank_environment)
    if cluster is not None and job.allocation is not None:
        nodes, record.job_gres_prep, body = _for_all(job, cluster, now_s, version, NO_VAL)
        record.has_slurm_cred, record.slurm_cred = 1, unsigned_or_token(body, version, signer, now_s)
    else:
        nodes = fold(job.node_names)
    record.nodes = nodes or node.name
    if job.preempted_s and job.state in (JobState.PREEMPTED, JobState.PENDING):
        return MessageType.REQUEST_KILL_PREEMPTED, record
    expired = job.state is JobState.TIMEOUT and not job.exit_status
    return MessageType.REQUEST_KILL_TIMELIMIT if expired else MessageType.REQUEST_TERMINATE_JOB, record


def step_timeout(job: Job, step_id: int, node: Node, *, now_s: int) -> wire.KillJob:
    """The record of REQUEST_KILL_TIMELIMIT for a step."""
    return wire.KillJob(
        step_id=wire.StepId(job_id=job.id, step_id=step_id, step_het_comp=NO_VAL), job_uid=job.spec.user_id,
        job_gid=job.spec.group_id, nodes=node.name, time=now_s, start_time=job.start_s, select_jobinfo=SELECT_CONS_TRES,
    )  # fmt: skip


def _wire_state(job: Job) -> int:
    """State with flags; a job that is put back in the queue is still seen as requeued until its nodes are clean, or as
    failed where it has lost one of them: that is what its output is to say."""
    if job.state is JobState.PENDING and job.reason is Reason.NODE_DOWN:
        return int(JobState.NODE_FAIL) | JobStateFlag.COMPLETING
    state = int(job.state) | JobStateFlag.COMPLETING
    return state | JobStateFlag.REQUEUE if job.state is JobState.PENDING else state


def signal(job: Job, effect: SignalJob, *, version: int) -> wire.SignalTasks:
    """The record of REQUEST_SIGNAL_TASKS: to the batch script, to that and all steps, to all steps, or to one."""
    step, flags = BATCH_STEP, KillFlag.STEPS_ONLY
    if effect.step_id is not None:
        step, flags = effect.step_id, KillFlag(0)
    elif effect.whole_job:
        flags = KillFlag.FULL_JOB
    elif effect.batch_only:
        flags = KillFlag.JOB_BATCH
    else:
        step = _ALL_STEPS_22_05 if version <= Version.V22_05 else NO_VAL
    step_id = wire.StepId(job_id=job.id, step_id=step, step_het_comp=NO_VAL)
    return wire.SignalTasks(step_id=step_id, flags=int(flags), signal=effect.signal)


def pause(job: Job) -> wire.SuspendStep:
    """The record of REQUEST_SUSPEND_INT: stop, or go on."""
    step_id = wire.StepId(job_id=job.id, step_id=NO_VAL, step_het_comp=NO_VAL)
    op = SuspendOp.SUSPEND if job.state is JobState.SUSPENDED else SuspendOp.RESUME
    return wire.SuspendStep(job_core_spec=NO_VAL16, job_id=job.id, step_id=step_id, op=op)


def notice(job_id: int, text: str) -> wire.JobNotify:
    """The record of REQUEST_JOB_NOTIFY: a line for the output of the job's script."""
    return wire.JobNotify(wire.StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL), text)
