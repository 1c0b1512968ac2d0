"""Conversion of REQUEST_LAUNCH_TASKS into an `SrunSpec`.

The user, the job and step IDs and the allocated resources come from the credential. The request supplies only values
that its sender may choose: the placement of the tasks and the details of their programs.
"""

import hashlib
import os
from collections.abc import Mapping, Sequence
from typing import Any

from flurm.node.cpu_bind import CpuLayout, compute_cpu_binding
from flurm.node.gres.allocated import NO_NODE_GRES, NodeGres, compute_gres_access
from flurm.node.gres.binding import with_accel_bind
from flurm.node.inventory import group_by_socket_and_numa
from flurm.node.launch.from_wire import allocated_cores, allocated_cpus, credential_owner, drop_none
from flurm.node.launch.srun_spec import MemBindRequest, PmiAddress, PmixLayout, SrunAddress, SrunSpec, Terminal
from flurm.slurm.launch.environment import expand_counts, parse_submitted_environment
from flurm.slurm.launch.filenames import MAX_PATH_LENGTH
from flurm.slurm.launch.run_options import load_run_options
from flurm.slurm.launch.spec import OpenMode
from protocol.constants import NO_VAL, CpuBindType, LaunchFlag, MemBind, SpecialStep
from protocol.credential import get_io_key
from protocol.errors import DecodeError
from protocol.hostlist import count, expand
from protocol.messages.credentials import CredentialBody
from protocol.messages.launch import LaunchTasks
from protocol.stdio import IoInit, encode_init
from protocol.versions import Version

_MAX_DIGITS = 6
_MEMORY_KINDS = {MemBind.RANK: "RANK", MemBind.LOCAL: "LOC", MemBind.MAP: "MAP", MemBind.MASK: "MASK"}


def srun_spec(
    message: LaunchTasks,
    credential: CredentialBody,
    version: int,
    host: str,
    *,
    node_name: str,
    core_cpus: Sequence[Sequence[int]] = (),
    kill_wait_s: float = 30.0,
    addresses: Mapping[str, tuple[str, int]] = {},
    node_gres: NodeGres = NO_NODE_GRES,
) -> SrunSpec:
    """Build this node's `SrunSpec` from a launch request sent by the srun on `host`.

    Raises DecodeError for an inconsistent request, CpuBindError for an impossible binding, and `GresMismatchError`.
    """
    if message.flags & LaunchFlag.LOCAL_IO:
        message.io_port = message.resp_port = [0]
    nodes = _step_nodes(message, credential, node_name)
    node_id = nodes.index(node_name)
    task_ids = tuple(message.node_tasks[node_id].global_task_ids)
    argv = tuple(drop_none(message.argv))
    if not argv or not task_ids or max(map(len, _io_filenames(message))) > MAX_PATH_LENGTH:
        raise DecodeError(
            "LaunchTasks", "argv", None, "the request has no program, has no task, or has a file name that is too long"
        )
    job_nodes = expand(credential.job_hostlist or node_name)
    index = job_nodes.index(node_name) if node_name in job_nodes else 0
    return SrunSpec(
        task_ids=task_ids,
        argv=argv,
        node_id=node_id,
        pmi=_pmi_address(message),
        pmix=_pmix_layout(message, nodes, addresses) if requested_mpi_type(message) == "pmix" else None,
        kill_wait_s=kill_wait_s,
        **_credential_fields(credential, index, node_name),
        **_binding_fields(message, credential, index, len(task_ids), core_cpus, node_gres),
        **_io_fields(message, host, version, node_id, task_ids),
        **_option_fields(message, version),
    )


def _step_nodes(message: LaunchTasks, credential: CredentialBody, node_name: str) -> list[str]:
    """Return the step's node names. Raises DecodeError if this node has no tasks or srun gave no ports."""
    node_list = message.complete_nodelist or credential.step_hostlist or ""
    nodes = expand(node_list) if count(node_list) == len(message.node_tasks) else []
    if node_name not in nodes or not (message.io_port and message.resp_port):
        raise DecodeError(
            "LaunchTasks",
            "complete_nodelist",
            None,
            f"the step launch request has no tasks for {node_name}, the node that received it",
        )
    return nodes


def _credential_fields(credential: CredentialBody, index: int, node_name: str) -> dict[str, Any]:
    """Return the `SrunSpec` fields from the credential: IDs, user and this node's resources.

    `index` is this node's position in the job's node list.
    """
    identity, (uid, gid) = credential.id, credential_owner(credential)
    job_mib = _run_length_value(credential.job_mem_alloc, credential.job_mem_alloc_rep_count, index)
    step_mib = _run_length_value(
        credential.step_mem_alloc, credential.step_mem_alloc_rep_count, _step_node_index(credential, node_name)
    )
    return {
        "job_id": credential.step_id.job_id,
        "step_id": credential.step_id.step_id,
        "component": credential.step_id.step_het_comp,
        "restart_count": credential.job_restart_cnt,
        "uid": uid,
        "gid": gid,
        "gids": tuple(credential.gids or identity.gids),
        "user_name": credential.pw_name or identity.pw_name or "",
        "home": credential.pw_dir or identity.pw_dir or "",
        "shell": credential.pw_shell or identity.pw_shell or "",
        "cpus_on_node": _cpus_on_node(credential, index),
        "job_memory_mib": job_mib,
        "memory_mib": step_mib or job_mib,
        "start_s": credential.job_start_time,
        "end_s": credential.job_end_time,
        "run": load_run_options(credential),
    }


def _binding_fields(
    message: LaunchTasks,
    credential: CredentialBody,
    index: int,
    tasks: int,
    core_cpus: Sequence[Sequence[int]],
    node_gres: NodeGres,
) -> dict[str, Any]:
    """Return the `SrunSpec` fields for the tasks' CPU, memory and GRES binding.

    `index` is this node's position in the job's node list, and `core_cpus` lists the logical CPUs of each core.
    """
    cpu_ids = allocated_cpus(credential, index, core_cpus, for_step=True)
    is_launcher = credential.step_id.step_id == SpecialStep.INTERACTIVE or message.flags & LaunchFlag.EXT_LAUNCHER
    binds = cpu_ids and not is_launcher  # A nested srun would mistake an inherited binding for a request.
    one_thread = CpuBindType.ONE_THREAD_PER_CORE if message.threads_per_core == 1 else 0
    cpu_bind = (message.cpu_bind_type | one_thread, message.cpu_bind or "")
    layout = CpuLayout(
        core_cpus, *group_by_socket_and_numa(tuple(cpu for core in core_cpus for cpu in core)), message.task_dist
    )
    binding = compute_cpu_binding(*cpu_bind, cpu_ids, tasks, message.cpus_per_task, layout) if binds else None
    task_cpus = binding.cpu_ids if binding and node_gres.devices else [()] * tasks
    task_cores = [
        sum(1 << core for core, cpus in enumerate(core_cpus) if {*cpus} & {*e}) if e else 0 for e in task_cpus
    ]
    gres_list = credential.job_gres_list if is_launcher else credential.step_gres_list
    return {
        "job_cpu_ids": allocated_cpus(credential, index, core_cpus),
        "job_denied": compute_gres_access(node_gres, credential.job_gres_list, index).denied,
        "cpu_ids": cpu_ids,
        "binding": binding,
        "mem_bind": _mem_bind(message) if binds and message.mem_bind_type else None,
        "gres_access": compute_gres_access(
            node_gres, gres_list, index, task_cores, with_accel_bind(message.tres_bind, message.accel_bind_type)
        ),
    }


def _io_fields(
    message: LaunchTasks, host: str, version: int, node_id: int, task_ids: tuple[int, ...]
) -> dict[str, Any]:
    """Return the `SrunSpec` fields for the tasks' input and output."""
    if message.flags & LaunchFlag.PTY:  # Only task 0 is connected, with stderr merged into stdout.
        message.ifname = message.ofname = message.efname = "0"
    outputs = _task_files(message.ofname, task_ids, message.ntasks)
    errors = _task_files(message.efname, task_ids, message.ntasks)
    return {
        "srun": _srun_address(message, host, version, node_id, outputs.count(None), errors.count(None)),
        "std_in": _task_files(message.ifname, task_ids, message.ntasks),
        "std_out": outputs,
        "std_err": errors,
        "open_mode": OpenMode(message.open_mode) if message.open_mode in tuple(OpenMode) else OpenMode.DEFAULT,
        "label_width": len(str(message.ntasks - 1)) if message.flags & LaunchFlag.LABEL_IO else 0,
        "terminal": _terminal(message) if message.flags & LaunchFlag.PTY else None,
        "is_unbuffered": not message.flags & LaunchFlag.BUFFERED_IO,
    }


def _option_fields(message: LaunchTasks, version: int) -> dict[str, Any]:
    """Return the `SrunSpec` fields that are copied directly from srun's request."""
    return {
        "is_multi_prog": bool(message.flags & LaunchFlag.MULTI_PROG),
        "environment": tuple(drop_none(message.env)),
        "work_dir": message.cwd or "/tmp",  # noqa: S108  # Same default as in Slurm.
        "kills_on_bad_exit": bool(message.flags & LaunchFlag.LOCAL_IO and message.flags & LaunchFlag.KILL_ON_BAD_EXIT),
        "container": message.container or "",
        "tres_bind": message.tres_bind or "",
        "tres_freq": message.tres_freq or "",
        "first_task": 0 if message.het_job_task_offset == NO_VAL else message.het_job_task_offset,
        "first_node": 0 if message.het_job_node_offset == NO_VAL else message.het_job_node_offset,
        "het_job_id": 0 if message.het_job_id == NO_VAL else message.het_job_id,
        "task_prolog": message.task_prolog or "",
        "task_epilog": message.task_epilog or "",
        "oom_kill_step": message.oom_kill_step if version >= Version.V24_11 else None,
    }


def _srun_address(
    message: LaunchTasks, host: str, version: int, node_id: int, outputs: int, errors: int
) -> SrunAddress:
    """Return srun's ports for this node, with the I/O init message that announces the stream counts."""
    io_init = IoInit(
        version, node_id, outputs, 0 if message.flags & LaunchFlag.PTY else errors, get_io_key(message.cred)
    )
    return SrunAddress(
        host=host,
        io_port=message.io_port[node_id % len(message.io_port)],
        resp_port=message.resp_port[node_id % len(message.resp_port)],
        version=version,
        io_init=encode_init(io_init),
    )


def requested_mpi_type(message: LaunchTasks) -> str:
    """Return the step's MPI type without its version suffix: none, pmi2, pmix or an unsupported name."""
    return (
        parse_submitted_environment(drop_none(message.env)).variables.get("SLURM_MPI_TYPE", "none").partition("_v")[0]
    )


def _step_node_index(credential: CredentialBody, node_name: str) -> int:
    """Return this node's index among the step's nodes in the credential."""
    nodes = expand(credential.step_hostlist or node_name)
    return nodes.index(node_name) if node_name in nodes else 0


def _pmix_layout(message: LaunchTasks, nodes: list[str], addresses: Mapping[str, tuple[str, int]]) -> PmixLayout:
    """Return a step's nodes and ranks for PMIx, with its first node's address and a shared secret.

    `addresses` maps node names to (host, port). The secret is derived from the step's credential.
    """
    return PmixLayout(
        nodes=nodes,
        ranks=[node.global_task_ids for node in message.node_tasks],
        hosts=[addresses[name][0] if name in addresses else name for name in nodes],
        hub=addresses[nodes[0]][0] if nodes[0] in addresses else nodes[0],
        secret=hashlib.sha256(os.fsencode(get_io_key(message.cred) or b"")).hexdigest(),
    )


def _mem_bind(message: LaunchTasks) -> MemBindRequest:
    """Decode srun's --mem-bind option from a task launch request."""
    flags = message.mem_bind_type
    return MemBindRequest(
        kind=next((kind for flag, kind in _MEMORY_KINDS.items() if flags & flag), "NONE"),
        listed=message.mem_bind or "",
        prefers=bool(flags & MemBind.PREFER),
        is_verbose=bool(flags & MemBind.VERBOSE),
    )


def _cpus_on_node(credential: CredentialBody, index: int) -> int:
    """Return the step's CPU count on a node: the job's CPUs scaled by the step's share of the cores."""
    job_cpus = _run_length_value(credential.cpu_array, credential.cpu_array_reps, index) or 1
    (job_cores, _), (step_cores, _) = (
        allocated_cores(credential, index, for_step=for_step) for for_step in (False, True)
    )
    return max(1, job_cpus * step_cores.bit_count() // job_cores.bit_count()) if step_cores and job_cores else job_cpus


def _io_filenames(message: LaunchTasks) -> list[str]:
    """Return a launch request's stdin, stdout and stderr filename patterns, with "" for unset ones."""
    return [name or "" for name in (message.ifname, message.ofname, message.efname)]


def _terminal(message: LaunchTasks) -> Terminal:
    """Return the window size and resize port that `srun --pty` passes in the environment."""
    variables = parse_submitted_environment(drop_none(message.env)).variables
    sizes = (variables.get(f"SLURM_PTY_{name}", "") for name in ("WIN_COL", "WIN_ROW", "PORT"))
    columns, rows, port = (int(text) & 0xFFFF if text.isdecimal() and len(text) < _MAX_DIGITS else 0 for text in sizes)
    return Terminal(columns=columns, rows=rows, port=port)


def _pmi_address(message: LaunchTasks) -> PmiAddress | None:
    """Return srun's PMI-2 settings from the environment, or None if it gave no valid port."""
    variables = parse_submitted_environment(drop_none(message.env)).variables
    port = variables.get("SLURM_PMI2_SRUN_PORT", "")
    if not port.isdecimal() or len(port) >= _MAX_DIGITS:
        return None
    return PmiAddress(
        port=int(port) & 0xFFFF,
        mapping=variables.get("SLURM_PMI2_PROC_MAPPING", ""),
        size=sum(map(len, message.het_job_tids or ())) or message.ntasks,
    )


def _task_files(name: str | None, task_ids: Sequence[int], ntasks: int) -> tuple[str | None, ...]:
    """Return each task's file for one stream, with None for a stream that goes to srun.

    If `name` is a task ID, only that task is connected to srun and the others use /dev/null.
    """
    if name and name.isdecimal() and name.isascii() and int(name) < ntasks:
        return tuple(None if task_id == int(name) else "/dev/null" for task_id in task_ids)
    return (name or None,) * len(task_ids)


def _run_length_value(values: Sequence[int], repetitions: Sequence[int], index: int) -> int:
    """Return an element of a run-length encoded list: the last if it is too short, or 0 if it is empty."""
    expanded = expand_counts(values, repetitions)
    return expanded[min(index, len(expanded) - 1)] if expanded else 0
