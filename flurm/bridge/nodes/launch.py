"""What node daemons are told to begin a job: the launch of its script, and of its prolog.

A batch launch carries everything that the node needs: script, environment, CPUs and memory, and a credential. That
travels from the controller itself, and is signed only where it is a token.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Protocol

from flurm.bridge import releases
from flurm.bridge.nodes import for_srun, mixed
from flurm.bridge.nodes.credentials import credential_of, sluid_of, task_count, tasks_on_nodes
from flurm.bridge.nodes.for_all_nodes import for_all
from flurm.bridge.nodes.identities import user_of, with_identity_told
from flurm.bridge.nodes.programs import launches_prologs
from flurm.bridge.nodes.reports import ends_at_once
from flurm.bridge.readable import as_given
from flurm.bridge.shown.nodes import aliases
from flurm.bridge.shown.requested import requested_memory
from flurm.bridge.shown.resources import cpu_groups
from flurm.config.addresses import is_loopback, named_to_others
from flurm.config.records import Config
from flurm.config.select_types import plugin_of_slurmd
from flurm.core.jobs.defaults import with_cpus_of_a_task
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.node.environment import compress_counts, expand_counts
from protocol import messages as wire
from protocol.constants import (
    BATCH_STEP,
    EXTERN_STEP,
    NO_VAL,
)
from protocol.credential import sluid_text, unsigned_or_token
from protocol.hostlist import fold
from protocol.job_ids import PART_WORDS
from protocol.nothing_left import ENDS_AT_ONCE
from protocol.versions import NEWEST

__all__ = [
    "batch_launch",
    "offer_a_short_end",
    "prolog_launch",
]


class Blobs(Protocol):
    """Where scripts and environments are kept."""

    def get(self, digest: str) -> bytes:
        """The content of a blob."""


def batch_launch(
    job: Job, cluster: Cluster, *, version: int, blobs: Blobs, config: Config, signer: object, now_s: int
) -> wire.BatchLaunch:
    """The record of REQUEST_BATCH_JOB_LAUNCH for a job that has been started."""
    spec, script = job.spec, job.script
    assert job.allocation is not None
    assert script.digest is not None
    environment = [*_environment(job, blobs), *_of_parts(job, cluster)]
    if releases.counts_tasks_on_nodes(version):
        environment = _with(environment, "SLURM_TASKS_PER_NODE", tasks_on_nodes(job, cluster))
    for name, value in mixed.variables(job, cluster).items():
        environment = _with(environment, name, value)
    groups, repetitions = cpu_groups(job)
    memory = requested_memory(spec)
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
        nodes=fold(cluster.names_by_share(job)),
        script=_text(blobs.get(script.digest)),
        work_dir=as_given(script.work_dir),
        std_in=_file(script.std_in, job),
        std_out=_file(script.std_out, job) or releases.default_output(version, is_array_task=array is not None),
        std_err=_file(script.std_err, job),
        argc=len(script.argv),
        argv=[as_given(each) for each in script.argv],
        spank_job_env=[as_given(each) for each in spec.spank_environment],
        envc=len(environment),
        environment=list(environment),
        cred_version=version,
        cred=unsigned_or_token(with_identity_told(credential, config), version, signer, now_s),
        select_jobinfo=plugin_of_slurmd(config),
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


def prolog_launch(
    job: Job, cluster: Cluster, *, version: int, config: Config, signer: object, now_s: int
) -> wire.PrologLaunch:
    """The record of REQUEST_LAUNCH_PROLOG: run the job's prolog now, before anything of it is launched."""
    spec, script = job.spec, job.script
    nodes, granted, body = for_all(job, cluster, now_s, version, EXTERN_STEP)
    record = wire.PrologLaunch(
        job_gres_prep=granted,
        job_id=job.id,
        het_job_id=job.parts[0] if job.parts else 0,
        uid=spec.user_id,
        gid=spec.group_id,
        nodes=nodes,
        std_out=as_given(script.std_out),
        std_err=as_given(script.std_err),
        work_dir=as_given(script.work_dir),
        user_name=user_of(spec).pw_name,
        spank_job_env=[as_given(each) for each in spec.spank_environment],
        slurm_cred=unsigned_or_token(with_identity_told(body, config), version, signer, now_s),
    )
    if (x11 := spec.x11) is not None:
        record.x11, record.x11_alloc_port = x11.nodes, spec.notice_port
        record.x11_alloc_host = _host_of_salloc(job, cluster, config)
        record.x11_magic_cookie, record.x11_target, record.x11_target_port = x11.cookie, x11.target, x11.port
    return record


def _host_of_salloc(job: Job, cluster: Cluster, config: Config) -> str | None:
    """As the job's nodes reach it: one that has come over the loopback is on the controller's host."""
    host, own = job.spec.response_host, config.own_address
    if own is None or not is_loopback(host or ""):
        return host
    places = (each.address or each.hostname or each.name for each in map(cluster.nodes.get, job.node_names) if each)
    is_all_here = all(each == "localhost" or is_loopback(each) for each in places)
    return host if is_all_here else named_to_others(own.host, config)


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
    items = _with(items, "SLURM_JOB_NAME", as_given(job.script.name))
    if job.spec.open_mode and "SLURM_OPEN_MODE" not in given:
        items.append(f"SLURM_OPEN_MODE={'a' if job.spec.open_mode == _APPEND else 't'}")
    for name, text in for_srun.variables(job.spec).items():
        items = _with(items, name, as_given(text))
    if job.spec.num_tasks and "SLURM_NTASKS" not in given:
        items += [f"SLURM_NTASKS={task_count(job)}", f"SLURM_NPROCS={task_count(job)}"]
    return items


def _with(items: list[str], name: str, value: str | None) -> list[str]:
    """With this value, not the one that was submitted, which may be that of the job that did so."""
    start = f"{name}="
    told = f"{start}{value}"
    known = [told if item.startswith(start) else item for item in items]
    return known if told in known else [*known, told]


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
    yield from (f"SLURM_{word}_SIZE={len(job.parts)}" for word in PART_WORDS if job.parts)
    for part in cluster.parts_of(job) if job.parts else ():
        spec, cpus = part.spec, expand_counts(*cpu_groups(part))
        told = {
            "JOB_ACCOUNT": spec.account, "JOB_CPUS_PER_NODE": compress_counts(cpus), "JOB_ID": part.id,
            "JOB_NAME": as_given(part.script.name), "JOB_NODELIST": fold(cluster.names_by_share(part)),
            "JOB_NUM_NODES": len(cpus),
            "JOB_PARTITION": part.partition, "JOB_QOS": spec.qos, "JOB_RESERVATION": spec.reservation,
            "MEM_PER_CPU": spec.memory_per_cpu_mib, "MEM_PER_NODE": spec.memory_per_node_mib,
            "TASKS_PER_NODE": tasks_on_nodes(part, cluster),
        }  # fmt: skip
        for mark in (f"{word}_GROUP_{job.parts.index(part.id)}" for word in PART_WORDS):
            yield from (f"SLURM_{key}_{mark}={value}" for key, value in told.items() if value)


def _or(value: int | None, otherwise: int) -> int:
    return otherwise if value is None else value


def _file(pattern: str | None, job: Job) -> str | None:
    """With the job's unique id for %S: only the newest nodes are told it, and on others all jobs would share a file."""
    if pattern and "S" in pattern and "\\" not in pattern:
        unique = sluid_text(sluid_of(job, NEWEST))
        pattern = re.sub(r"%[0-9]*(.)", lambda found: unique if found[1] == "S" else found[0], pattern)
    return as_given(pattern)


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")
