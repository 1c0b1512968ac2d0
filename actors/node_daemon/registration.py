"""What a node tells of itself: the bodies of registrations, pings and `scontrol show slurmd`, from the machine's facts.

Configured numbers replace the machine's, so that several nodes can share one host, as `slurmd`s do with
SlurmdParameters=config_overrides.
"""

from __future__ import annotations

from collections.abc import Iterable

from actors.node_daemon.settings import Settings, release_text
from flurm.bridge.nodes.reports import CONFINES, OF_FLURM, PARTITIONS, UNHEARD
from flurm.config.debug_levels import slurms_level
from flurm.log_levels import LEVELS
from flurm.node import inventory
from flurm.node.cards.card import account_of
from flurm.node.inventory import Hardware, Vitals
from flurm.node.spec import StepKey
from protocol.codec import pack
from protocol.constants import NO_VAL, DynamicNode
from protocol.hostlist import expand
from protocol.messages import BuildInfoResponse, PartitionInfo
from protocol.messages.common import StepId
from protocol.messages.nodes import NodeRegistration, PingResponse, SlurmdStatus

_WANTS_RESPONSE = 2


def shape(settings: Settings, machine: Hardware) -> Hardware:
    """The hardware to register: the machine's, unless the configuration says what this node is."""
    given = (settings.cpus, settings.sockets, settings.cores_per_socket, settings.threads_per_core)
    cpus, sockets, cores, threads = machine.cpus, machine.sockets, machine.cores_per_socket, machine.threads_per_core
    if any(given):
        sockets, threads = settings.sockets or 1, settings.threads_per_core or 1
        cores = settings.cores_per_socket or max((settings.cpus or 1) // (sockets * threads), 1)
        cpus = settings.cpus or sockets * cores * threads
    return Hardware(
        hostname=settings.hostname,
        arch=machine.arch,
        os=machine.os,
        cpus=cpus,
        boards=settings.boards or machine.boards,
        sockets=sockets,
        cores_per_socket=cores,
        threads_per_core=threads,
        real_memory_mib=machine.real_memory_mib if settings.memory_mib is None else settings.memory_mib,
        tmp_disk_mib=machine.tmp_disk_mib if settings.tmp_disk_mib is None else settings.tmp_disk_mib,
    )


def registration(
    settings: Settings, hardware: Hardware, steps: Iterable[StepKey], version: int, *, started_s: int, now_s: int,
    first: bool, joins: bool = False, status: int = 0, unheard: bool = False,
) -> NodeRegistration:  # fmt: skip
    """MESSAGE_NODE_REGISTRATION_STATUS; `steps` are those that run or whose end no controller has acknowledged.

    `status` tells of a job that could not be prepared (ESLURMD_PROLOG_FAILED): the controller then drains this node.
    With `joins` a dynamic node says what it is, so that a controller which does not know it takes it in.
    """
    vitals: Vitals = inventory.vitals()
    features = ",".join(settings.features) or None
    line = _node_line(settings, hardware) if joins and settings.joins_with is not None else None
    gres = pack(account_of(settings.equipment.cards, hardware.cpus, version), version)
    occasion = (_WANTS_RESPONSE if first else 0) | (UNHEARD if unheard else 0)
    return NodeRegistration(
        timestamp=now_s,
        slurmd_start_time=started_s,
        status=status,
        features_active=features,
        features_avail=features,
        hostname=settings.hostname,
        instance_id="",
        instance_type="",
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
        up_time=vitals.up_time_s,
        hash_val=NO_VAL,
        cpu_load=vitals.cpu_load,
        free_mem=vitals.free_memory_mib,
        step_id=[StepId(job_id=key.job_id, step_id=key.step_id, step_het_comp=key.part) for key in steps],
        flags=OF_FLURM | sum(CONFINES[each] for each in settings.confines) | occasion,
        gres_info_size=len(gres),
        gres_info=gres,
        version=release_text(version),
        dynamic_type=DynamicNode.NONE if line is None else DynamicNode.NORM,
        dynamic_conf=line,
        dynamic_feature=f"{PARTITIONS}={','.join(settings.partitions)}" if line and settings.partitions else None,
    )


def left_out(settings: Settings, partitions: Iterable[PartitionInfo]) -> dict[str, str]:
    """Partitions that this node names and that do not have it -> why; `partitions` are the controller's."""
    known = {each.name: each.nodes or "" for each in partitions}
    why: dict[str, str] = {}
    for name in settings.partitions:
        if name not in known:
            why[name] = "the partition does not exist on the controller"
        elif settings.node_name not in expand(known[name]):
            why[name] = "the controller's configuration does not list this node in the partition"
    return why


def programs_named(site: BuildInfoResponse) -> list[str]:
    """The keys by which a controller's configuration has nodes run a program."""
    named = {
        "Prolog": site.prolog or any(site.prologs),
        "Epilog": site.epilog or any(site.epilogs),
        "TaskProlog": site.task_prolog,
        "TaskEpilog": site.task_epilog,
        "HealthCheckProgram": site.health_check_program,
        "RebootProgram": site.reboot_program,
        "UnkillableStepProgram": site.unkillable_program,
    }
    return [key for key, program in named.items() if program]


def _node_line(settings: Settings, hardware: Hardware) -> str:
    """What a dynamic node is, as a line of slurm.conf; what the administrator gave comes last and counts."""
    usual = {
        "CPUs": hardware.cpus,
        "Boards": hardware.boards,
        "Sockets": hardware.sockets,
        "CoresPerSocket": hardware.cores_per_socket,
        "ThreadsPerCore": hardware.threads_per_core,
        "RealMemory": hardware.real_memory_mib,
        "Port": settings.port,
        "Feature": ",".join(settings.features),
    }
    left = (f"{key}={value}" for key, value in usual.items() if value != "" and not settings.said & {key, f"{key}s"})
    return " ".join([f"NodeName={settings.node_name}", *left, settings.joins_with or ""]).rstrip()


def ping(settings: Settings) -> PingResponse:
    """RESPONSE_PING_SLURMD."""
    vitals = inventory.vitals()
    return PingResponse(cpu_load=vitals.cpu_load, free_mem=vitals.free_memory_mib, node_name=settings.node_name)


def status(
    settings: Settings, hardware: Hardware, steps: Iterable[StepKey], version: int, *, started_s: int, heard_s: int,
    pid: int,
) -> SlurmdStatus:  # fmt: skip
    """RESPONSE_SLURMD_STATUS."""
    names = ",".join(str(key.job_id) for key in steps)
    return SlurmdStatus(
        booted=started_s,
        last_slurmctld_msg=heard_s,
        slurmd_debug=slurms_level(LEVELS.level),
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
