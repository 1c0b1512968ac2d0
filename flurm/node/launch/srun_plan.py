"""Conversion of an `SrunSpec` into a stepd plan, including each task's environment.

srun sends most of the environment. This module adds the variables that slurmstepd was observed to add.
"""

import base64

import msgspec

from flurm.node import scratch
from flurm.node.launch.plan import StepdSettings, common_plan, resolve_user
from flurm.node.launch.plan_types import PmiSection, SrunPlan, SrunSection, TaskPlan
from flurm.node.launch.rendezvous import with_rendezvous
from flurm.node.launch.srun_spec import PmiAddress, SrunSpec
from flurm.node.login_env import extend_path
from flurm.slurm.launch import environment, filenames
from flurm.slurm.launch.spec import LaunchSpec
from protocol.stdio import decode_init, encode_init

_PMI2_PREFIX = "SLURM_PMI2_"
"""The prefix of variables that srun sends for the node, not for the tasks."""


def make_srun_plan(spec: SrunSpec, node_name: str, host: str, cgroup_root: str, programs: StepdSettings) -> SrunPlan:
    """Build the stepd plan for an srun step. Raises `LaunchRefusedError` if flurmd may not run it."""
    spec = resolve_user(spec)
    submitted = environment.parse_submitted_environment(spec.environment)
    filename_spec = filenames.srun_filename_spec(
        spec.job_id, spec.step_id, spec.user_name, submitted.variables, spec.node_id
    )
    variables = _step_environment(spec, submitted, node_name, programs.slurm_conf)
    variables = with_rendezvous(variables, spec.run, spec.node_id)
    return {
        # First, so that a container's entry overrides it.
        "scratch": scratch.new_path() if spec.pmix or spec.display else None,
        **common_plan(spec, submitted, node_name, cgroup_root, programs),
        "het_job_id": spec.het_job_id,
        "plus_part": spec.key.component_suffix,
        "node_id": spec.node_id,
        "is_first_node": spec.first_node + spec.node_id == 0,
        "environment": spec.gres_access.inherit(extend_path(variables, programs.command_dir)),
        "job_memory_mib": spec.job_memory_mib,
        "job_cpu_ids": list(spec.job_cpu_ids),
        "job_denied": list(spec.job_denied),
        "login": False,
        "work_dir": spec.work_dir,
        "argv": list(spec.argv),
        "is_multi_prog": spec.is_multi_prog,
        "task_prolog": spec.task_prolog,
        "task_epilog": spec.task_epilog,
        "tasks": [_task_plan(spec, filename_spec, local_id, host, node_name) for local_id in range(len(spec.task_ids))],
        "mem_bind": spec.mem_bind.to_plan() if spec.mem_bind else None,
        "display": spec.display.to_plan() if spec.display else None,
        "srun": _srun_section(spec, node_name),
    }


def sattach_io_init(plan: SrunPlan, version: int, key: bytes | str | None) -> bytes:
    """Return the step's I/O init message, re-encoded with an sattach's protocol version and key."""
    io_init = decode_init(base64.b64decode(plan["srun"]["opening"]))
    return encode_init(msgspec.structs.replace(io_init, version=version, io_key=key))


def _srun_section(spec: SrunSpec, node_name: str) -> SrunSection:
    """Return the plan's "srun" section: srun's address and its options for the stepd."""
    srun = spec.srun
    return {
        "host": srun.host,
        "io_port": srun.io_port,
        "resp_port": srun.resp_port,
        "version": srun.version,
        "pin": srun.pin,
        "opening": base64.b64encode(srun.io_init).decode(),
        "is_unbuffered": spec.is_unbuffered,
        "pmi": _pmi_section(spec, spec.pmi, node_name) if spec.pmi else None,
        "pmix": spec.pmix.to_plan() if spec.pmix else None,
        "terminal": spec.terminal.to_plan() if spec.terminal else None,
        "kills_on_bad_exit": spec.kills_on_bad_exit,
        "grace_s": spec.kill_wait_s,
    }


def _step_environment(
    spec: SrunSpec, submitted: environment.SubmittedEnvironment, node_name: str, slurm_conf: str
) -> dict[str, str]:
    """Return the environment shared by all of the step's tasks on this node."""
    added = {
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
    added |= {name: value for name, value in optional.items() if value}
    sent = {name: value for name, value in submitted.variables.items() if not name.startswith(_PMI2_PREFIX)}
    if sent.get("SLURM_MPI_TYPE") == "none":
        del sent["SLURM_MPI_TYPE"]
    return sent | added


def _pmi_section(spec: SrunSpec, pmi: PmiAddress, node_name: str) -> PmiSection:
    """Return the settings for the step's PMI server."""
    return {
        "host": spec.srun.host,
        "job": f"{spec.het_job_id or spec.job_id}.{spec.step_id}",
        "node": node_name,
        "node_id": spec.first_node + spec.node_id,
        "tasks": len(spec.task_ids),
        "port": pmi.port,
        "pin": spec.srun.pin,
        "mapping": pmi.mapping,
        "size": pmi.size,
    }


def _task_plan(spec: SrunSpec, filename_spec: LaunchSpec, local_id: int, host: str, node_name: str) -> TaskPlan:
    """Return one task's part of the plan: its files, binding and task-specific variables."""
    rank = spec.first_task + spec.task_ids[local_id]
    task_env = {"SLURM_LOCALID": str(local_id), "SLURM_PROCID": str(rank)}
    if local_id == 0:
        # Slurm's default.
        task_env["TMPDIR"] = environment.parse_submitted_environment(spec.environment).variables.get("TMPDIR", "/tmp")  # noqa: S108
    binding: TaskPlan = {}
    if spec.binding is not None:
        task_env |= spec.binding.variables
        binding["cpu_ids"] = list(spec.binding.cpu_ids[local_id])
        if spec.binding.is_verbose:
            binding["notice"] = spec.binding.verbose_message(node_name, spec.task_ids[local_id], local_id)
    task_env |= spec.gres_access.variables[local_id % len(spec.gres_access.variables)]
    if any(spec.gres_access.notices):
        binding["notice"] = f"{binding.get('notice', '')}\n{spec.gres_access.notices[local_id]}".strip()
    stdin, stdout, stderr = (
        pattern and filenames.expand_filename(pattern, filename_spec, host, rank)
        for pattern in (spec.std_in[local_id], spec.std_out[local_id], spec.std_err[local_id])
    )
    return {
        "id": spec.task_ids[local_id],
        **binding,
        **_label_entries(spec, local_id),
        "environment": task_env,
        "has_terminal": spec.terminal is not None and spec.task_ids[local_id] == 0,
        "stdin": stdin,
        "stdout": stdout,
        "stderr": stderr,
    }


def _label_entries(spec: SrunSpec, local_id: int) -> TaskPlan:
    """Return a task's `srun --label` prefix and the descriptors of its output files that need it.

    The result is empty if none does. srun itself labels the streams that are sent to it.
    """
    files = enumerate((spec.std_out[local_id], spec.std_err[local_id]), 1)
    labelled = [fd for fd, name in files if spec.label_width and name not in (None, "/dev/null")]
    return (
        {"labelled": labelled, "label": f"{spec.first_task + spec.task_ids[local_id]:{spec.label_width}}: "}
        if labelled
        else {}
    )
