"""What the console can call: the documented troubleshooting calls under their documented names.

Each object stands for a part of the controller; its methods are short, and their first docstring line is their help.
Everything that waits has a time limit of its own, so that a call into a busy process ends.
"""

from __future__ import annotations

import getpass
import heapq
import inspect
import os
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from actors import messages as m
from actors.environment import ControllerSystem
from actors.names import SCHEDULER
from actors.sched_plugin import policies_of
from flurm import nesting
from flurm.bridge.shown.jobs import state_number, used_s
from flurm.bridge.states import job_state
from flurm.bridge.users import groups_of
from flurm.console.accounting import Accounting
from flurm.console.backups import Backups
from flurm.console.consensus import Consensus
from flurm.console.fleet import Fleet
from flurm.console.join_tokens import JoinTokens
from flurm.console.nodes import NodeManagerCalls
from flurm.console.part import Part
from flurm.console.processes import Observer, Recon, Sys, find
from flurm.console.refused import Refused
from flurm.console.releases import Releases
from flurm.console.show import plain
from flurm.console.timetable import timetable
from flurm.core import commands as c
from flurm.core.jobs.arrays import records_named, shown_id
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.log_levels import LEVELS
from flurm.sched.explain import explain, no_such_job
from protocol.hostlist import fold

__all__ = ["namespace"]

CALL_S = 5.0
CYCLE_S = 35.0
MOST_JOBS = 200


def namespace(system: ControllerSystem) -> dict[str, Any]:
    """Every name that console code may use, by name."""
    cluster = ClusterCalls(system)
    names: dict[str, Any] = {
        "status": cluster.status,
        "drain": cluster.drain,
        "resume": cluster.resume,
        "version": cluster.version,
        "cluster": cluster.state,
        "tree": system.tree,
        "whereis": lambda name: find(system, name).pid,
        "system": system,
        "scheduler": Scheduler(system),
        "node_manager": NodeManagerCalls(system),
        "join_tokens": JoinTokens(system),
        "job_manager": JobManagerCalls(system),
        "consensus": Consensus(system),
        "health": Health(system),
        "log": Log(system),
        "accounting": Accounting(system),
        "backup": Backups(system),
        "releases": Releases(system),
        "fleet": Fleet(system),
        "versions": Releases(system).versions,
        "sys": Sys(system),
        "recon": Recon(system),
        "observer": Observer(),
    }
    names["help"] = lambda: _help(names)
    return names


class ClusterCalls(Part):
    """The controller as a whole."""

    def status(self) -> dict[str, Any]:
        """Return the controller's health and the number of nodes and jobs."""
        config = self._system.env.config
        health = self._system.call("flurm_health_checker", "health", CALL_S)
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
            by = f"{reason} (by {getpass.getuser()})"
        except (KeyError, OSError):  # no name
            by = f"{reason} (by uid {os.getuid()})"
        self._carry_out(c.CloseQueue(now_s=self._now_s(), user_id=0, reason=by))
        return f"the cluster now rejects new jobs: {by}"

    def resume(self) -> str:
        """Accept new jobs again after `drain()`."""
        self._carry_out(c.OpenQueue(now_s=self._now_s(), user_id=0))
        return "the cluster now accepts new jobs"

    def version(self) -> str:
        """Return the version of the running release."""
        return self._system.env.release

    def state(self) -> Cluster:
        """Return an immutable snapshot of the cluster state."""
        return self._cluster


class Scheduler(Part):
    """The scheduler engine."""

    def status(self) -> dict[str, Any]:
        """Return the active scheduler plugin and its cycle statistics."""
        status, published = plain(self._system.call(SCHEDULER, "status", CALL_S)), self._system.env.published
        if not published.in_charge:
            status["note"] = f"only the leader schedules jobs: run this command on {published.leader or 'the leader'}"
        return status

    def run_cycle(self) -> dict[str, Any]:
        """Run a scheduling cycle now."""
        if not (published := self._system.env.published).in_charge:
            raise Refused(f"this controller is not the leader: run the command on {published.leader or 'the leader'}")
        return plain(self._system.call(SCHEDULER, m.RunCycle(), CYCLE_S))

    def timetable(self, days: float = 1) -> dict[str, Any]:
        """Forecast the schedule, assuming that no new jobs arrive and all jobs run to their time limits."""
        env = self._system.env
        policies = policies_of(env.config.scheduler_plugins, env.scheduler_plugins)
        return timetable(self._cluster, self._now_s(), days, policies, env.config.fair_share_dampening_factor)

    def debug_job(self, job_id: int | str) -> str:
        """Explain why a job is pending. Pass an array task as a string, such as "12_3"."""
        cluster = self._cluster
        job = _named(cluster, job_id)
        if job is None:
            return no_such_job(job_id)
        return "\n".join(explain(cluster, job.id, self._now_s(), groups_of=groups_of).sentences)


class JobManagerCalls(Part):
    """Jobs."""

    def list_jobs(self, state: str | None = None, limit: int = MOST_JOBS) -> list[dict[str, Any]]:
        """List jobs, newest first, for example `list_jobs("RUNNING")` or `list_jobs(limit=10)`."""
        if state is not None and state.upper() not in JobState.__members__:
            known = ", ".join(JobState.__members__)
            raise Refused(f"unknown job state {state}; expected one of {known}")
        rows = []
        for job_id in sorted(self._cluster.jobs, reverse=True):
            job = self._cluster.jobs[job_id]
            if state is None or JobState(job.state).name == state.upper():
                rows.append(_job_row(job))
                if len(rows) >= limit:
                    break
        return rows

    def queue(self, limit: int = MOST_JOBS) -> list[dict[str, Any]]:
        """List running jobs, then pending jobs by priority, then finished jobs with the newest first."""
        now_s = self._now_s()
        return [_queue_row(job, now_s) for job in heapq.nsmallest(limit, self._cluster.jobs.values(), key=_place)]

    def job(self, job_id: int | str) -> Job:
        """Return the record of a job or array task, for example `job("12_3")`."""
        found = _named(self._cluster, job_id)
        if found is None:
            raise Refused(f"there is no job {job_id}")
        return found


class Health(Part):
    """The health checker."""

    def check(self) -> dict[str, Any]:
        """Run the health check and return the result that /health reports."""
        return plain(self._system.call("flurm_health_checker", "health", CALL_S))


class Log(Part):
    """What is logged."""

    def set_primary_config(self, key: str, value: str) -> str:
        """Set the global log level in Erlang style: `set_primary_config("level", "debug")`."""
        if key != "level":
            raise Refused(f"unknown logger setting {key}; only level can be set")
        return self.set_level(value)

    def set_level(self, level: str) -> str:
        """Set the global log level to debug, info, warning, error or critical."""
        LEVELS.set(level)
        return self.levels()

    def set_module_level(self, module: str, level: str | None) -> str:
        """Set the log level of one process or Python module. None resets it to the global level."""
        name = _python_module(self._system, module)
        if name not in LEVELS.modules and not _module_exists(name):
            raise Refused(
                f"unknown module {module!r}: expected a process name from `flurm tree`, such as flurm_consensus, "
                "or a Python module, such as actors.net"
            )
        LEVELS.set(level, name)
        return self.levels()

    def levels(self) -> str:
        """Show the global log level and the levels of individual modules."""
        return str(LEVELS)


def _python_module(system: ControllerSystem, name: str) -> str:
    """The Python module behind a documented process name, or the name itself."""
    process = system.find(name)
    if process is not None:
        return type(process.module).__module__
    short = name.removeprefix("flurm_")
    if "." in short:
        return nesting.meant(short)
    actor = nesting.own("actors." + {"protocol": "net", "scheduler": "scheduler_engine"}.get(short, short))
    return actor if _module_exists(actor) else nesting.meant(name)


def _module_exists(name: str) -> bool:
    """Return whether a module is loaded or could be loaded later. Nothing is imported."""
    if name in sys.modules:
        return True
    top, *parts = name.split(".")
    paths = (Path(root, *parts) for root in getattr(sys.modules.get(top), "__path__", ()))
    return all(map(str.isidentifier, parts)) and any(
        path.is_dir() or path.with_suffix(".py").exists() for path in paths
    )


def _named(cluster: Cluster, name: int | str) -> Job | None:
    """The record with this id; for tasks, or a part of a heterogeneous job, the first that has them."""
    if (target := parse_target(str(name))) is None:
        raise Refused(f"{name}: expected a job such as 12, 12_3 or 12+1")
    if target == Target(target.job_id):
        return cluster.jobs.get(target.job_id)
    return next(iter(records_named(cluster, target)), None)


def _job_row(job: Job) -> dict[str, Any]:
    """`id` is what scancel takes for this record; the first part of a heterogeneous job stands for all of them."""
    return {
        "job": job.id,
        "id": re.sub(r"%\d+|\+0$", "", shown_id(job)),
        "name": job.script.name,
        "user": job.spec.user_id,
        "state": JobState(job.state).name,
        "partition": ",".join(job.possible_partitions),
        "priority": job.priority,
        "reason": str(job.reason),
    }


def _place(job: Job) -> tuple[int, int, int]:
    if job.state in (JobState.RUNNING, JobState.SUSPENDED):
        return 0, job.state, job.id
    return (1, -job.priority, job.id) if job.state == JobState.PENDING else (2, -job.end_s, -job.id)


def _queue_row(job: Job, now_s: int) -> dict[str, Any]:
    return _job_row(job) | {
        "state": job_state(job.state if job.is_pending else state_number(job)),
        "reason": job.reason_text or str(job.reason),
        "time_s": used_s(job, now_s),
        "nodes": fold(job.node_names),
    }


def _help(names: dict[str, Any]) -> str:
    lines = [
        (
            "The console evaluates Python, and also Erlang-style calls such as `flurm_scheduler:status().` Available "
            "functions:"
        ),
        "",
    ]
    for name, value in names.items():
        if isinstance(
            value, Part | Accounting | Backups | Consensus | Fleet | JoinTokens | Releases | Sys | Recon | Observer
        ):
            for method, function in inspect.getmembers(value, inspect.ismethod):
                if not method.startswith("_"):
                    lines.append(_help_line(f"{name}.{method}", function))
        elif callable(value) and inspect.getdoc(value):
            lines.append(_help_line(name, value))
    return "\n".join(lines)


def _help_line(name: str, function: Callable[..., Any]) -> str:
    first = (inspect.getdoc(function) or "").splitlines()[0]
    parameters = inspect.signature(function).parameters.values()
    given = ", ".join(str(each.replace(annotation=inspect.Parameter.empty)) for each in parameters)
    return f"  {f'{name}({given})':<46} {first}"
