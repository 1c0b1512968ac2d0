"""What a program around jobs is given: its words, its environment, and who runs it.

The environment of PrologSlurmctld, EpilogSlurmctld and MailProg is the job's, in Slurm's variables, and nothing else
(slurm.conf(5), Prolog and Epilog Scripts); it is what slurmctld 22.05 was seen to set, three that 24.11 has beside
that (start, end, sharing), and SLURM_JOB_EXCLUSIVE of 26.05. A trigger's program has its user's; those of power saving
have the controller's PATH.
"""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import Any

from flurm.bridge.configure import DEFAULT_MAIL_PROGRAM
from flurm.bridge.nodes.power_saving import resume_file, sharing_word
from flurm.bridge.readable import as_given
from flurm.bridge.shown.requested import SHARED_APART, sharing_of
from flurm.bridge.shown.resources import cpu_groups
from flurm.config.records import Config
from flurm.core.around.programs import MAIL, POWER, RESERVATION, RESUME, TRIGGER
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job, ProgramRun
from protocol.constants import JobExclusive
from protocol.hostlist import expand, fold, fold_sorted
from protocol.spank import control_variables

__all__ = ["order_of"]

_OTHER_MAIL_PROGRAM = "/usr/bin/mail"


def order_of(run: ProgramRun, place: int, cluster: Cluster, config: Config) -> dict[str, Any]:
    """The order to the keeper (actors.programs.keeper) for the `place`-th program of a run."""
    environment, names = _of_job(run.job, cluster) if run.job is not None else ({}, {})
    environment |= dict(run.variables)
    if run.kind in (TRIGGER, RESERVATION, *POWER) and config.slurm_conf:
        environment["SLURM_CONF"] = config.slurm_conf
    if run.kind in POWER:
        run = run.with_(arguments=(fold(expand(run.arguments[0])),))  # in the brackets that Slurm would write
        environment["PATH"] = os.environ.get("PATH", os.defpath)
    return {
        "run": run.id,
        "argv": [_as_c_reads(word) for word in (*_program(run, place), *run.arguments)],
        "env": {name: _as_c_reads(value) for name, value in environment.items()},
        "names": names,
        "files": {"SLURM_RESUME_FILE": resume_file(cluster, run.arguments[0])} if run.kind == RESUME else {},
        "uid": cluster.settings.slurm_user_id if run.user_id is None else run.user_id,
        "login": run.kind == TRIGGER,
        "limit_s": run.limit_s,
    }


def _as_c_reads(text: str) -> str:
    """A text as it came, up to its first NUL: with one nothing runs, and a user could do without an EpilogSlurmctld."""
    return as_given(text.partition("\0")[0])


def _program(run: ProgramRun, place: int) -> list[str]:
    text = run.programs[place]
    if run.kind == TRIGGER:
        try:
            return shlex.split(text) or [text]
        except ValueError:
            return text.split()
    if run.kind == MAIL and text == DEFAULT_MAIL_PROGRAM and not Path(text).exists():
        return [_OTHER_MAIL_PROGRAM]
    return [text]


def _of_job(job: Job, cluster: Cluster) -> tuple[dict[str, str], dict[str, tuple[str, int]]]:
    """The variables of a job, and those whose value is the name of a user or group that is to be looked up."""
    spec, script = job.spec, job.script
    found: dict[str, object] = {
        **control_variables(spec.spank_environment),
        "SLURM_CLUSTER_NAME": cluster.settings.cluster_name,
        "SLURM_JOB_ACCOUNT": spec.account or "(null)",
        "SLURM_JOB_COMMENT": script.comment,
        "SLURM_JOB_CONSTRAINTS": job.features,
        "SLURM_JOB_END_TIME": job.end_s or None,
        "SLURM_JOB_EXCLUSIVE": _exclusive_word(job, cluster),
        "SLURM_JOB_EXTRA": script.extra,
        "SLURM_JOB_GID": spec.group_id,
        "SLURM_JOB_ID": job.id,
        "SLURM_JOBID": job.id,
        "SLURM_JOB_LICENSES": spec.licenses,
        "SLURM_JOB_NAME": script.name,
        "SLURM_JOB_NODELIST": fold(_in_order(job, cluster)) if job.node_names else "(null)",
        "SLURM_JOB_OVERSUBSCRIBE": sharing_word(job, cluster),
        "SLURM_JOB_PARTITION": job.partition,
        "SLURM_JOB_QOS": spec.qos,
        "SLURM_JOB_RESERVATION": spec.reservation,
        "SLURM_JOB_RESTART_COUNT": job.restarts,
        "SLURM_JOB_START_TIME": job.start_s if job.end_s else None,
        "SLURM_JOB_STDERR": _in_work_dir(job, script.std_err),
        "SLURM_JOB_STDIN": _in_work_dir(job, script.std_in or ("/dev/null" if script.digest else None)),
        "SLURM_JOB_STDOUT": _in_work_dir(job, script.std_out),
        "SLURM_JOB_UID": spec.user_id,
        "SLURM_JOB_USER": spec.user_name,
        "SLURM_JOB_WORK_DIR": script.work_dir,
        "SLURM_WCKEY": spec.wckey,
        **_of_allocation(job),
        **_of_parts(job, cluster),
        **_of_array(job),
    }
    names = {"SLURM_JOB_GROUP": ("group", spec.group_id)}
    if spec.user_name is None:
        names["SLURM_JOB_USER"] = ("user", spec.user_id)
    return {name: str(value) for name, value in found.items() if value is not None}, names


def _exclusive_word(job: Job, cluster: Cluster) -> str:
    exclusive, _ = SHARED_APART.get(sharing_of(job, cluster), (0, 0))
    return JobExclusive(exclusive).name if exclusive else "NO"


def _in_order(job: Job, cluster: Cluster) -> list[str]:
    """Its nodes as their CPUs are told. The job is as it was then, so the numbers in its shares may be outdated."""
    if not all(name in cluster.nodes for name in job.node_names):
        return list(job.node_names)
    return cluster.names_in(cluster.mask_of(job.node_names))


def _of_allocation(job: Job) -> dict[str, object]:
    if job.allocation is None or not job.node_names:
        return {}
    groups, repetitions = cpu_groups(job)
    cpus = [f"{cpus}(x{times})" if times > 1 else str(cpus) for cpus, times in zip(groups, repetitions, strict=True)]
    return {"SLURM_JOB_CPUS_PER_NODE": ",".join(cpus), "SLURM_JOB_NUM_NODES": len(job.node_names)}


def _of_parts(job: Job, cluster: Cluster) -> dict[str, object]:
    """Of a heterogeneous job, also by the names of old; its first part is told of the nodes of all."""
    if job.id not in job.parts:
        return {}
    parts = () if job.is_follower else filter(None, map(cluster.jobs.get, job.parts))
    nodes = fold_sorted({name for part in parts for name in part.node_names})
    found = {"ID": job.parts[0], "OFFSET": job.parts.index(job.id), "NODELIST": nodes or None}
    return {f"SLURM_{kind}_JOB_{name}": value for kind in ("HET", "PACK") for name, value in found.items()}


def _of_array(job: Job) -> dict[str, object]:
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


def _in_work_dir(job: Job, path: str | None) -> str | None:
    if not path or path.startswith("/"):
        return path or None
    return f"{job.script.work_dir or ''}/{path}"
