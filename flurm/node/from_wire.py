"""From the wire's REQUEST_BATCH_JOB_LAUNCH to a `LaunchSpec`: the only file here that knows the wire's records.

The launch leaves some things to its credential (which cores and how much memory were given), and the job's name to the
environment, where the submitting program put it. Who the job runs as is what the credential says, whatever else the
launch does.
"""

from __future__ import annotations

import pwd
from collections.abc import Sequence

import msgspec

from flurm.node.cards.card import Card
from flurm.node.cards.granted import for_programs
from flurm.node.environment import expand_counts, read_submitted
from flurm.node.programs import JobFacts
from flurm.node.spec import BATCH_STEP, MEM_PER_CPU, NO_VAL, LaunchSpec, OpenMode
from protocol.constants import CORE_SPEC_THREAD, NO_VAL16, JobShared
from protocol.hostlist import expand
from protocol.messages.credentials import CredentialBody
from protocol.messages.launch import BatchLaunch, KillJob, LaunchTasks
from protocol.spank import control_variables
from protocol.versions import Version

_UNSET_CPUS = (0, 0xFFFE, 0xFFFF)
_SHARING: dict[int, tuple[str, str]] = {
    JobShared.NONE: ("NO", "NODE"),
    JobShared.OK: ("YES", "NO"),
    JobShared.USER: ("USER", "USER"),
    JobShared.MCS: ("MCS", "MCS"),
    JobShared.TOPO: ("TOPO", "TOPO"),
}
"""SLURM_JOB_OVERSUBSCRIBE as 24.11 has it, and SLURM_JOB_EXCLUSIVE."""
_EXCLUSIVE = {1: "NODE", 2: "USER", 3: "MCS", 4: "TOPO"}
"""26.05 tells this apart."""


def contradicts_credential(message: BatchLaunch | LaunchTasks, version: int) -> bool:
    """Whether a launch is for another user or group than its credential. From 23.11 on it names neither."""
    return version <= Version.V23_02 and (message.uid, message.gid) != owner_of(message.cred.credential)


def owner_of(credential: CredentialBody) -> tuple[int, int]:
    """The user and group whom a credential is for."""
    return credential.uid or credential.id.uid, credential.gid or credential.id.gid


def launch_spec(
    message: BatchLaunch, *, cluster_name: str = "", node_index: int = 0, core_cpus: Sequence[Sequence[int]] = ()
) -> LaunchSpec:
    """What this node shall run.

    `node_index` is this node's place in the allocation (the first, unless --batch wants another). `core_cpus` gives the
    logical CPUs of each core of this machine in Slurm's order, see `inventory.core_cpus`; without it, and where the
    allocation names cores that the machine does not have, nothing is bound.
    """
    credential = message.cred.credential
    identity = credential.id
    uid, gid = owner_of(credential)
    environment = tuple(present(message.environment))
    if message.cred_version >= Version.V24_11:
        environment += (f"SLURM_OOM_KILL_STEP={message.oom_kill_step:d}",)
        environment += (f"SLURM_JOB_LICENSES={credential.job_licenses}",) if credential.job_licenses else ()
    return LaunchSpec(
        job_id=message.job_id or credential.step_id.job_id,
        uid=uid,
        gid=gid,
        gids=tuple(credential.gids or identity.gids),
        user_name=credential.pw_name or identity.pw_name or "",
        home=credential.pw_dir or identity.pw_dir or "",
        shell=credential.pw_shell or identity.pw_shell or "",
        step_id=BATCH_STEP,
        restart_count=message.restart_cnt,
        het_job_id=message.het_job_id if message.het_job_id != NO_VAL else 0,
        array_job_id=message.array_job_id,
        array_task_id=message.array_task_id,
        job_name=read_submitted(environment).variables.get("SLURM_JOB_NAME", ""),
        script=(message.script or "").encode(errors="surrogateescape"),
        argv=tuple(present(message.argv)),
        environment=environment,
        work_dir=message.work_dir or "/tmp",  # noqa: S108 the user's, as in Slurm
        std_in=message.std_in or "/dev/null",
        std_out=message.std_out or "",
        std_err=message.std_err or "",
        open_mode=OpenMode(message.open_mode) if message.open_mode in tuple(OpenMode) else OpenMode.DEFAULT,
        node_list=message.nodes or "",
        node_aliases=message.alias_list or ("(null)" if message.cred_version <= Version.V23_02 else ""),
        node_id=node_index,
        ntasks=message.ntasks,
        cpus_per_task=0 if message.cpus_per_task in _UNSET_CPUS else message.cpus_per_task,
        cpus_per_node=tuple(message.cpus_per_node) or (1,),
        cpu_count_reps=tuple(message.cpu_count_reps) or (1,),
        overcommit=bool(message.overcommit),
        cpu_ids=allocated_cpus(credential, node_index, core_cpus),
        memory_mib=_memory_mib(message, credential, node_index),
        mem_request=message.pn_min_memory,
        partition=message.partition or "",
        account=message.account or "",
        qos=message.qos or "",
        reservation=message.resv_name or "",
        cluster_name=cluster_name,
        container=message.container or "",
        start_s=credential.job_start_time,
        end_s=credential.job_end_time,
    )


def job_facts(
    credential: CredentialBody, *, work_dir: str | None = None, cards: tuple[Card, ...] = (), node: str = "",
    control: Sequence[str | None] = (), het_job_id: int = 0, version: int = Version.V24_11,
) -> JobFacts:  # fmt: skip
    """What a prolog or an epilog is told of the job that a launch, a prolog's launch or a termination is about;
    `version` is the credential's, which is newer than the daemon's only where srun brings it."""
    identity = credential.id
    uid, gid = owner_of(credential)
    counts, repetitions = tuple(credential.cpu_array), tuple(credential.cpu_array_reps)
    hosts = expand(credential.job_hostlist or "") if credential.job_gres_list else []
    facts = JobFacts(
        cards=for_programs(cards, credential.job_gres_list, hosts.index(node)) if node in hosts else {},
        job_id=credential.step_id.job_id,
        uid=uid,
        gid=gid,
        het_job_id=0 if het_job_id == NO_VAL else het_job_id,
        user_name=credential.pw_name or identity.pw_name or _user_name(uid),
        partition=credential.job_partition or "",
        node_list=credential.job_hostlist or "",
        node_count=credential.job_nhosts or 1,
        cpus_per_node=counts,
        cpu_count_reps=repetitions,
        task_count=0 if credential.job_ntasks == NO_VAL else credential.job_ntasks,
        restart_count=credential.job_restart_cnt,
        work_dir=work_dir or "",
        account=credential.job_account or "",
        comment=credential.job_comment or "",
        constraints=credential.job_constraints or "",
        extra=credential.job_extra or "",
        licenses=credential.job_licenses or "",
        reservation=credential.job_reservation or "",
        std_in=credential.job_std_in or "",
        std_out=credential.job_std_out or "",
        std_err=credential.job_std_err or "",
        control=control_variables(control),
        start_s=credential.job_start_time,
        end_s=credential.job_end_time,
    )
    return _with_sharing(facts, credential, version) if facts.start_s else facts


def _with_sharing(facts: JobFacts, credential: CredentialBody, version: int) -> JobFacts:
    """With what the job has for itself and leaves to the system, which programs are told after 22.05."""
    sharing, exclusive = _SHARING.get(credential.job_oversubscribe, ("OK", "NO"))
    if version >= Version.V26_05:
        exclusive = _EXCLUSIVE.get(credential.job_exclusive, "NO")
    spared = 0 if credential.job_core_spec == NO_VAL16 else credential.job_core_spec
    return msgspec.structs.replace(
        facts,
        sharing=sharing,
        exclusive=exclusive,
        core_spec_count=str(spared & ~CORE_SPEC_THREAD),
        core_spec_type="threads" if spared & CORE_SPEC_THREAD else "cores",
    )


def bare_facts(record: KillJob, owner: int | None = None) -> JobFacts:
    """What an epilog is told where a termination has no credential. `owner`: the user as this node knows him, of a job
    that the controller has forgotten."""
    uid, gid = (record.job_uid, record.job_gid) if owner is None else (owner, _usual_group(owner))
    return JobFacts(
        job_id=record.step_id.job_id,
        uid=uid,
        gid=gid,
        het_job_id=0 if record.het_job_id == NO_VAL else record.het_job_id,
        user_name=_user_name(uid),
        node_list=record.nodes or "",
        work_dir=record.work_dir or "",
        control=control_variables(record.spank_job_env),
    )


def _usual_group(uid: int) -> int:
    try:
        return pwd.getpwuid(uid).pw_gid
    except KeyError:
        return uid


def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def allocated_cpus(
    credential: CredentialBody, node_index: int, core_cpus: Sequence[Sequence[int]], *, of_step: bool = False
) -> tuple[int, ...]:
    """The logical CPUs behind the credential's bitmap of the job's cores, or of the step's, on the job's node of that
    index; empty where they cannot be told."""
    own, width = allocated_cores(credential, node_index, of_step=of_step)
    if width != len(core_cpus):
        return ()
    return tuple(sorted(cpu for core, cpus in enumerate(core_cpus) if own >> core & 1 for cpu in cpus))


def allocated_cores(credential: CredentialBody, node_index: int, *, of_step: bool = False) -> tuple[int, int]:
    """The job's cores, or the step's, on the job's node of that index, as a mask, and how many the node has; 0 and 0
    where they cannot be told."""
    cores = credential.step_core_bitmap if of_step else credential.job_core_bitmap
    sockets = zip(credential.cores_per_socket, credential.sockets_per_node, strict=True)
    widths = expand_counts([cores * count for cores, count in sockets], credential.sock_core_rep_count)
    if cores is None or node_index >= len(widths):
        return 0, 0
    return cores.mask >> sum(widths[:node_index]) & (1 << widths[node_index]) - 1, widths[node_index]


def _memory_mib(message: BatchLaunch, credential: CredentialBody, node_index: int) -> int:
    given = expand_counts(credential.job_mem_alloc, credential.job_mem_alloc_rep_count)
    if given:
        return given[min(node_index, len(given) - 1)]
    if message.job_mem & MEM_PER_CPU:
        cpus = expand_counts(message.cpus_per_node, message.cpu_count_reps)
        return (message.job_mem & ~MEM_PER_CPU) * (cpus[node_index] if node_index < len(cpus) else 1)
    return message.job_mem


def present(items: Sequence[str | None]) -> list[str]:
    """A list of text without what is none."""
    return [item for item in items if item is not None]
