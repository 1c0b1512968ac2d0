"""The arguments, environment and user of the programs that the controller runs.

PrologSlurmctld, EpilogSlurmctld and MailProg get only the job's Slurm variables (slurm.conf(5), "Prolog and Epilog
Scripts"): those observed from slurmctld 22.05, the start time, end time and oversubscription of 24.11, and
SLURM_JOB_EXCLUSIVE of 26.05. A trigger's program gets its user's environment. Power saving programs get the
controller's PATH.
"""

import os
import shlex
from pathlib import Path
from typing import Any

from flurm.bridge.configure import DEFAULT_MAIL_PROGRAM
from flurm.bridge.info.requested import SPLIT_SHARING_MODES, job_sharing_mode
from flurm.bridge.info.resources import cpu_groups
from flurm.bridge.nodes.power_saving import oversubscribe_name, resume_file
from flurm.config.power_actions import find_stored_action
from flurm.config.records import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job, ProgramRun
from flurm.core.scripts.prolog_epilog import MAIL, POWER, REBOOT, RESERVATION, RESUME, TRIGGER
from flurm.slurm.local_accounts import local_gid_of, local_uid_of
from flurm.slurm.sanitize import restore_text
from protocol.constants import JobExclusive
from protocol.hostlist import expand, fold, fold_sorted
from protocol.spank import sanitize_control_env

_FALLBACK_MAIL_PROGRAM = "/usr/bin/mail"


def build_script_request(run: ProgramRun, index: int, cluster: Cluster, config: Config) -> dict[str, Any]:
    """Build the request to execute a controller-side program such as PrologSlurmctld or MailProg.

    It gives the script runner (`flurm.controller.scripts.scriptd`) the arguments, environment, user and time limit for
    `run.programs[index]`.
    """
    environment, names = _job_variables(run.job, cluster) if run.job is not None else ({}, {})
    environment |= dict(run.variables)
    power = cluster.settings.power
    # ResumeProgram stands in for a missing RebootProgram.
    is_power_program = run.kind in POWER or (
        run.kind == REBOOT and power is not None and run.programs == (power.resume_program,)
    )
    action = find_stored_action(config, run.programs[index]) if run.kind in (REBOOT, *POWER) else None
    argv = action.argv if action else _program_argv(run, index)
    if (action or is_power_program or run.kind in (TRIGGER, RESERVATION)) and config.slurm_conf:
        environment["SLURM_CONF"] = config.slurm_conf
    if action or is_power_program:
        run = run.with_(
            arguments=(fold(expand(run.arguments[0])), *run.arguments[1:])
        )  # Use Slurm's hostlist notation.
        environment["PATH"] = os.environ.get("PATH", os.defpath)
    return {
        "run": run.id,
        "argv": [_to_c_string(arg) for arg in (*argv, *run.arguments)],
        "env": {name: _to_c_string(value) for name, value in environment.items()},
        "names": names,
        "files": {"SLURM_RESUME_FILE": resume_file(cluster, run.arguments[0])} if run.kind == RESUME else {},
        "uid": cluster.settings.slurm_user_id if run.user_id is None else local_uid_of(run.user_id),
        "login": run.kind == TRIGGER,
        "limit_s": run.limit_s,
    }


def _to_c_string(text: str) -> str:
    """Return a string with its original bytes, truncated at the first NUL.

    A NUL would prevent the program from starting, which would let a user skip EpilogSlurmctld.
    """
    return restore_text(text.partition("\0")[0])


def _program_argv(run: ProgramRun, index: int) -> list[str]:
    """Return the command of the controller-side program `run.programs[index]`, without `run.arguments`.

    A trigger's program is split into words. The default MailProg falls back to /usr/bin/mail if it does not exist.
    """
    text = run.programs[index]
    if run.kind == TRIGGER:
        try:
            return shlex.split(text) or [text]
        except ValueError:
            return text.split()
    if run.kind == MAIL and text == DEFAULT_MAIL_PROGRAM and not Path(text).exists():
        return [_FALLBACK_MAIL_PROGRAM]
    return [text]


def _job_variables(job: Job, cluster: Cluster) -> tuple[dict[str, str], dict[str, tuple[str, int]]]:
    """Return a job's environment for PrologSlurmctld, EpilogSlurmctld and MailProg, in two parts.

    The first has the finished variables. The second maps each variable whose user or group name is still to be looked
    up to ("user" or "group", ID).
    """
    spec, script = job.spec, job.script
    variables: dict[str, object] = {
        **sanitize_control_env(spec.spank_environment),
        "SLURM_CLUSTER_NAME": cluster.settings.cluster_name,
        "SLURM_JOB_ACCOUNT": spec.account or "(null)",
        "SLURM_JOB_COMMENT": script.comment,
        "SLURM_JOB_CONSTRAINTS": job.features,
        "SLURM_JOB_END_TIME": job.end_s or None,
        "SLURM_JOB_EXCLUSIVE": _exclusive_mode_name(job, cluster),
        "SLURM_JOB_EXTRA": script.extra,
        "SLURM_JOB_GID": local_gid_of(spec.group_id),
        "SLURM_JOB_ID": job.id,
        "SLURM_JOBID": job.id,
        "SLURM_JOB_LICENSES": spec.licenses,
        "SLURM_JOB_NAME": script.name,
        "SLURM_JOB_NODELIST": fold(_ordered_node_names(job, cluster)) if job.node_names else "(null)",
        "SLURM_JOB_OVERSUBSCRIBE": oversubscribe_name(job, cluster),
        "SLURM_JOB_PARTITION": job.partition,
        "SLURM_JOB_QOS": spec.qos,
        "SLURM_JOB_RESERVATION": spec.reservation,
        "SLURM_JOB_RESTART_COUNT": job.restarts,
        "SLURM_JOB_START_TIME": job.start_s if job.end_s else None,
        "SLURM_JOB_STDERR": _resolve_in_work_dir(job, script.std_err),
        "SLURM_JOB_STDIN": _resolve_in_work_dir(job, script.std_in or ("/dev/null" if script.digest else None)),
        "SLURM_JOB_STDOUT": _resolve_in_work_dir(job, script.std_out),
        "SLURM_JOB_UID": local_uid_of(spec.user_id),
        "SLURM_JOB_USER": spec.user_name,
        "SLURM_JOB_WORK_DIR": script.work_dir,
        "SLURM_WCKEY": spec.wckey,
        **_allocation_variables(job),
        **_het_job_variables(job, cluster),
        **_array_variables(job),
    }
    names = {"SLURM_JOB_GROUP": ("group", local_gid_of(spec.group_id))}
    if spec.user_name is None:
        names["SLURM_JOB_USER"] = ("user", spec.user_id)
    return {name: str(value) for name, value in variables.items() if value is not None}, names


def _exclusive_mode_name(job: Job, cluster: Cluster) -> str:
    """Return a job's value of SLURM_JOB_EXCLUSIVE, which is `NO` if it is not exclusive."""
    exclusive, _ = SPLIT_SHARING_MODES.get(job_sharing_mode(job, cluster), (0, 0))
    return JobExclusive(exclusive).name if exclusive else "NO"


def _ordered_node_names(job: Job, cluster: Cluster) -> list[str]:
    """Return the job's nodes in the order of SLURM_JOB_CPUS_PER_NODE.

    The job is an earlier snapshot, so the node indices in its allocation may be outdated.
    """
    if not all(name in cluster.nodes for name in job.node_names):
        return list(job.node_names)
    return cluster.names_in(cluster.mask_of(job.node_names))


def _allocation_variables(job: Job) -> dict[str, object]:
    """Return SLURM_JOB_CPUS_PER_NODE and SLURM_JOB_NUM_NODES, or nothing for an unallocated job."""
    if job.allocation is None or not job.node_names:
        return {}
    groups, repetitions = cpu_groups(job)
    cpus = [f"{cpus}(x{times})" if times > 1 else str(cpus) for cpus, times in zip(groups, repetitions, strict=True)]
    return {"SLURM_JOB_CPUS_PER_NODE": ",".join(cpus), "SLURM_JOB_NUM_NODES": len(job.node_names)}


def _het_job_variables(job: Job, cluster: Cluster) -> dict[str, object]:
    """Return the SLURM_HET_JOB_* and legacy SLURM_PACK_JOB_* variables. The leader also gets all nodes."""
    if job.id not in job.het_components:
        return {}
    components = () if job.is_het_follower else filter(None, map(cluster.jobs.get, job.het_components))
    nodes = fold_sorted({name for component in components for name in component.node_names})
    variables = {"ID": job.het_components[0], "OFFSET": job.het_components.index(job.id), "NODELIST": nodes or None}
    return {f"SLURM_{kind}_JOB_{name}": value for kind in ("HET", "PACK") for name, value in variables.items()}


def _array_variables(job: Job) -> dict[str, object]:
    """Return the SLURM_ARRAY_* variables of an array task, unless it is still waiting for nodes."""
    array = job.array
    if array is None or array.task_id is None or (job.state is JobState.PENDING and not job.node_names):
        return {}
    return {
        "SLURM_ARRAY_JOB_ID": array.job_id,
        "SLURM_ARRAY_TASK_COUNT": array.count,
        "SLURM_ARRAY_TASK_ID": array.task_id,
        "SLURM_ARRAY_TASK_MAX": array.highest,
        "SLURM_ARRAY_TASK_MIN": array.lowest,
        "SLURM_ARRAY_TASK_STEP": array.step,
    }


def _resolve_in_work_dir(job: Job, path: str | None) -> str | None:
    """Prefix a relative path with the job's working directory. An empty path gives None."""
    if not path or path.startswith("/"):
        return path or None
    return f"{job.script.work_dir or ''}/{path}"
