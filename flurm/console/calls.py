"""The console's namespace, and its calls for the cluster, scheduler, jobs, health and logging.

Each object represents a component of the controller. The first line of a method's docstring is its text in `help()`.
Every blocking call has its own timeout, so a busy actor cannot hang the console.
"""

import getpass
import heapq
import inspect
import os
import re
import sys
from annotationlib import Format
from collections.abc import Callable
from pathlib import Path
from typing import Any

from actors.sched_plugin import create_policies
from flurm import nesting
from flurm.bridge.info.jobs import job_run_time_s, wire_job_state
from flurm.console.accounting import Accounting
from flurm.console.backups import Backups
from flurm.console.base import ConsoleObject
from flurm.console.cluster_config import ConfigCalls
from flurm.console.consensus import Consensus
from flurm.console.fleet import Fleet
from flurm.console.forecast import forecast_schedule
from flurm.console.formatting import to_jsonable
from flurm.console.join_tokens import JoinTokens
from flurm.console.keys import Keys
from flurm.console.nodes import NodeManagerCalls
from flurm.console.processes import Observer, Recon, Sys, find_process
from flurm.console.refused import CallRefusedError
from flurm.console.releases import Releases
from flurm.console.rollouts import Rollouts
from flurm.console.users import Users
from flurm.controller import messages as m
from flurm.controller.environment import ControllerSystem
from flurm.controller.names import SCHEDULER
from flurm.core import commands as c
from flurm.core.jobs.arrays import format_squeue_id, resolve_target
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.sched.diagnostics.explain import explain_job, format_unknown_job
from flurm.slurm.name_service import groups_of
from flurm.slurm.state_names import format_job_state
from flurm.util.log_levels import LEVELS
from protocol.hostlist import fold

CALL_TIMEOUT_S = 5.0
CYCLE_TIMEOUT_S = 35.0
DEFAULT_JOB_LIMIT = 200


def build_namespace(system: ControllerSystem) -> dict[str, Any]:
    """Return a new namespace with all the objects and functions that console code can use."""
    cluster = ClusterCalls(system)
    names: dict[str, Any] = {
        "status": cluster.status,
        "drain": cluster.drain,
        "resume": cluster.resume,
        "version": cluster.version,
        "cluster": cluster.state,
        "tree": system.tree,
        "whereis": lambda name: find_process(system, name).pid,
        "system": system,
        "scheduler": Scheduler(system),
        "node_manager": NodeManagerCalls(system),
        "join_tokens": JoinTokens(system),
        "keys": Keys(system),
        "users": Users(system),
        "cluster_config": ConfigCalls(system),
        "job_manager": JobManagerCalls(system),
        "consensus": Consensus(system),
        "health": Health(system),
        "log": Log(system),
        "accounting": Accounting(system),
        "backup": Backups(system),
        "releases": Releases(system),
        "rollouts": Rollouts(system),
        "fleet": Fleet(system),
        "versions": Releases(system).versions,
        "sys": Sys(system),
        "recon": Recon(system),
        "observer": Observer(),
    }
    names["help"] = lambda: _format_help(names)
    return names


class ClusterCalls(ConsoleObject):
    """The console's top-level calls, such as `status()` and `drain()`."""

    def status(self) -> dict[str, Any]:
        """Return the controller's health and the number of nodes and jobs."""
        config = self._system.env.config
        health = self._system.call("flurm_health_checker", "health", CALL_TIMEOUT_S)
        jobs, nodes = health["jobs"], health["nodes"]
        return {
            "cluster": config.cluster_name,
            "status": health["status"],
            "version": self.version(),
            "pid": os.getpid(),
            "consensus": health["consensus"],
            "takes_jobs": "yes" if self._cluster.closed is None else f"no: {self._cluster.closed}",
            "nodes": f"{nodes['up']} up, {nodes['down']} down, {nodes['total']} total",
            "jobs": f"{jobs['running']} running, {jobs['pending']} pending",
        }

    def drain(self, reason: str = "drained") -> str:
        """Reject new jobs until `resume()` is called. Pending and running jobs are not affected."""
        try:
            full_reason = f"{reason} (by {getpass.getuser()})"
        except KeyError, OSError:  # The UID has no user name.
            full_reason = f"{reason} (by uid {os.getuid()})"
        self._commit(c.CloseQueue(now_s=self._now_s(), user_id=0, reason=full_reason))
        return f"the cluster now rejects new jobs: {full_reason}"

    def resume(self) -> str:
        """Accept new jobs again after `drain()`."""
        self._commit(c.OpenQueue(now_s=self._now_s(), user_id=0))
        return "the cluster now accepts new jobs"

    def version(self) -> str:
        """Return the version of the running release."""
        return self._system.env.release

    def state(self) -> Cluster:
        """Return an immutable snapshot of the cluster state."""
        return self._cluster


class Scheduler(ConsoleObject):
    """The console's `scheduler` object, which reports on the scheduler and runs cycles."""

    def status(self) -> dict[str, Any]:
        """Return the active scheduler plugin and its cycle statistics."""
        status: dict[str, Any] = to_jsonable(self._system.call(SCHEDULER, "status", CALL_TIMEOUT_S))
        published = self._system.env.published
        if not published.is_active_leader:
            status["note"] = f"only the leader schedules jobs: run this command on {published.leader or 'the leader'}"
        return status

    def run_cycle(self) -> dict[str, Any]:
        """Run a scheduling cycle now."""
        if not (published := self._system.env.published).is_active_leader:
            raise CallRefusedError(
                f"this controller is not the leader: run the command on {published.leader or 'the leader'}"
            )
        summary: dict[str, Any] = to_jsonable(self._system.call(SCHEDULER, m.RunCycle(), CYCLE_TIMEOUT_S))
        return summary

    def timetable(self, days: float = 1) -> dict[str, Any]:
        """Forecast the schedule, assuming that no new jobs arrive and all jobs run to their time limits."""
        env = self._system.env
        policies = create_policies(env.config.scheduler_plugins, env.scheduler_plugins)
        return forecast_schedule(self._cluster, self._now_s(), days, policies, env.config.fair_share_dampening_factor)

    def debug_job(self, job_id: int | str) -> str:
        """Explain why a job is pending. Pass an array task as a string, such as "12_3"."""
        cluster = self._cluster
        job = _find_job(cluster, job_id)
        if job is None:
            return format_unknown_job(job_id)
        return "\n".join(explain_job(cluster, job.id, self._now_s(), groups_of=groups_of).sentences)


class JobManagerCalls(ConsoleObject):
    """The console's `job_manager` object, which lists and looks up jobs."""

    def list_jobs(self, state: str | None = None, limit: int = DEFAULT_JOB_LIMIT) -> list[dict[str, Any]]:
        """List jobs, newest first, for example `list_jobs("RUNNING")` or `list_jobs(limit=10)`."""
        if state is not None and state.upper() not in JobState.__members__:
            known = ", ".join(JobState.__members__)
            raise CallRefusedError(f"unknown job state {state}; expected one of {known}")
        rows = []
        for job_id in sorted(self._cluster.jobs, reverse=True):
            job = self._cluster.jobs[job_id]
            if state is None or JobState(job.state).name == state.upper():
                rows.append(_job_row(job))
                if len(rows) >= limit:
                    break
        return rows

    def queue(self, limit: int = DEFAULT_JOB_LIMIT) -> list[dict[str, Any]]:
        """List running jobs, then pending jobs by priority, then finished jobs with the newest first."""
        now_s = self._now_s()
        return [
            _queue_row(job, now_s) for job in heapq.nsmallest(limit, self._cluster.jobs.values(), key=_queue_sort_key)
        ]

    def job(self, job_id: int | str) -> Job:
        """Return the record of a job or array task, for example `job("12_3")`."""
        record = _find_job(self._cluster, job_id)
        if record is None:
            raise CallRefusedError(f"there is no job {job_id}")
        return record


class Health(ConsoleObject):
    """The console's `health` object, which runs the health check."""

    def check(self) -> dict[str, Any]:
        """Run the health check and return the result that /health reports."""
        health: dict[str, Any] = to_jsonable(self._system.call("flurm_health_checker", "health", CALL_TIMEOUT_S))
        return health


class Log(ConsoleObject):
    """The console's `log` object, which shows and sets log levels."""

    def set_primary_config(self, key: str, value: str) -> str:
        """Set the global log level in Erlang style: `set_primary_config("level", "debug")`."""
        if key != "level":
            raise CallRefusedError(f"unknown logger setting {key}; only level can be set")
        return self.set_level(value)

    def set_level(self, level: str) -> str:
        """Set the global log level to debug, info, warning, error or critical."""
        LEVELS.set(level)
        return self.levels()

    def set_module_level(self, module: str, level: str | None) -> str:
        """Set the log level of one process or Python module. None resets it to the global level."""
        name = _resolve_module_name(self._system, module)
        if name not in LEVELS.modules and not _module_exists(name):
            raise CallRefusedError(
                f"unknown module {module!r}: expected a process name from `flurm tree`, such as flurm_consensus, "
                "or a Python module, such as flurm.controller"
            )
        LEVELS.set(level, name)
        return self.levels()

    def levels(self) -> str:
        """Show the global log level and the levels of individual modules."""
        return str(LEVELS)


def _resolve_module_name(system: ControllerSystem, name: str) -> str:
    """Return the Python module that a process name, short name or module name refers to."""
    process = system.find(name)
    if process is not None:
        return process.module.code_class().__module__
    short = name.removeprefix("flurm_")
    if "." in short:
        return nesting.resolve_module_name(short)
    if name == "flurm_protocol":
        return "flurm.controller.rpc"
    actor = nesting.runtime_module_name("actors." + ("scheduler_engine" if short == "scheduler" else short))
    return actor if _module_exists(actor) else nesting.resolve_module_name(name)


def _module_exists(name: str) -> bool:
    """Return whether a module is loaded or could be loaded later. Nothing is imported."""
    if name in sys.modules:
        return True
    top, *parts = name.split(".")
    paths = (Path(root, *parts) for root in getattr(sys.modules.get(top), "__path__", ()))
    return all(map(str.isidentifier, parts)) and any(
        path.is_dir() or path.with_suffix(".py").exists() for path in paths
    )


def _find_job(cluster: Cluster, name: int | str) -> Job | None:
    """Return the record for a job ID, array task or heterogeneous job component, or None.

    If the name matches several records, return the first.
    """
    if (target := parse_target(str(name))) is None:
        raise CallRefusedError(f"{name}: expected a job such as 12, 12_3 or 12+1")
    if target == Target(target.job_id):
        return cluster.jobs.get(target.job_id)
    return next(iter(resolve_target(cluster, target)), None)


def _job_row(job: Job) -> dict[str, Any]:
    """Return a job's row for console listings.

    `id` is in scancel's syntax. The ID of a heterogeneous job's first component refers to all components.
    """
    return {
        "job": job.id,
        "id": re.sub(r"%\d+|\+0$", "", format_squeue_id(job)),
        "name": job.script.name,
        "user": job.spec.user_id,
        "state": JobState(job.state).name,
        "partition": ",".join(job.possible_partitions),
        "priority": job.priority,
        "reason": str(job.reason),
    }


def _queue_sort_key(job: Job) -> tuple[int, int, int]:
    """Return a key that sorts running jobs first, then pending by priority, then finished by recency."""
    if job.state in (JobState.RUNNING, JobState.SUSPENDED):
        return 0, job.state, job.id
    return (1, -job.priority, job.id) if job.state == JobState.PENDING else (2, -job.end_s, -job.id)


def _queue_row(job: Job, now_s: int) -> dict[str, Any]:
    """Return a job's row with its squeue state, run time and nodes."""
    return _job_row(job) | {
        "state": format_job_state(job.state if job.is_pending else wire_job_state(job)),
        "reason": job.reason_text or str(job.reason),
        "time_s": job_run_time_s(job, now_s),
        "nodes": fold(job.node_names),
    }


def _format_help(names: dict[str, Any]) -> str:
    """Build the console's `help()` text, with one line per call in the namespace `names`."""
    lines = [
        (
            "The console evaluates Python, and also Erlang-style calls such as `flurm_scheduler:status().` Available "
            "functions:"
        ),
        "",
    ]
    for name, value in names.items():
        if isinstance(
            value,
            ConsoleObject | Accounting | Backups | Consensus | Fleet | JoinTokens | Releases | Sys | Recon | Observer,
        ):
            for method, function in inspect.getmembers(value, inspect.ismethod):
                if not method.startswith("_"):
                    lines.append(_format_help_line(f"{name}.{method}", function))
        elif callable(value) and inspect.getdoc(value):
            lines.append(_format_help_line(name, value))
    return "\n".join(lines)


def _format_help_line(name: str, function: Callable[..., Any]) -> str:
    """Format a console call's name, parameters and first docstring line for `help()`."""
    summary = (inspect.getdoc(function) or "").splitlines()[0]
    parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters.values()
    signature = ", ".join(str(parameter.replace(annotation=inspect.Parameter.empty)) for parameter in parameters)
    return f"  {f'{name}({signature})':<46} {summary}"
