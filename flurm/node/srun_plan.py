"""From an `SrunSpec` to the plan that the step's manager carries out, and the environment that each task has.

What srun sends has most of it; what real slurmstepd was seen to add is added here.
"""

from __future__ import annotations

import base64
from typing import Any

import msgspec

from flurm.node import environment, filenames, scratch
from flurm.node.plan import StepPrograms, common_plan, complete_user
from flurm.node.spec import LaunchSpec
from flurm.node.srun_spec import PmiAddress, SrunSpec
from protocol.stdio import decode_init, encode_init

__all__ = ["make_srun_plan", "opening_for"]

_FOR_MPI = "SLURM_PMI2_"
"""What srun tells the node alone."""


def make_srun_plan(
    spec: SrunSpec, node_name: str, host: str, cgroup_root: str, programs: StepPrograms
) -> dict[str, Any]:
    """The plan of a step of srun on this node; raises `LaunchRefusedError` where this daemon may not run it."""
    spec = complete_user(spec)
    submitted = environment.read_submitted(spec.environment)
    names = filenames.names_in(spec.job_id, spec.step_id, spec.user_name, submitted.variables, spec.node_id)
    return {
        "scratch": (spec.pmix or spec.display) and scratch.new_name(),  # first: a container brings its own
        **common_plan(spec, submitted, node_name, cgroup_root, programs),
        "het_job_id": spec.het_job_id,
        "plus_part": spec.key.plus_part,
        "node_id": spec.node_id,
        "environment": spec.sight.inherited(_environment(spec, submitted, node_name, programs.slurm_conf)),
        "job_memory_mib": spec.job_memory_mib,
        "login": False,
        "work_dir": spec.work_dir,
        "argv": list(spec.argv),
        "is_multi_prog": spec.is_multi_prog,
        "task_prolog": spec.task_prolog,
        "task_epilog": spec.task_epilog,
        "tasks": [_task(spec, names, local, host, node_name) for local in range(len(spec.task_ids))],
        "mem_bind": spec.mem_bind and msgspec.structs.asdict(spec.mem_bind),
        "display": spec.display and msgspec.structs.asdict(spec.display),
        "srun": _srun(spec, node_name),
    }


def opening_for(plan: dict[str, Any], version: int, key: bytes | str | None) -> bytes:
    """What an sattach is told first: the same as srun, in its own version and with its own key."""
    told = decode_init(base64.b64decode(plan["srun"]["opening"]))
    return encode_init(msgspec.structs.replace(told, version=version, io_key=key))


def _srun(spec: SrunSpec, node_name: str) -> dict[str, Any]:
    """Where srun listens, and what it wants of the step's manager."""
    srun = spec.srun
    return {
        "host": srun.host,
        "io_port": srun.io_port,
        "resp_port": srun.resp_port,
        "version": srun.version,
        "opening": base64.b64encode(srun.opening).decode(),
        "is_unbuffered": spec.is_unbuffered,
        "pmi": spec.pmi and _pmi(spec, spec.pmi, node_name),
        "pmix": spec.pmix and msgspec.structs.asdict(spec.pmix),
        "terminal": spec.terminal and msgspec.structs.asdict(spec.terminal),
        "kills_on_bad_exit": spec.kills_on_bad_exit,
        "grace_s": spec.kill_wait_s,
    }


def _environment(spec: SrunSpec, submitted: environment.Submitted, node_name: str, slurm_conf: str) -> dict[str, str]:
    """What all tasks of the node have in common."""
    own = {
        "SLURMD_NODENAME": node_name,
        "SLURM_CPUS_ON_NODE": str(spec.cpus_on_node),
        "SLURM_GTIDS": ",".join(str(spec.first_task + task_id) for task_id in spec.task_ids),
        "SLURM_JOB_GID": str(spec.gid),
        "SLURM_JOB_UID": str(spec.uid),
        "SLURM_JOB_USER": spec.user_name,
        "SLURM_LAUNCH_NODE_IPADDR": spec.srun.host,
        "SLURM_NODEID": str(spec.first_node + spec.node_id),
        "SLURM_SRUN_COMM_HOST": spec.srun.host,
        "SLURM_TOPOLOGY_ADDR": node_name,
        "SLURM_TOPOLOGY_ADDR_PATTERN": "node",
    }
    optional = {
        "SLURMD_TRES_BIND": spec.tres_bind,
        "SLURMD_TRES_FREQ": spec.tres_freq,
        "SLURM_CONF": slurm_conf,
        "SLURM_JOB_END_TIME": str(spec.end_s or ""),
        "SLURM_JOB_START_TIME": str(spec.start_s or ""),
        "SLURM_OOM_KILL_STEP": "" if spec.oom_kill_step is None else str(int(spec.oom_kill_step)),
        "SLURM_UMASK": "" if submitted.umask is None else f"{submitted.umask:04o}",
    }
    own |= {name: value for name, value in optional.items() if value}
    sent = {name: value for name, value in submitted.variables.items() if not name.startswith(_FOR_MPI)}
    if sent.get("SLURM_MPI_TYPE") == "none":
        del sent["SLURM_MPI_TYPE"]
    return sent | own


def _pmi(spec: SrunSpec, pmi: PmiAddress, node_name: str) -> dict[str, Any]:
    """What the step's PMI server goes by (see flurm.node.pmi)."""
    place = {"node": node_name, "node_id": spec.first_node + spec.node_id, "tasks": len(spec.task_ids)}
    return {
        "host": spec.srun.host,
        "job": f"{spec.het_job_id or spec.job_id}.{spec.step_id}",
        **place,
        **msgspec.structs.asdict(pmi),
    }


def _task(spec: SrunSpec, names: LaunchSpec, local: int, host: str, node_name: str) -> dict[str, Any]:
    """What one task reads and writes, and what its environment has of its own."""
    files = {"stdin": spec.std_in[local], "stdout": spec.std_out[local], "stderr": spec.std_err[local]}
    rank = spec.first_task + spec.task_ids[local]
    own = {"SLURM_LOCALID": str(local), "SLURM_PROCID": str(rank)}
    if local == 0:
        own["TMPDIR"] = environment.read_submitted(spec.environment).variables.get("TMPDIR", "/tmp")  # noqa: S108 the user's
    bound: dict[str, Any] = {}
    if spec.binding is not None:
        own |= spec.binding.variables
        bound["cpu_ids"] = spec.binding.cpu_ids[local]
        if spec.binding.is_verbose:
            bound["notice"] = spec.binding.notice(node_name, spec.task_ids[local], local)
    own |= spec.sight.variables[local % len(spec.sight.variables)]
    if any(spec.sight.notices):
        bound["notice"] = f"{bound.get('notice', '')}\n{spec.sight.notices[local]}".strip()
    return {
        "id": spec.task_ids[local],
        **bound,
        **_labels(spec, local),
        "environment": own,
        "has_terminal": spec.terminal is not None and spec.task_ids[local] == 0,
        **{name: each and filenames.expand(each, names, host, rank) for name, each in files.items()},
    }


def _labels(spec: SrunSpec, local: int) -> dict[str, Any]:
    """Which of a task's streams are labelled here, and how: those in files. The others srun labels."""
    files = enumerate((spec.std_out[local], spec.std_err[local]), 1)
    labelled = [handle for handle, name in files if spec.label_width and name not in (None, "/dev/null")]
    return (
        {"labelled": labelled, "label": f"{spec.first_task + spec.task_ids[local]:{spec.label_width}}: "}
        if labelled
        else {}
    )
