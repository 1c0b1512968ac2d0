"""From the wire's REQUEST_LAUNCH_TASKS to an `SrunSpec`.

Who the step is of, which job and step it is, and how much of the node it has is what the credential says. Of the
request counts what its sender may choose: which of the step's tasks run where, and all about their programs.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping, Sequence
from typing import Any

from flurm.node.cards.granted import NO_EQUIPMENT, Equipment, sight_of
from flurm.node.cpu_bind import Layout, bind
from flurm.node.environment import expand_counts, read_submitted
from flurm.node.filenames import LONGEST_NAME
from flurm.node.from_wire import allocated_cores, allocated_cpus, owner_of, present
from flurm.node.inventory import sockets_and_domains
from flurm.node.spec import OpenMode
from flurm.node.srun_spec import MemoryWish, PmiAddress, PmixPlace, SrunAddress, SrunSpec, Terminal
from protocol.constants import NO_VAL, CpuBindType, LaunchFlag, MemBind, SpecialStep
from protocol.credential import io_key
from protocol.errors import DecodeError
from protocol.hostlist import count, expand
from protocol.messages.credentials import CredentialBody
from protocol.messages.launch import LaunchTasks
from protocol.stdio import IoInit, encode_init
from protocol.versions import Version

__all__ = ["mpi_of", "srun_spec"]

_MOST_DIGITS = 6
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
    equipment: Equipment = NO_EQUIPMENT,
) -> SrunSpec:
    """What this node shall run for the srun on `host`; raises DecodeError where the request contradicts itself,
    CpuBindError where its tasks cannot be bound as it wants, and CardsDiffer."""
    if message.flags & LaunchFlag.LOCAL_IO:
        message.io_port = message.resp_port = [0]
    nodes = _nodes(message, credential, node_name)
    node_id = nodes.index(node_name)
    task_ids = tuple(message.node_tasks[node_id].global_task_ids)
    argv = tuple(present(message.argv))
    if not argv or not task_ids or max(map(len, _names(message))) > LONGEST_NAME:
        raise DecodeError(
            "LaunchTasks", "argv", None, "the request has no program, has no task, or has a file name that is too long"
        )
    own = expand(credential.job_hostlist or node_name)
    index = own.index(node_name) if node_name in own else 0
    return SrunSpec(
        task_ids=task_ids,
        argv=argv,
        node_id=node_id,
        pmi=_pmi(message),
        pmix=_pmix(message, nodes, addresses) if mpi_of(message) == "pmix" else None,
        kill_wait_s=kill_wait_s,
        **_granted(credential, index, node_name),
        **_placed(message, credential, index, len(task_ids), core_cpus, equipment),
        **_streams(message, host, version, node_id, task_ids),
        **_wishes(message, version),
    )


def _nodes(message: LaunchTasks, credential: CredentialBody, node_name: str) -> list[str]:
    """Those of the step. Raises DecodeError where this one has no tasks, or srun no ports."""
    named = message.complete_nodelist or credential.step_hostlist or ""
    nodes = expand(named) if count(named) == len(message.node_tasks) else []
    if node_name not in nodes or not (message.io_port and message.resp_port):
        raise DecodeError(
            "LaunchTasks",
            "complete_nodelist",
            None,
            f"the step launch request has no tasks for {node_name}, the node that received it",
        )
    return nodes


def _granted(credential: CredentialBody, index: int, node_name: str) -> dict[str, Any]:
    """Whose step it is and how much it has, here on the job's node of that index."""
    identity, (uid, gid) = credential.id, owner_of(credential)
    of_job = _at(credential.job_mem_alloc, credential.job_mem_alloc_rep_count, index)
    of_step = _at(credential.step_mem_alloc, credential.step_mem_alloc_rep_count, _place(credential, node_name))
    return {
        "job_id": credential.step_id.job_id,
        "step_id": credential.step_id.step_id,
        "part": credential.step_id.step_het_comp,
        "restart_count": credential.job_restart_cnt,
        "uid": uid,
        "gid": gid,
        "gids": tuple(credential.gids or identity.gids),
        "user_name": credential.pw_name or identity.pw_name or "",
        "home": credential.pw_dir or identity.pw_dir or "",
        "shell": credential.pw_shell or identity.pw_shell or "",
        "cpus_on_node": _cpus_on_node(credential, index),
        "job_memory_mib": of_job,
        "memory_mib": of_step or of_job,
        "start_s": credential.job_start_time,
        "end_s": credential.job_end_time,
    }


def _placed(
    message: LaunchTasks,
    credential: CredentialBody,
    index: int,
    tasks: int,
    core_cpus: Sequence[Sequence[int]],
    equipment: Equipment,
) -> dict[str, Any]:
    """The CPUs, memory and cards of each task."""
    cpu_ids = allocated_cpus(credential, index, core_cpus, of_step=True)
    is_launcher = credential.step_id.step_id == SpecialStep.INTERACTIVE or message.flags & LaunchFlag.EXT_LAUNCHER
    binds = cpu_ids and not is_launcher  # what that starts would take its binding for a wish
    one_thread = CpuBindType.ONE_THREAD_PER_CORE if message.threads_per_core == 1 else 0
    wish = (message.cpu_bind_type | one_thread, message.cpu_bind or "")
    layout = Layout(
        core_cpus, *sockets_and_domains(tuple(cpu for core in core_cpus for cpu in core)), message.task_dist
    )
    binding = bind(*wish, cpu_ids, tasks, message.cpus_per_task, layout) if binds else None
    on_cpus = binding.cpu_ids if binding and equipment.cards else [()] * tasks
    on_cores = [sum(1 << core for core, cpus in enumerate(core_cpus) if {*cpus} & {*e}) if e else 0 for e in on_cpus]
    cards = credential.job_gres_list if is_launcher else credential.step_gres_list
    return {
        "cpu_ids": cpu_ids,
        "binding": binding,
        "mem_bind": _mem_bind(message) if binds and message.mem_bind_type else None,
        "sight": sight_of(equipment, cards, index, on_cores, message.tres_bind),
    }


def _streams(message: LaunchTasks, host: str, version: int, node_id: int, task_ids: tuple[int, ...]) -> dict[str, Any]:
    """Where each task reads and writes."""
    if message.flags & LaunchFlag.PTY:  # the first task alone, and its errors are output
        message.ifname = message.ofname = message.efname = "0"
    outputs = _files(message.ofname, task_ids, message.ntasks)
    errors = _files(message.efname, task_ids, message.ntasks)
    return {
        "srun": _srun(message, host, version, node_id, outputs.count(None), errors.count(None)),
        "std_in": _files(message.ifname, task_ids, message.ntasks),
        "std_out": outputs,
        "std_err": errors,
        "open_mode": OpenMode(message.open_mode) if message.open_mode in tuple(OpenMode) else OpenMode.DEFAULT,
        "label_width": len(str(message.ntasks - 1)) if message.flags & LaunchFlag.LABEL_IO else 0,
        "terminal": _terminal(message) if message.flags & LaunchFlag.PTY else None,
        "is_unbuffered": not message.flags & LaunchFlag.BUFFERED_IO,
    }


def _wishes(message: LaunchTasks, version: int) -> dict[str, Any]:
    """What is taken as srun says it."""
    return {
        "is_multi_prog": bool(message.flags & LaunchFlag.MULTI_PROG),
        "environment": tuple(present(message.env)),
        "work_dir": message.cwd or "/tmp",  # noqa: S108 the user's, as in Slurm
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


def _srun(message: LaunchTasks, host: str, version: int, node_id: int, outputs: int, errors: int) -> SrunAddress:
    """Where srun waits for so many streams of this node."""
    opening = IoInit(version, node_id, outputs, 0 if message.flags & LaunchFlag.PTY else errors, io_key(message.cred))
    return SrunAddress(
        host=host,
        io_port=message.io_port[node_id % len(message.io_port)],
        resp_port=message.resp_port[node_id % len(message.resp_port)],
        version=version,
        opening=encode_init(opening),
    )


def mpi_of(message: LaunchTasks) -> str:
    """How the tasks want to find each other: none, pmi2, pmix, or in a way that is not known here."""
    return read_submitted(present(message.env)).variables.get("SLURM_MPI_TYPE", "none").partition("_v")[0]


def _place(credential: CredentialBody, node_name: str) -> int:
    """Which of its step's nodes this one is, by the controller's word."""
    nodes = expand(credential.step_hostlist or node_name)
    return nodes.index(node_name) if node_name in nodes else 0


def _pmix(message: LaunchTasks, nodes: list[str], addresses: Mapping[str, tuple[str, int]]) -> PmixPlace:
    return PmixPlace(
        nodes=nodes,
        ranks=[each.global_task_ids for each in message.node_tasks],
        hub=addresses[nodes[0]][0] if nodes[0] in addresses else nodes[0],
        secret=hashlib.sha256(os.fsencode(io_key(message.cred) or b"")).hexdigest(),
    )


def _mem_bind(message: LaunchTasks) -> MemoryWish:
    wish = message.mem_bind_type
    return MemoryWish(
        kind=next((kind for flag, kind in _MEMORY_KINDS.items() if wish & flag), "NONE"),
        listed=message.mem_bind or "",
        prefers=bool(wish & MemBind.PREFER),
        is_verbose=bool(wish & MemBind.VERBOSE),
    )


def _cpus_on_node(credential: CredentialBody, index: int) -> int:
    """The CPUs of the step on the job's node of that index: of the job's as many as it has of the cores."""
    of_job = _at(credential.cpu_array, credential.cpu_array_reps, index) or 1
    (all_cores, _), (own, _) = (allocated_cores(credential, index, of_step=of_step) for of_step in (False, True))
    return max(1, of_job * own.bit_count() // all_cores.bit_count()) if own and all_cores else of_job


def _names(message: LaunchTasks) -> list[str]:
    return [name or "" for name in (message.ifname, message.ofname, message.efname)]


def _terminal(message: LaunchTasks) -> Terminal:
    """srun tells of its window in the environment."""
    told = read_submitted(present(message.env)).variables
    sizes = (told.get(f"SLURM_PTY_{name}", "") for name in ("WIN_COL", "WIN_ROW", "PORT"))
    columns, rows, port = (int(text) & 0xFFFF if text.isdecimal() and len(text) < _MOST_DIGITS else 0 for text in sizes)
    return Terminal(columns=columns, rows=rows, port=port)


def _pmi(message: LaunchTasks) -> PmiAddress | None:
    told = read_submitted(present(message.env)).variables
    port = told.get("SLURM_PMI2_SRUN_PORT", "")
    if not port.isdecimal() or len(port) >= _MOST_DIGITS:
        return None
    return PmiAddress(
        port=int(port) & 0xFFFF,
        mapping=told.get("SLURM_PMI2_PROC_MAPPING", ""),
        size=sum(map(len, message.het_job_tids or ())) or message.ntasks,
    )


def _files(name: str | None, task_ids: Sequence[int], ntasks: int) -> tuple[str | None, ...]:
    """Where each task reads or writes, None for srun. The number of a task means that srun has that task's alone."""
    if name and name.isdecimal() and name.isascii() and int(name) < ntasks:
        return tuple(None if task_id == int(name) else "/dev/null" for task_id in task_ids)
    return (name or None,) * len(task_ids)


def _at(values: Sequence[int], repetitions: Sequence[int], index: int) -> int:
    """A value of a run-length coded list, the last where it is too short; 0 where it is empty."""
    given = expand_counts(values, repetitions)
    return given[min(index, len(given) - 1)] if given else 0
