"""Requests that start a job on its nodes: the batch launch and the prolog launch.

A batch launch carries everything that the node needs: script, environment, CPUs, memory and a credential. The
controller sends the credential directly, so it is signed only if it is a token.
"""

import re
from collections.abc import Iterator
from typing import Protocol

from flurm.bridge import slurm_versions
from flurm.bridge.info.nodes import node_alias_list
from flurm.bridge.info.requested import requested_memory
from flurm.bridge.info.resources import cpu_groups, has_default_cpus
from flurm.bridge.nodes import inherited_options, mixed_daemons
from flurm.bridge.nodes.credentials import format_tasks_per_node, job_credential, sluid_of, task_count
from flurm.bridge.nodes.identities import job_user_identity, with_launch_identity
from flurm.bridge.nodes.prologs_health_checks import launches_prologs
from flurm.bridge.nodes.reports import supports_fast_completion
from flurm.bridge.nodes.session_variables import without_foreign_session
from flurm.bridge.nodes.shared_job_data import get_shared_job_data
from flurm.config.addresses import advertised_host, is_loopback
from flurm.config.records import Config
from flurm.config.select_types import slurmd_select_plugin
from flurm.core.jobs.defaults import replace_tres_cpus
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.select.memory import has_proportional_memory
from flurm.slurm.launch.environment import compress_counts, expand_counts
from flurm.slurm.sanitize import restore_text
from protocol import messages as wire
from protocol.constants import (
    BATCH_STEP,
    EXTERN_STEP,
    NO_VAL,
)
from protocol.credential import format_sluid, make_job_credential
from protocol.flurm_extensions import FAST_COMPLETION_PROFILE
from protocol.hostlist import fold
from protocol.job_ids import HET_ENV_KEYWORDS
from protocol.job_inputs import FIRST_JOB_VARIABLE
from protocol.tls_streams import with_pin
from protocol.versions import NEWEST


class BlobReader(Protocol):
    """Read access to stored job scripts and environments."""

    def get(self, digest: str) -> bytes:
        """Return the stored job script or environment that has this content digest."""


def batch_launch(
    job: Job, cluster: Cluster, *, version: int, blobs: BlobReader, config: Config, signer: object, now_s: int
) -> wire.BatchLaunch:
    """Build the REQUEST_BATCH_JOB_LAUNCH record for a job that has been started."""
    spec, script = job.spec, job.script
    assert job.allocation is not None
    assert script.digest is not None
    open_mode = _open_mode(job, config)
    environment = [*_batch_environment(job, blobs, open_mode), *_het_job_variables(job, cluster)]
    if cluster.settings.has_lab_defaults:
        first_node = cluster.nodes[job.batch_host or ""]
        environment = without_foreign_session(environment, job, first_node.hostname or first_node.name)
        environment = _set_variable(environment, FIRST_JOB_VARIABLE, _format_first_job_id(job))
    if slurm_versions.controller_sets_tasks_per_node(version):
        environment = _set_variable(environment, "SLURM_TASKS_PER_NODE", format_tasks_per_node(job, cluster))
    for name, value in mixed_daemons.pmi2_variables(job, cluster).items():
        environment = _set_variable(environment, name, value)
    groups, repetitions = cpu_groups(job)
    # srun would take a default amount as its own request, and then fail or wait beside the job's other steps.
    memory = 0 if has_proportional_memory(cluster.settings, spec) else requested_memory(spec)
    ntasks, cpus_per_task = _task_layout(job, cluster)
    array = job.array
    host = job.batch_host or ""
    credential = job_credential(job, cluster, now_s, version=version, step_id=BATCH_STEP, step_nodes=host)
    return wire.BatchLaunch(
        job_id=job.id,
        uid=spec.user_id,
        gid=spec.group_id,
        partition=job.partition,
        alias_list=node_alias_list(cluster, job),
        het_job_id=job.het_components[0] if job.het_components else 0,
        ntasks=ntasks,
        pn_min_memory=memory,
        job_mem=memory,
        open_mode=open_mode,
        overcommit=int(spec.overcommit),
        oom_kill_step=config.oom_kill_step if spec.oom_kill_step is None else bool(spec.oom_kill_step),
        array_job_id=array.job_id if array else 0,
        array_task_id=array.task_id if array and array.task_id is not None else NO_VAL,
        acctg_freq=spec.acctg_freq,
        container=restore_text(spec.container),
        cpu_bind=spec.cpu_bind,
        cpu_bind_type=_value_or(spec.cpu_bind_type, 0),
        cpus_per_task=cpus_per_task,
        restart_cnt=min(job.restarts, 0xFFFF),
        num_cpu_groups=len(groups),
        cpus_per_node=groups,
        cpu_count_reps=repetitions,
        nodes=fold(cluster.names_by_share(job)),
        script=_decode(blobs.get(script.digest)),
        work_dir=restore_text(script.work_dir),
        std_in=_expand_sluid(script.std_in, job),
        std_out=_expand_sluid(script.std_out, job)
        or slurm_versions.default_output(version, is_array_task=array is not None),
        std_err=_expand_sluid(script.std_err, job),
        argc=len(script.argv),
        argv=[restore_text(each) for each in script.argv],
        spank_job_env=[restore_text(each) for each in spec.spank_environment],
        envc=len(environment),
        environment=list(environment),
        cred_version=version,
        cred=make_job_credential(with_launch_identity(credential, spec, config), version, signer, now_s),
        select_jobinfo=slurmd_select_plugin(config),
        account=spec.account,
        qos=spec.qos,
        resv_name=spec.reservation,
        profile=spec.profile or 0,
        tres_bind=spec.tres_bind,
        tres_freq=spec.tres_freq,
        tres_per_task=spec.tres_per_task,
        cpu_freq_min=_value_or(spec.cpu_freq_min, NO_VAL),
        cpu_freq_max=_value_or(spec.cpu_freq_max, NO_VAL),
        cpu_freq_gov=_value_or(spec.cpu_freq_governor, NO_VAL),
    )


def _task_layout(job: Job, cluster: Cluster) -> tuple[int, int]:
    """Return the task count, or 0 for as many as fit, and the CPUs per task, for the node's SLURM_TASKS_PER_NODE."""
    if (tasks := task_count(job)) or not has_default_cpus(job):
        return tasks, job.spec.cpus_per_task or 1
    slots = expand_counts(*cpu_groups(job, for_tasks=True))
    if (node := cluster.nodes.get(job.batch_host or "")) and node.facts and node.facts.is_flurm:
        return sum(slots), 1
    # slurmd would export a task count as SLURM_NTASKS, and srun would start that many tasks instead of one per node.
    return 0, max(cpus // count for cpus, count in zip(expand_counts(*cpu_groups(job)), slots, strict=True))


def allow_fast_completion(record: wire.BatchLaunch, job: Job, cluster: Cluster, config: Config) -> None:
    """Mark a batch launch so that flurmd reports the job's cleanup together with its script's end.

    The mark is a special value of `record.profile`. It applies only to a job that has nothing else running on any node.
    """
    if supports_fast_completion(cluster, job.batch_host or ""):
        is_self_contained = len(job.node_names) == 1 and not job.het_components and not launches_prologs(config)
        record.profile = FAST_COMPLETION_PROFILE if is_self_contained else 0


def prolog_launch(
    job: Job, cluster: Cluster, *, version: int, config: Config, signer: object, now_s: int
) -> wire.PrologLaunch:
    """Build the REQUEST_LAUNCH_PROLOG record, which runs a job's prolog before anything is launched."""
    spec, script = job.spec, job.script
    nodes, gres_prep, body = get_shared_job_data(job, cluster, now_s, version, EXTERN_STEP)
    record = wire.PrologLaunch(
        job_gres_prep=gres_prep,
        job_id=job.id,
        het_job_id=job.het_components[0] if job.het_components else 0,
        uid=spec.user_id,
        gid=spec.group_id,
        nodes=nodes,
        std_out=restore_text(script.std_out),
        std_err=restore_text(script.std_err),
        work_dir=restore_text(script.work_dir),
        user_name=job_user_identity(spec).pw_name,
        spank_job_env=[restore_text(each) for each in spec.spank_environment],
        slurm_cred=make_job_credential(with_launch_identity(body, spec, config), version, signer, now_s),
    )
    if (x11 := spec.x11) is not None:
        record.x11, record.x11_alloc_port = x11.nodes, spec.notice_port
        record.x11_alloc_host = _salloc_host(job, cluster, config)
        record.x11_magic_cookie, record.x11_target_port = x11.cookie, x11.port
        record.x11_target = with_pin(x11.target, spec.response_pin)  # Any node only passes this text back to salloc.
    return record


def _salloc_host(job: Job, cluster: Cluster, config: Config) -> str | None:
    """Return the address at which the job's nodes can reach salloc.

    A client that connected over loopback is on the controller's host.
    """
    host, ctld = job.spec.response_host, config.local_controller
    if ctld is None or not is_loopback(host or ""):
        return host
    hosts = (item.address or item.hostname or item.name for item in map(cluster.nodes.get, job.node_names) if item)
    are_nodes_local = all(item == "localhost" or is_loopback(item) for item in hosts)
    return host if are_nodes_local else advertised_host(ctld.host, config)


_APPEND = 1
_SIZE_VARIABLES = tuple(
    f"SLURM_{name}=" for name in ("NTASKS", "NPROCS", "NTASKS_PER_NODE", "CPUS_PER_TASK", "TRES_PER_TASK")
)


def _open_mode(job: Job, config: Config) -> int:
    """Return the job's --open-mode. By default a retry appends, and so does any requeued job without a slurm.conf."""
    keeps_output = job.restarts and not job.is_recurring and (job.spec.fault_tolerance.retries or not config.slurm_conf)
    return job.spec.open_mode or (_APPEND if keeps_output else 0)


def _batch_environment(job: Job, blobs: BlobReader, open_mode: int) -> list[str]:
    """Return the submitted environment plus the variables that the controller must supply.

    These are values that only the controller knows or that newer clients omit. The node adds the rest.
    """
    digest = job.script.environment_digest
    data = blobs.get(digest) if digest else b""
    items = [*filter(None, _decode(data).split("\0"))]
    if job.buffer is not None:
        items = list({item.partition("=")[0]: item for item in (*items, *job.buffer.variables)}.values())
    # Searching one string is much faster than testing each of a hundred entries.
    text = "\0".join(("", *items))
    if any(prefix in text for prefix in _SIZE_VARIABLES):
        items = [_refresh_size_variable(item, job) if item.startswith(_SIZE_VARIABLES) else item for item in items]
    if job.array is not None:
        items += [
            f"SLURM_ARRAY_TASK_COUNT={job.array.count}",
            f"SLURM_ARRAY_TASK_MIN={job.array.lowest}",
            f"SLURM_ARRAY_TASK_MAX={job.array.highest}",
            f"SLURM_ARRAY_TASK_STEP={job.array.step}",
        ]
    items = _set_variable(items, "SLURM_JOB_NAME", restore_text(job.script.name))
    if job.script.job_dir is not None:  # The submitter's directory may exist on the node too, with other code.
        items = _set_variable(items, "FLURM_JOB_DIR", restore_text(job.script.job_dir))
        for name in ("SLURM_SUBMIT_DIR", "PWD"):
            items = _set_variable(items, name, restore_text(job.script.work_dir))
    if job.spec.segment_size:
        items = _set_variable(items, "SLURM_JOB_SEGMENT_SIZE", str(job.spec.segment_size))
    if open_mode and "\0SLURM_OPEN_MODE=" not in text:
        items.append(f"SLURM_OPEN_MODE={'a' if open_mode == _APPEND else 't'}")
    for name, value in inherited_options.option_variables(job.spec).items():
        items = _set_variable(items, name, restore_text(value))
    if job.spec.num_tasks and "\0SLURM_NTASKS=" not in text:
        items += [f"SLURM_NTASKS={task_count(job)}", f"SLURM_NPROCS={task_count(job)}"]
    return items


def _format_first_job_id(job: Job) -> str:
    """Return the ID, such as 12 or 12_3, of the first job of the series that `flurm continue` has made."""
    own_id = job.array.job_id if job.array else job.id
    first_id = next((item.first_job_id for item in job.spec.inputs if item.first_job_id), own_id)
    return f"{first_id}_{job.array.task_id}" if job.array else str(first_id)


def _set_variable(items: list[str], name: str, value: str | None) -> list[str]:
    """Return the environment with one variable set, replacing any value inherited from a submitting job."""
    prefix = f"{name}="
    entry = f"{prefix}{value}"
    if "\0".join(items).count(prefix) > items.count(entry):  # Some entry may have another value.
        items = [entry if item.startswith(prefix) else item for item in items]
    return items if entry in items else [*items, entry]


def _refresh_size_variable(item: str, job: Job) -> str:
    """Return an environment entry such as `SLURM_NTASKS=4` with the job's current task or CPU count.

    srun relies on it, and the submitted value reflects the original request, or the job in which sbatch ran.
    """
    name, _, value = item.partition("=")
    cpus = job.spec.cpus_per_task or 1
    current = {
        "SLURM_CPUS_PER_TASK": cpus,
        "SLURM_NTASKS_PER_NODE": job.spec.ntasks_per_node,
        "SLURM_TRES_PER_TASK": replace_tres_cpus(value, cpus),
    }.get(name, task_count(job))
    return f"{name}={current or value}"


def _het_job_variables(job: Job, cluster: Cluster) -> Iterator[str]:
    """Yield the variables that describe each component of a heterogeneous job."""
    yield from (f"SLURM_{prefix}_SIZE={len(job.het_components)}" for prefix in HET_ENV_KEYWORDS if job.het_components)
    for member in cluster.components_of(job) if job.het_components else ():
        spec, cpus = member.spec, expand_counts(*cpu_groups(member))
        values = {
            "JOB_ACCOUNT": spec.account, "JOB_CPUS_PER_NODE": compress_counts(cpus), "JOB_ID": member.id,
            "JOB_NAME": restore_text(member.script.name), "JOB_NODELIST": fold(cluster.names_by_share(member)),
            "JOB_NUM_NODES": len(cpus),
            "JOB_PARTITION": member.partition, "JOB_QOS": spec.qos, "JOB_RESERVATION": spec.reservation,
            "MEM_PER_CPU": spec.memory_per_cpu_mib, "MEM_PER_NODE": spec.memory_per_node_mib,
            "TASKS_PER_NODE": format_tasks_per_node(member, cluster),
        }  # fmt: skip
        for suffix in (f"{prefix}_GROUP_{job.het_components.index(member.id)}" for prefix in HET_ENV_KEYWORDS):
            yield from (f"SLURM_{key}_{suffix}={value}" for key, value in values.items() if value)


def _value_or(value: int | None, default: int) -> int:
    """Return `value`, or `default` if it is None."""
    return default if value is None else value


def _expand_sluid(pattern: str | None, job: Job) -> str | None:
    """Return a file name pattern with %S replaced by the job's SLUID and its original bytes restored.

    Only the newest nodes receive the SLUID. On others, all jobs would share one file.
    """
    if pattern and "S" in pattern and "\\" not in pattern:
        sluid = format_sluid(sluid_of(job, NEWEST))
        pattern = re.sub(r"%[0-9]*(.)", lambda match: sluid if match[1] == "S" else match[0], pattern)
    return restore_text(pattern)


def _decode(data: bytes) -> str:
    """Decode UTF-8, keeping invalid bytes as surrogate escapes."""
    return data.decode("utf-8", "surrogateescape")
