"""Conversion of REQUEST_BATCH_JOB_LAUNCH and job credentials into a `LaunchSpec` and prolog data.

The allocated cores and memory come from the credential, and the job name from the submitted environment. The credential
alone determines the user that the job runs as.
"""

import pwd
from collections.abc import Sequence

import msgspec

from flurm.node.gres.allocated import prolog_gres_variables
from flurm.node.prolog_epilog import PrologJobInfo
from flurm.slurm.gres_device import GresDevice
from flurm.slurm.launch.environment import expand_counts, parse_submitted_environment
from flurm.slurm.launch.run_options import load_run_options
from flurm.slurm.launch.spec import BATCH_STEP, MEM_PER_CPU, NO_VAL, LaunchSpec, OpenMode
from protocol.constants import CORE_SPEC_THREAD, NO_VAL16, JobShared
from protocol.hostlist import expand
from protocol.messages.credentials import CredentialBody
from protocol.messages.launch import BatchLaunch, KillJob, LaunchTasks
from protocol.spank import sanitize_control_env
from protocol.versions import Version

_UNSET_CPUS = (0, 0xFFFE, 0xFFFF)
_SHARING: dict[int, tuple[str, str]] = {
    JobShared.NONE: ("NO", "NODE"),
    JobShared.OK: ("YES", "NO"),
    JobShared.USER: ("USER", "USER"),
    JobShared.MCS: ("MCS", "MCS"),
    JobShared.TOPO: ("TOPO", "TOPO"),
}
"""The values of SLURM_JOB_OVERSUBSCRIBE (as in 24.11) and SLURM_JOB_EXCLUSIVE."""
_EXCLUSIVE = {1: "NODE", 2: "USER", 3: "MCS", 4: "TOPO"}
"""26.05 sends exclusivity in a separate field."""


def contradicts_credential(message: BatchLaunch | LaunchTasks, version: int) -> bool:
    """Return whether a launch names a different user or group than its credential.

    Since 23.11 a launch request names neither.
    """
    return version <= Version.V23_02 and (message.uid, message.gid) != credential_owner(message.cred.credential)


def credential_owner(credential: CredentialBody) -> tuple[int, int]:
    """Return the (uid, gid) of a job credential."""
    return credential.uid or credential.id.uid, credential.gid or credential.id.gid


def launch_spec(
    message: BatchLaunch, *, cluster_name: str = "", node_index: int = 0, core_cpus: Sequence[Sequence[int]] = ()
) -> LaunchSpec:
    """Build a `LaunchSpec` from a batch launch request.

    `node_index` is this node's index in the allocation: 0 unless --batch selects another node. `core_cpus` lists the
    logical CPUs of each core in Slurm's order. If it is empty or does not match the allocation, the job is not bound to
    CPUs.
    """
    credential = message.cred.credential
    identity = credential.id
    uid, gid = credential_owner(credential)
    environment = tuple(drop_none(message.environment))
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
        job_name=parse_submitted_environment(environment).variables.get("SLURM_JOB_NAME", ""),
        script=(message.script or "").encode(errors="surrogateescape"),
        argv=tuple(drop_none(message.argv)),
        environment=environment,
        work_dir=message.work_dir or "/tmp",  # noqa: S108  # Same default as in Slurm.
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
        run=load_run_options(credential),
        start_s=credential.job_start_time,
        end_s=credential.job_end_time,
    )


def job_info_from_credential(
    credential: CredentialBody,
    *,
    work_dir: str | None = None,
    devices: tuple[GresDevice, ...] = (),
    node: str = "",
    control: Sequence[str | None] = (),
    het_job_id: int = 0,
    version: int = Version.V24_11,
) -> PrologJobInfo:
    """Build the job information for a prolog or epilog from a job credential.

    `devices` are the GRES devices of `node`, and `control` is the SPANK job control environment. `version` is the
    credential's protocol version. It can be newer than flurmd's only if srun sent the credential.
    """
    identity = credential.id
    uid, gid = credential_owner(credential)
    counts, repetitions = tuple(credential.cpu_array), tuple(credential.cpu_array_reps)
    hosts = expand(credential.job_hostlist or "") if credential.job_gres_list else []
    info = PrologJobInfo(
        gres_env=prolog_gres_variables(devices, credential.job_gres_list, hosts.index(node)) if node in hosts else {},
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
        spank_env=sanitize_control_env(control),
        start_s=credential.job_start_time,
        end_s=credential.job_end_time,
    )
    return _with_sharing(info, credential, version) if info.start_s else info


def _with_sharing(info: PrologJobInfo, credential: CredentialBody, version: int) -> PrologJobInfo:
    """Add the credential's oversubscribe, exclusive and core specialization values to `info`.

    Prolog and Epilog get these after Slurm 22.05.
    """
    sharing, exclusive = _SHARING.get(credential.job_oversubscribe, ("OK", "NO"))
    if version >= Version.V26_05:
        exclusive = _EXCLUSIVE.get(credential.job_exclusive, "NO")
    core_spec = 0 if credential.job_core_spec == NO_VAL16 else credential.job_core_spec
    return msgspec.structs.replace(
        info,
        sharing=sharing,
        exclusive=exclusive,
        core_spec_count=str(core_spec & ~CORE_SPEC_THREAD),
        core_spec_type="threads" if core_spec & CORE_SPEC_THREAD else "cores",
    )


def job_info_from_kill_request(record: KillJob, owner: int | None = None) -> PrologJobInfo:
    """Build the job information for an epilog from a termination request that has no credential.

    `owner` is the UID recorded on this node, for a job that the controller has purged.
    """
    uid, gid = (record.job_uid, record.job_gid) if owner is None else (owner, _primary_gid(owner))
    return PrologJobInfo(
        job_id=record.step_id.job_id,
        uid=uid,
        gid=gid,
        het_job_id=0 if record.het_job_id == NO_VAL else record.het_job_id,
        user_name=_user_name(uid),
        node_list=record.nodes or "",
        work_dir=record.work_dir or "",
        spank_env=sanitize_control_env(record.spank_job_env),
    )


def _primary_gid(uid: int) -> int:
    """Return the user's primary GID, or the UID if the user is unknown."""
    try:
        return pwd.getpwuid(uid).pw_gid
    except KeyError:
        return uid


def _user_name(uid: int) -> str:
    """Return the user's login name, or the UID as text if this node does not know the user."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def allocated_cpus(
    credential: CredentialBody, node_index: int, core_cpus: Sequence[Sequence[int]], *, for_step: bool = False
) -> tuple[int, ...]:
    """Return the logical CPUs allocated to the job or step on a node; empty if they are unknown."""
    mask, width = allocated_cores(credential, node_index, for_step=for_step)
    if width != len(core_cpus):
        return ()
    return tuple(sorted(cpu for core, cpus in enumerate(core_cpus) if mask >> core & 1 for cpu in cpus))


def allocated_cores(credential: CredentialBody, node_index: int, *, for_step: bool = False) -> tuple[int, int]:
    """Return (mask of allocated cores, core count) for the job or step on a node; (0, 0) if unknown."""
    cores = credential.step_core_bitmap if for_step else credential.job_core_bitmap
    sockets = zip(credential.cores_per_socket, credential.sockets_per_node, strict=True)
    widths = expand_counts([cores * count for cores, count in sockets], credential.sock_core_rep_count)
    if cores is None or node_index >= len(widths):
        return 0, 0
    return cores.mask >> sum(widths[:node_index]) & (1 << widths[node_index]) - 1, widths[node_index]


def _memory_mib(message: BatchLaunch, credential: CredentialBody, node_index: int) -> int:
    """Return the memory allocated to the job on the node with this index."""
    per_node = expand_counts(credential.job_mem_alloc, credential.job_mem_alloc_rep_count)
    if per_node:
        return per_node[min(node_index, len(per_node) - 1)]
    if message.job_mem & MEM_PER_CPU:
        cpus = expand_counts(message.cpus_per_node, message.cpu_count_reps)
        return (message.job_mem & ~MEM_PER_CPU) * (cpus[node_index] if node_index < len(cpus) else 1)
    return message.job_mem


def drop_none(items: Sequence[str | None]) -> list[str]:
    """Return the strings that are not None."""
    return [item for item in items if item is not None]
