"""The bodies of a node's registration, ping response and `scontrol show slurmd` response.

Configured values override the detected hardware so that several nodes can share a host, as with
SlurmdParameters=config_overrides.
"""

from collections.abc import Iterable

from flurm.config.debug_levels import to_slurm_level
from flurm.node import inventory
from flurm.node.daemon.settings import FlurmdSettings, release_text
from flurm.node.images.detection import find_runtime
from flurm.node.inventory import Hardware, HostStatus
from flurm.slurm.gres_device import build_gres_report
from flurm.slurm.launch.spec import StepKey
from flurm.util.log_levels import LEVELS
from protocol.codec import pack
from protocol.constants import NO_VAL, DynamicNode
from protocol.hostlist import expand
from protocol.messages import BuildInfoResponse, PartitionInfo
from protocol.messages.common import StepId
from protocol.messages.nodes import NodeRegistration, PingResponse, SlurmdStatus
from protocol.registration_flags import (
    CODE_FLAG,
    CONFINEMENT_FLAGS,
    COPIES_FLAG,
    FLURMD_FLAG,
    GPU_IMAGES_FLAG,
    IMAGES_FLAG,
    INPUT_PLACES_FLAG,
    NO_CONTACT_FLAG,
    PARTITIONS_KEY,
    SUPERVISION_FLAG,
    TLS_FLAG,
)

_WANTS_RESPONSE = 2


def effective_hardware(settings: FlurmdSettings, detected: Hardware) -> Hardware:
    """Return the hardware to register: the detected values, overridden by any configured ones."""
    configured = (settings.cpus, settings.sockets, settings.cores_per_socket, settings.threads_per_core)
    cpus, sockets, cores, threads = (
        detected.cpus,
        detected.sockets,
        detected.cores_per_socket,
        detected.threads_per_core,
    )
    if any(configured):
        sockets, threads = settings.sockets or 1, settings.threads_per_core or 1
        cores = settings.cores_per_socket or max((settings.cpus or 1) // (sockets * threads), 1)
        cpus = settings.cpus or sockets * cores * threads
    return Hardware(
        hostname=settings.hostname,
        arch=detected.arch,
        os=detected.os,
        cpus=cpus,
        boards=settings.boards or detected.boards,
        sockets=sockets,
        cores_per_socket=cores,
        threads_per_core=threads,
        real_memory_mib=detected.real_memory_mib if settings.memory_mib is None else settings.memory_mib,
        tmp_disk_mib=detected.tmp_disk_mib if settings.tmp_disk_mib is None else settings.tmp_disk_mib,
    )


def build_registration(
    settings: FlurmdSettings,
    hardware: Hardware,
    steps: Iterable[StepKey],
    version: int,
    *,
    started_s: int,
    now_s: int,
    first: bool,
    joins: bool = False,
    status: int = 0,
    due_to_silence: bool = False,
    active_features: tuple[str, ...] = (),
) -> NodeRegistration:
    """Build MESSAGE_NODE_REGISTRATION_STATUS.

    `steps` are those that are running or have unacknowledged results. A `status` of ESLURMD_PROLOG_FAILED makes the
    controller drain the node. With `joins`, a dynamic node includes its definition so that the controller can add it.
    `first` asks for a full registration response, and `due_to_silence` says that no controller has been in contact.
    """
    host_status: HostStatus = inventory.read_host_status()
    changeable = sorted(settings.feature_helpers.features) if settings.feature_helpers else []
    static = [name for name in settings.features if name not in changeable]
    line = _node_line(settings, hardware) if joins and settings.joins_with is not None else None
    devices, offers_parts = settings.node_gres.devices, not settings.has_slurm_conf
    gres = pack(build_gres_report(devices, hardware.cpus, version, offers_parts=offers_parts), version)
    reason_flags = (_WANTS_RESPONSE if first else 0) | (NO_CONTACT_FLAG if due_to_silence else 0)
    return NodeRegistration(
        timestamp=now_s,
        slurmd_start_time=started_s,
        status=status,
        features_active=",".join((*static, *active_features)) or None,
        features_avail=",".join((*static, *changeable)) or None,
        hostname=settings.hostname,
        extra=settings.labels[0] or None,
        instance_id=settings.labels[1],
        instance_type=settings.labels[2],
        node_name=settings.node_name,
        arch=hardware.arch,
        os=hardware.os,
        cpus=hardware.cpus,
        boards=hardware.boards,
        sockets=hardware.sockets,
        cores=hardware.cores_per_socket,
        threads=hardware.threads_per_core,
        real_memory=hardware.real_memory_mib,
        tmp_disk=hardware.tmp_disk_mib,
        up_time=max(0, now_s - settings.boot_s) if settings.boot_s else host_status.up_time_s,
        hash_val=NO_VAL,
        cpu_load=host_status.cpu_load,
        free_mem=host_status.free_memory_mib,
        step_id=[StepId(job_id=key.job_id, step_id=key.step_id, step_het_comp=key.component) for key in steps],
        flags=FLURMD_FLAG
        | COPIES_FLAG
        | INPUT_PLACES_FLAG
        | SUPERVISION_FLAG
        | CODE_FLAG
        | (TLS_FLAG if settings.serves_tls else 0)
        | _image_flags(settings)
        | sum(CONFINEMENT_FLAGS[constraint] for constraint in settings.confines)
        | reason_flags,
        gres_info_size=len(gres),
        gres_info=gres,
        version=release_text(version),
        dynamic_type=DynamicNode.NONE if line is None else DynamicNode.NORM,
        dynamic_conf=line or settings.topology_conf,
        dynamic_feature=f"{PARTITIONS_KEY}={','.join(settings.partitions)}" if line and settings.partitions else None,
    )


def _image_flags(settings: FlurmdSettings) -> int:
    runtime = find_runtime(settings.images)
    return 0 if runtime.problems else IMAGES_FLAG | (0 if runtime.gpu_problem else GPU_IMAGES_FLAG)


def find_missing_partitions(settings: FlurmdSettings, partitions: Iterable[PartitionInfo]) -> dict[str, str]:
    """Return the reason why each partition that this node requested does not contain it on the controller."""
    known = {partition.name: partition.nodes or "" for partition in partitions}
    reasons: dict[str, str] = {}
    for name in settings.partitions:
        if name not in known:
            reasons[name] = "the partition does not exist on the controller"
        elif settings.node_name not in expand(known[name]):
            reasons[name] = "the controller's configuration does not list this node in the partition"
    return reasons


def configured_node_programs(build_info: BuildInfoResponse) -> list[str]:
    """Return the keys, such as Prolog, for which the controller's configuration runs a program on nodes."""
    programs = {
        "Prolog": build_info.prolog or any(build_info.prologs),
        "Epilog": build_info.epilog or any(build_info.epilogs),
        "TaskProlog": build_info.task_prolog,
        "TaskEpilog": build_info.task_epilog,
        "HealthCheckProgram": build_info.health_check_program,
        "RebootProgram": build_info.reboot_program,
        "UnkillableStepProgram": build_info.unkillable_program,
    }
    return [key for key, program in programs.items() if program]


def _node_line(settings: FlurmdSettings, hardware: Hardware) -> str:
    """Return a dynamic node's slurm.conf definition. The administrator's values come last and take precedence."""
    defaults = {
        "CPUs": hardware.cpus,
        "Boards": hardware.boards,
        "Sockets": hardware.sockets,
        "CoresPerSocket": hardware.cores_per_socket,
        "ThreadsPerCore": hardware.threads_per_core,
        "RealMemory": hardware.real_memory_mib,
        "Port": settings.port,
        "Feature": ",".join(settings.features),
        "Weight": "" if settings.weight == 1 else settings.weight,  # NodeName=DEFAULT may give another default.
    }
    pairs = (
        f"{key}={value}" for key, value in defaults.items() if value != "" and not settings.join_keys & {key, f"{key}s"}
    )
    return " ".join([f"NodeName={settings.node_name}", *pairs, settings.joins_with or ""]).rstrip()


def build_ping_response(settings: FlurmdSettings) -> PingResponse:
    """Build RESPONSE_PING_SLURMD with the current load and free memory."""
    host_status = inventory.read_host_status()
    return PingResponse(
        cpu_load=host_status.cpu_load, free_mem=host_status.free_memory_mib, node_name=settings.node_name
    )


def build_slurmd_status(
    settings: FlurmdSettings,
    hardware: Hardware,
    steps: Iterable[StepKey],
    version: int,
    *,
    started_s: int,
    last_contact_s: int,
    pid: int,
) -> SlurmdStatus:
    """Build RESPONSE_SLURMD_STATUS for `scontrol show slurmd`."""
    names = ",".join(str(key.job_id) for key in steps)
    return SlurmdStatus(
        booted=started_s,
        last_slurmctld_msg=last_contact_s,
        slurmd_debug=to_slurm_level(LEVELS.level),
        actual_cpus=hardware.cpus,
        actual_boards=hardware.boards,
        actual_sockets=hardware.sockets,
        actual_cores=hardware.cores_per_socket,
        actual_threads=hardware.threads_per_core,
        actual_real_mem=hardware.real_memory_mib,
        actual_tmp_disk=hardware.tmp_disk_mib,
        pid=pid,
        hostname=settings.node_name,
        slurmd_logfile=settings.log_file,
        step_list=names or "NONE",
        version=release_text(version),
    )
