"""What node daemons report: who they are, that a batch script is over, that nothing of a job is left."""

from __future__ import annotations

from flurm.accounting import measured
from flurm.bridge import step_ids
from flurm.bridge.calls import Mapped, for_jobs
from flurm.bridge.configure import node_of
from flurm.bridge.context import Context
from flurm.bridge.nodes import gres as node_gres
from flurm.config import ConfigError
from flurm.config.cpu_binds import binding_in_words
from flurm.config.dynamic_node import joining_defaults
from flurm.config.from_slurm import node_line
from flurm.config.nodes import MOST_MEMORY_MIB
from flurm.core.commands import (
    BatchEnded,
    EpilogDone,
    KillJob,
    PrologDone,
    RegisterNode,
    StepEnded,
    TakeFutureNode,
    UpdateNode,
)
from flurm.core.effects import Done, Rejected
from flurm.core.jobs import step_tree
from flurm.core.jobs.targets import Target
from flurm.core.nodes import dynamic
from flurm.core.nodes.registration import LOST_REASONS
from flurm.core.outcome import is_super_user, may_touch
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState, Refusal
from flurm.core.records.nodes import CREATED, UNTOLD, Node, NodeFacts
from flurm.core.records.steps import INTERACTIVE, NO_STEPS, means
from flurm.core.records.used import NOTHING_USED
from protocol import messages as wire
from protocol.constants import EXTERN_STEP, NO_VAL, DynamicNode, RegistrationFlag
from protocol.errno import Errno
from protocol.nothing_left import ScriptEnd, is_of_another_run, names_a_run

__all__ = ["allocation_complete", "batch_complete", "epilog_complete", "prolog_complete", "register", "step_complete"]

_MOST_STATUS, _FAILED = 0xFFFF, 1 << 8
"""What is no wait status says that something went wrong."""

_SAME_BOOT_S = 5
"""A boot time is reckoned from the uptime; so much it may differ from one report to the next."""

_NODE_FAULTS = frozenset(
    {
        Errno.ESLURMD_PROLOG_FAILED,
        Errno.ESLURMD_SETUP_ENVIRONMENT_ERROR,
        Errno.ESLURMD_CREATE_BATCH_DIR_ERROR,
        Errno.ESLURMD_MODIFY_BATCH_DIR_ERROR,
        Errno.ESLURMD_CREATE_BATCH_SCRIPT_ERROR,
        Errno.ESLURMD_MODIFY_BATCH_SCRIPT_ERROR,
        Errno.ESLURMD_FORK_FAILED,
        Errno.SLURM_PLUGIN_NAME_INVALID,
        Errno.ESLURMD_EXECVE_FAILED,
        Errno.ESLURMD_CREDENTIAL_REVOKED,
        Errno.ESLURMD_INVALID_JOB_CREDENTIAL,
    }
)
"""Reasons that lie with the node, so that the job is put back; all others are the job's own failure."""


OF_FLURM = 0x8000
"""Of a registration's flags: the daemon is FLURM's own."""
CONFINES = {"devices": 0x4000, "memory": 0x2000}
"""And what it has the kernel keep jobs to."""
UNHEARD = 0x1000
"""And that it registers only because no controller has spoken to it for a heartbeat."""
PARTITIONS = "Partitions"
"""The key with which a node daemon names its partitions when it joins."""

PROLOG_ERROR = "Prolog error"
_PROLOG_FAULTS = (Errno.ESLURMD_PROLOG_FAILED, Errno.ESLURMD_SETUP_ENVIRONMENT_ERROR)
"""What a registration tells of the last job: a real daemon registers anew when its prolog failed."""

PROLOG_PATIENCE_S = 1800
"""What the Prolog on a slurmd has beyond BatchStartTimeout: slurmctld asks its nodes for their jobs about so seldom."""

_NO_FAULT_OF_ITS_OWN = frozenset({Errno.ESLURMD_CREDENTIAL_REVOKED, Errno.ESLURMD_INVALID_JOB_CREDENTIAL})
_FLURMD_DRAIN_REASONS: dict[int, str | None] = {
    Errno.ESLURMD_FORK_FAILED: "Cannot launch jobs: out of processes, or SlurmdSpoolDir is full or damaged",
    # A SPANK hook rejected the user's input. slurmd also uses this number for faults of the node, such as its cgroups.
    Errno.ESLURMD_EXECVE_FAILED: None,
}
"""Errors that are more specific from flurmd than from slurmd. None marks a fault of the job, which drains no node."""


def register(record: wire.NodeRegistration, context: Context) -> Mapped:
    """MESSAGE_NODE_REGISTRATION_STATUS."""
    if record.dynamic_type == DynamicNode.NORM and not _can_be(record):
        return Rejected(Refusal.INVALID_ARGUMENT)
    name = record.node_name or record.hostname or ""
    cluster, host = context.cluster, record.hostname or name
    if record.dynamic_type == DynamicNode.FUTURE and name not in cluster.nodes and cluster.machine_version >= 2:
        facts, address = _facts(name, record, context), context.peer[0] or host
        return for_jobs(TakeFutureNode(host, address, facts, record.dynamic_feature, now_s=context.now_s))
    jobs = tuple(sorted({step.job_id for step in record.step_id if _shows_its_job(step, name, context)}))
    is_unheard = bool(record.flags & OF_FLURM and record.flags & UNHEARD)
    joins, unfit = _joins(name, record, context), _own_reason(cluster.nodes.get(name)) or PROLOG_ERROR
    return for_jobs(
        RegisterNode(
            now_s=context.now_s,
            name=name,
            facts=_overridden(_facts(name, record, context), joins or context.cluster.nodes.get(name), context),
            jobs=jobs,
            steps=_steps(record) if context.cluster.machine_version >= 2 else (),
            since_s=_lists_since_s(name, record, context),
            startup=bool(record.flags & RegistrationFlag.RESP),
            unheard=is_unheard,
            sender=context.peer[0] if is_unheard else "",
            joins=joins,
            reached_at=_reached_at(name, record, context),
            labels=_labels(record) if cluster.machine_version >= 2 else {},
            drain_reason=unfit if record.status in _PROLOG_FAULTS else None,
            least_memory_percent=_least_memory_percent(name, context),
            found=node_gres.found_in(record.gres_info, context.version)
            if context.cluster.machine_version >= 2
            else None,
        )
    )


def _least_memory_percent(name: str, context: Context) -> float:
    if context.cluster.machine_version < 2:
        return 100.0
    node = context.cluster.nodes.get(name)
    return context.config.least_memory_percent(is_cloud=node is not None and NodeFlag.CLOUD in node.flags)


def _own_reason(node: Node | None) -> str | None:
    """Why somebody has taken the node out, as a Prolog does before it fails: that says more than its failure."""
    return node.reason if node is not None and node.is_out and node.reason not in LOST_REASONS else None


def _lists_since_s(name: str, record: wire.NodeRegistration, context: Context) -> int:
    """A job that began before this time is lost unless the daemon lists it. slurmd lists none whose Prolog still runs;
    but one that has begun after a job has forgotten that launch, and a job out of a backup has rather ended."""
    since_s = min(record.timestamp or context.now_s, context.now_s) - context.config.batch_start_timeout
    node = context.cluster.nodes.get(name)
    if record.flags & OF_FLURM or not context.config.prolog or node is None or node.is_restored:
        return since_s
    return min(since_s, max(since_s - PROLOG_PATIENCE_S, record.slurmd_start_time))


def _labels(record: wire.NodeRegistration) -> dict[str, str]:
    """Only at the daemon's start: afterwards an administrator may have said otherwise."""
    told = {"extra": record.extra, "instance_id": record.instance_id, "instance_type": record.instance_type}
    return {field: text for field, text in told.items() if text and record.flags & RegistrationFlag.RESP}


def _can_be(record: wire.NodeRegistration) -> bool:
    """Whether there is such hardware: that of a node that joins is what the scheduler reckons with."""
    return all((record.cpus, record.sockets, record.cores, record.threads)) and record.real_memory <= MOST_MEMORY_MIB


def _shows_its_job(step: wire.StepId, node: str, context: Context) -> bool:
    """An extern step does not say that the node still has the script that it was sent."""
    job = context.cluster.jobs.get(step.job_id)
    return step.step_id != EXTERN_STEP or job is None or (job.launch, job.batch_host) != ("sent", node)


def _reached_at(name: str, record: wire.NodeRegistration, context: Context) -> tuple[str, str] | None:
    """Where a CLOUD node has come from, if the site wants that, or has neither an address for it nor DNS; and
    a dynamic node that has moved."""
    node, config = context.cluster.nodes.get(name), context.config
    if node is not None and _has_moved(node, record, context.peer[0]):
        return context.peer[0], record.hostname or name
    if context.cluster.settings.power is None or node is None or not node.flags & NodeFlag.CLOUD:
        return None
    is_unknown = (node.has_told_address or node.address == name) and not config.cloud_dns
    if not context.peer[0] or not (config.cloud_reg_addrs or is_unknown):
        return None
    return context.peer[0], record.hostname or name


def _has_moved(node: Node, record: wire.NodeRegistration, sender: str) -> bool:
    """Whether a dynamic node is silent at its address, and the flurmd that has joined there calls from another."""
    if node.facts is None or not (node.flags & NodeFlag.DYNAMIC_NORM and node.flags & NodeFlag.NO_RESPOND):
        return False
    is_its_daemon = (record.slurmd_start_time, record.hostname) == (node.facts.daemon_start_s, node.hostname)
    return is_its_daemon and node.facts.is_flurm and sender not in ("", node.address)


def _steps(record: wire.NodeRegistration) -> tuple[tuple[int, int], ...]:
    """The steps of srun that the node has."""
    of_sruns = (step for step in record.step_id if step.step_id <= INTERACTIVE)
    return tuple(sorted({(step.job_id, step_ids.from_wire(step)) for step in of_sruns}))


def _joins(name: str, record: wire.NodeRegistration, context: Context) -> Node | None:
    """The node that a daemon wants to be (`slurmd -Z`): what its line says, on the hardware that it registers.

    One that was created keeps what the line does not name. It is reached where it came from.
    An imported one is what its line and administrators have made of it already.
    Of a line that makes no sense nothing is taken: the node is its hardware.
    """
    if record.dynamic_type != DynamicNode.NORM:
        return None
    line = record.dynamic_conf or f"NodeName={name}"
    known = context.cluster.nodes.get(name)
    given = _created_with(known)
    site = {} if given else joining_defaults(context.config.node_defaults)
    usual = {**given, "real_memory_mib": record.real_memory}
    try:
        found = node_line(line, context.config.slurmd_port, site, **usual)
    except (ConfigError, ValueError):
        found = node_line("NodeName=unnamed", context.config.slurmd_port, site, **usual)
    node = node_of(found[0], 0, context.now_s)
    if known is not None and known.declared in (UNTOLD, f"{CREATED} {UNTOLD}"):
        node = node.with_(**{field: getattr(known, field) for field in dynamic.OF_ITS_LINE})
    return node.with_(
        name=name,
        declared=f"{CREATED} {line}" if given else line,
        partitions=_partitions_of(record),
        state=node.state if node.state is NodeState.DOWN else NodeState.UNKNOWN,
        flags=node.flags | NodeFlag.DYNAMIC_NORM,
        hostname=record.hostname or name,
        address=context.peer[0] or record.hostname or name,
        cpus=record.cpus,
        boards=record.boards,
        sockets=record.sockets,
        cores_per_socket=record.cores,
        threads_per_core=record.threads,
    )


def _created_with(node: Node | None) -> dict[str, object]:
    """What no daemon can know of a node that was created, as attributes of NodeConfig; nothing for any other."""
    if node is None or not (node.declared or "").startswith(CREATED):
        return {}
    kept = {"core_spec_count": node.system_cores.bit_count(), "mem_spec_limit_mib": node.system_memory_mib}
    bound = {"cpu_bind": binding_in_words(node.cpu_bind) or None}
    return {"features": node.features, "weight": node.weight, "gres": node.gres, **kept, **bound}


def _partitions_of(record: wire.NodeRegistration) -> tuple[str, ...]:
    """Where the node belongs, as FLURM's daemon says it: in a field that slurmctld looks at for other nodes only."""
    key, _, names = (record.dynamic_feature or "").partition("=")
    return tuple(name for name in names.split(",") if name) if key == PARTITIONS else ()


def _overridden(facts: NodeFacts, node: Node | None, context: Context) -> NodeFacts:
    """With config_overrides a node has what is configured. slurmd tells the memory and disk that there are all the
    same, and any daemon the CPUs too until it has read the setting."""
    if node is None or not context.config.config_overrides:
        return facts
    return facts.with_(
        cpus=max(facts.cpus, node.cpus),
        real_memory_mib=max(facts.real_memory_mib, node.real_memory_mib),
        tmp_disk_mib=max(facts.tmp_disk_mib, node.tmp_disk_mib),
    )


def _facts(name: str, record: wire.NodeRegistration, context: Context) -> NodeFacts:
    boot_s = context.now_s - record.up_time
    known = context.cluster.nodes.get(name)
    if known is not None and known.facts is not None and abs(known.facts.boot_s - boot_s) <= _SAME_BOOT_S:
        boot_s = known.facts.boot_s
    return NodeFacts(
        version=record.version or "",
        confines=tuple(what for what, flag in CONFINES.items() if record.flags & flag),
        protocol_version=context.version,
        arch=record.arch,
        os=record.os,
        cpus=record.cpus,
        boards=record.boards,
        sockets=record.sockets,
        cores_per_socket=record.cores,
        threads_per_core=record.threads,
        real_memory_mib=record.real_memory,
        tmp_disk_mib=record.tmp_disk,
        boot_s=boot_s,
        is_flurm=bool(record.flags & OF_FLURM),
        daemon_start_s=record.slurmd_start_time,
    )


def batch_complete(record: wire.BatchComplete, context: Context) -> Mapped:
    """REQUEST_COMPLETE_BATCH_SCRIPT."""
    if record.slurm_rc == Errno.ESLURM_DUPLICATE_JOB_ID:
        return Rejected(Refusal.ALREADY_DONE)
    said = ScriptEnd.of(record.user_id) if ends_at_once(context.cluster, record.node_name or "") else ScriptEnd()
    command = BatchEnded(
        now_s=context.now_s,
        job_id=record.job_id or record.step_id.job_id,
        node=record.node_name or "",
        exit_status=_status(record),
        slurm_rc=record.slurm_rc if record.slurm_rc in _NODE_FAULTS else 0,
        drain_reason=_drain_reason(record.slurm_rc, context.cluster.nodes.get(record.node_name or "")),
        used=measured.from_wire(record.jobacct),
        nothing_left=said.nothing_left,
        run=said.run,
    )
    return for_jobs(command)


def ends_at_once(cluster: Cluster, name: str) -> bool:
    """Whether a node may say with the end of a script that nothing of the job is left."""
    node = cluster.nodes.get(name)
    return cluster.machine_version >= 2 and node is not None and node.facts is not None and node.facts.is_flurm


def _drain_reason(slurm_rc: int, node: Node | None) -> str | None:
    """What is wrong with a node that could not run a job, where the next job would fare no better."""
    if slurm_rc not in _NODE_FAULTS - _NO_FAULT_OF_ITS_OWN:
        return None
    if node is not None and node.facts is not None and node.facts.is_flurm and slurm_rc in _FLURMD_DRAIN_REASONS:
        return _FLURMD_DRAIN_REASONS[slurm_rc]
    return PROLOG_ERROR if slurm_rc == Errno.ESLURMD_PROLOG_FAILED else "batch job complete failure"


def _status(record: wire.BatchComplete) -> int:
    """The script's status as wait(2) gives it; a daemon that has none to tell still has a failure to report."""
    status = record.job_rc & 0xFFFF
    return status or (256 if record.slurm_rc else 0)


def allocation_complete(record: wire.AllocationComplete, context: Context) -> Mapped:
    """REQUEST_COMPLETE_JOB_ALLOCATION: salloc or srun is done with its allocation, or waits for it no longer."""
    job = context.cluster.jobs.get(record.job_id or record.step_id.job_id)
    if job is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if not may_touch(context.cluster, job, context.uid):
        return Rejected(Refusal.USER_ID_MISSING)
    if job.script.digest is not None:
        return Rejected(Refusal.NOT_SUPPORTED)
    if job.batch_host is None or record.job_rc == NO_VAL:  # given up, and no command's end
        return for_jobs(KillJob(now_s=context.now_s, user_id=context.uid, target=Target(job.id)))
    command = BatchEnded(now_s=context.now_s, job_id=job.id, node=job.batch_host, exit_status=record.job_rc & 0xFFFF)
    return for_jobs(command)


def epilog_complete(record: wire.EpilogComplete, context: Context) -> Mapped:
    """MESSAGE_EPILOG_COMPLETE; the daemon does not wait for what comes of it."""
    command = EpilogDone(
        now_s=context.now_s,
        job_id=record.job_id or record.step_id.job_id,
        node=record.node_name or "",
        return_code=record.return_code,
    )
    return for_jobs(command)


def prolog_complete(record: wire.PrologComplete, context: Context) -> Mapped:
    """REQUEST_COMPLETE_PROLOG: the job waits for that node no longer; one whose prolog fails takes no more jobs."""
    name, job = record.node_name or "", context.cluster.jobs.get(record.job_id or record.step_id.job_id)
    if name not in context.cluster.nodes:
        return Done()
    if not record.prolog_rc:
        return for_jobs(PrologDone(job.id, name, now_s=context.now_s)) if job and job.preparing else Done()
    reason = None if _own_reason(context.cluster.nodes[name]) else PROLOG_ERROR
    return for_jobs(UpdateNode(now_s=context.now_s, user_id=context.uid, names=name, state="drain", reason=reason))


def step_complete(record: wire.StepComplete, context: Context) -> Mapped:
    """REQUEST_STEP_COMPLETE: tasks are over on some nodes of a step; the batch step has a report of its own. Where the
    step could not be launched it is srun that says so."""
    told = record.step_id
    job = context.cluster.jobs.get(told.job_id)
    if job is None:
        return Rejected(Refusal.INVALID_JOB_ID)
    if not may_touch(context.cluster, job, context.uid):
        return Rejected(Refusal.USER_ID_MISSING)
    running, named = context.cluster.steps.get(job.id, NO_STEPS).running, step_ids.from_wire(told)
    if not job.is_completing and is_of_another_run(record.jobacct.has_user_cpu_sec, job.restarts):
        return Done()  # each run numbers its steps anew
    meant = {step.id for step in (*running, *job.ending_steps) if means(named, step.id)}
    if len(meant) > 1 or not (meant or job.is_completing):  # each part counts its own nodes
        return Done()
    ended = StepEnded(
        now_s=context.now_s, job_id=told.job_id, step_id=min(meant, default=named), first=record.range_first,
        last=record.range_last, exit_status=record.step_rc if record.step_rc <= _MOST_STATUS else _FAILED,
        used=measured.from_wire(record.jobacct) if is_super_user(context.cluster, context.uid) else NOTHING_USED,
    )  # fmt: skip
    if ended.used != NOTHING_USED and not names_a_run(record.jobacct.has_user_cpu_sec):  # flurmd speaks for itself
        own = step_tree.speaker(context.cluster, job.id, ended.step_id, ended.first, ended.last)
        ended = ended if own is None else ended.with_(first=own, last=own)
    return for_jobs(ended)
