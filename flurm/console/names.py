"""What the console can call: the documented troubleshooting calls under their documented names.

Each object stands for a part of the controller; its methods are short, and their first docstring line is their help.
Everything that waits has a time limit of its own, so that a call into a busy process ends.
"""

from __future__ import annotations

import difflib
import getpass
import heapq
import inspect
import os
import re
import time
from collections.abc import Callable
from typing import Any

from actors import messages as m
from actors.environment import ControllerSystem
from actors.names import SCHEDULER
from actors.net import agent, proposals
from actors.sched_plugin import policies_of
from flurm import nesting
from flurm.bridge.shown.jobs import state_number, used_s
from flurm.bridge.shown.nodes import reserved
from flurm.bridge.states import job_state
from flurm.bridge.users import groups_of
from flurm.console.accounting import Accounting
from flurm.console.backups import Backups
from flurm.console.consensus import Consensus
from flurm.console.fleet import Fleet
from flurm.console.join_tokens import JoinTokens
from flurm.console.processes import Observer, Recon, Sys, find
from flurm.console.refused import Refused
from flurm.console.releases import Releases
from flurm.console.show import plain
from flurm.console.timetable import timetable
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.jobs.arrays import records_named, shown_id
from flurm.core.jobs.targets import Target, parse_target
from flurm.core.places.free import Free
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobState, NodeState
from flurm.core.records.gres import GPU
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.reservations import access
from flurm.log_levels import LEVELS
from flurm.sched.explain import explain
from protocol.constants import NodeStateFlag
from protocol.hostlist import fold

__all__ = ["namespace"]

CALL_S = 5.0
POLL_S = 0.1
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


class _Part:
    """A part of the controller, by way of its running system."""

    def __init__(self, system: ControllerSystem) -> None:
        self._system = system

    def __repr__(self) -> str:
        calls = [name for name, _ in inspect.getmembers(self, callable) if not name.startswith("_")]
        return f"<{type(self).__name__}: {', '.join(calls)}>"

    @property
    def _cluster(self) -> Cluster:
        return self._system.env.published.cluster

    def _carry_out(self, command: c.AnyCommand) -> Any:
        published, own = self._system.env.published, self._system.env.config.member_name
        if not published.has_vote(own):
            raise Refused(f"{own} is no member of the cluster: do it on one that is")
        try:
            reply = proposals.propose(self._system, command, lambda: published.is_alone)
        except proposals.Unconfirmed as error:
            raise Refused(str(error)) from None
        if isinstance(reply, Rejected):
            raise Refused(reply.text or reply.code.value)
        return reply

    def _now_s(self) -> int:
        return int(self._system.now_s())


class ClusterCalls(_Part):
    """The controller as a whole."""

    def status(self) -> dict[str, Any]:
        """How the controller and its cluster are."""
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
            "nodes": f"{nodes['up']} up, {nodes['down']} down, {nodes['total']} in all",
            "jobs": f"{jobs['running']} running, {jobs['pending']} pending",
        }

    def drain(self, reason: str = "drained") -> str:
        """Take no new jobs; those that wait or run go on. `resume()` ends it."""
        try:
            by = f"{reason} (by {getpass.getuser()})"
        except (KeyError, OSError):  # no name
            by = f"{reason} (by uid {os.getuid()})"
        self._carry_out(c.CloseQueue(now_s=self._now_s(), user_id=0, reason=by))
        return f"no new jobs are taken: {by}"

    def resume(self) -> str:
        """Take new jobs again."""
        self._carry_out(c.OpenQueue(now_s=self._now_s(), user_id=0))
        return "new jobs are taken"

    def version(self) -> str:
        """The version of the release that runs."""
        return self._system.env.release

    def state(self) -> Cluster:
        """The published cluster state, an immutable value."""
        return self._cluster


class Scheduler(_Part):
    """The scheduler engine."""

    def status(self) -> dict[str, Any]:
        """The plugin in use and the figures of its cycles."""
        status, published = plain(self._system.call(SCHEDULER, "status", CALL_S)), self._system.env.published
        if not published.in_charge:
            status["note"] = f"only the leader plans: ask {published.leader or 'it'}"
        return status

    def run_cycle(self) -> dict[str, Any]:
        """Plan now, whether anything changed or not."""
        if not (published := self._system.env.published).in_charge:
            raise Refused(f"this controller does not lead: do it on {published.leader or 'the leader'}")
        return plain(self._system.call(SCHEDULER, m.RunCycle(), CYCLE_S))

    def timetable(self, days: float = 1) -> dict[str, Any]:
        """What would run when, if no job came and each ran to its time limit."""
        env = self._system.env
        policies = policies_of(env.config.scheduler_plugins, env.scheduler_plugins)
        return timetable(self._cluster, self._now_s(), days, policies, env.config.fair_share_dampening_factor)

    def debug_job(self, job_id: int | str) -> str:
        """Why a job waits, from the data that decides it; a task is named by a text, "12_3"."""
        cluster = self._cluster
        job = _named(cluster, job_id)
        if job is None and not str(job_id).isdecimal():
            return f"There is no job {job_id}."
        found = explain(cluster, job.id if job else int(job_id), self._now_s(), groups_of=groups_of)
        return "\n".join(found.sentences)


class NodeManagerCalls(_Part):
    """Nodes."""

    def list_nodes(self) -> list[dict[str, Any]]:
        """Every node: state, CPUs and memory in use, why it is out of service."""
        cluster = self._cluster
        marks = {name: "MAINT" if its & NodeStateFlag.MAINT else "RESERVED" for name, its in reserved(cluster).items()}
        return [_node_row(cluster.nodes[name], marks.get(name)) for name in cluster.node_order]

    def available_resources(self) -> dict[str, Any]:
        """What a job outside of reservations could get right now: free cores, memory and GPUs, node by node."""
        cluster = self._cluster
        free = _unreserved(cluster)
        rows = [_free_row(free, index) for index in bits_of(free.usable)]
        return {
            "usable_nodes": len(rows),
            "nodes": sum(node.state is not NodeState.FUTURE for node in cluster.nodes.values()),
            "free_cpus": sum(row["cpus"] for row in rows),
            "free_cores": free.cores_in(free.usable),
            "free_memory_mib": sum(row["memory_mib"] for row in rows),
            "free_gpus": sum(row["gpus"] for row in rows),
            "by_node": rows,
        }

    def register_test(self, name: str) -> str:
        """Ask a node daemon to register, step by step, and say where it fails and what to do."""
        cluster = self._cluster
        node = cluster.nodes.get(name)
        if node is None:
            near = difflib.get_close_matches(name, cluster.nodes, 1)
            hint = f"; did you mean {near[0]}?" if near else ""
            raise Refused(f"no node {name} is configured{hint}")
        if node.state is NodeState.FUTURE:
            return f"{name} is a FUTURE node: `scontrol update nodename={name} state=resume` once it is there."
        if node.is_off:
            return f"{name} is powered down: `scontrol update nodename={name} state=power_up` sends for it."
        said = [f"{name} is configured at {node.address or node.hostname or name}, port {node.port}."]
        answers: list[agent.Sent] = []
        before_s = self._system.env.published.registered_s.get(name)
        agent.carry_out(agent.Task(agent.Kind.REGISTER, name), 0, cluster, self._system.env, answers.append)
        if not answers[0].done:
            said.append(f"It does not answer: {answers[0].error}.")
            said.append(
                "Is flurmd or slurmd running there, does the name resolve, is the port open, is munge.key the same?"
            )
        else:
            said.append(f"It answers, and was asked to register ({answers[0].duration_us / 1000:.1f} ms).")
            said.append(self._await_registration(name, before_s))
            node = self._cluster.nodes.get(name, node)
            said.append(
                f"The controller has it as {_node_row(node)['state']}{f': {node.reason}' if node.reason else ''}."
            )
        doubt = self._system.env.failures.lasting().get("nodes", "")
        return "\n".join([*said, f"Within the last minute: {doubt}."] if doubt.startswith(f"{name}: ") else said)

    def _await_registration(self, name: str, before_s: float | None) -> str:
        """The daemon registers by a connection of its own, which may fail where the question has not."""
        published, deadline_s = self._system.env.published, time.monotonic() + CALL_S
        if not published.in_charge:
            return f"Whether it registers shows on the controller that leads ({published.leader or 'none does'})."
        while published.registered_s.get(name) == before_s:
            if time.monotonic() > deadline_s:
                return (
                    f"No registration has come in {CALL_S:.0f} s: it may not reach the controller, or be another "
                    "node's daemon. See its log, and `flurm doctor` on both hosts."
                )
            time.sleep(POLL_S)
        time.sleep(POLL_S)  # for what follows from it to be committed
        return "It has registered."


class JobManagerCalls(_Part):
    """Jobs."""

    def list_jobs(self, state: str | None = None, limit: int = MOST_JOBS) -> list[dict[str, Any]]:
        """Jobs, newest first: `list_jobs("RUNNING")`, `list_jobs(limit=10)`."""
        if state is not None and state.upper() not in JobState.__members__:
            known = ", ".join(JobState.__members__)
            raise Refused(f"no job state {state}; there are {known}")
        rows = []
        for job_id in sorted(self._cluster.jobs, reverse=True):
            job = self._cluster.jobs[job_id]
            if state is None or JobState(job.state).name == state.upper():
                rows.append(_job_row(job))
                if len(rows) >= limit:
                    break
        return rows

    def queue(self, limit: int = MOST_JOBS) -> list[dict[str, Any]]:
        """Jobs that run, then those that wait by their priority, then those that have ended, the last first."""
        now_s = self._now_s()
        return [_queue_row(job, now_s) for job in heapq.nsmallest(limit, self._cluster.jobs.values(), key=_place)]

    def job(self, job_id: int | str) -> Job:
        """The record of one job, or of a task: `job("12_3")`."""
        found = _named(self._cluster, job_id)
        if found is None:
            raise Refused(f"there is no job {job_id}")
        return found


class Health(_Part):
    """The health checker."""

    def check(self) -> dict[str, Any]:
        """What /health shows, checked now."""
        return plain(self._system.call("flurm_health_checker", "health", CALL_S))


class Log(_Part):
    """What is logged."""

    def set_primary_config(self, key: str, value: str) -> str:
        """`set_primary_config("level", "debug")`: log from this level on."""
        if key != "level":
            raise Refused(f"only the level can be set, not {key}")
        return self.set_level(value)

    def set_level(self, level: str) -> str:
        """Log from this level on: debug, info, warning, error, critical."""
        LEVELS.set(level)
        return self.levels()

    def set_module_level(self, module: str, level: str | None) -> str:
        """Log from this level on for one module (`flurm_consensus`, `actors.net`, ...); None: as the rest."""
        LEVELS.set(level, _python_module(self._system, module))
        return self.levels()

    def levels(self) -> str:
        """The levels in force."""
        return str(LEVELS)


def _python_module(system: ControllerSystem, name: str) -> str:
    """The Python module behind a documented process name, or the name itself."""
    process = system.find(name)
    if process is not None:
        return type(process.module).__module__
    short = name.removeprefix("flurm_")
    if "." in short:
        return nesting.meant(short)
    return nesting.own("actors." + {"protocol": "net", "scheduler": "scheduler_engine"}.get(short, short))


def _named(cluster: Cluster, name: int | str) -> Job | None:
    """The record with this id; for tasks, or a part of a heterogeneous job, the first that has them."""
    if (target := parse_target(str(name))) is None:
        raise Refused(f"{name}: expected a job such as 12, 12_3 or 12+1")
    if target == Target(target.job_id):
        return cluster.jobs.get(target.job_id)
    return next(iter(records_named(cluster, target)), None)


def _unreserved(cluster: Cluster) -> Free:
    free = Free.of(cluster)
    for each in (each for each in cluster.reservations.values() if each.has_begun):
        if not each.cores:
            free.usable &= ~access.nodes_of(cluster, each)
        for index, cores in access.cores_of(cluster, each).items():
            free.close(index, cores)
        for index, grants in access.grants_of(cluster, each).items():
            free.grant(index, grants)
    return free


def _free_row(free: Free, index: int) -> dict[str, Any]:
    node = free.layout.nodes[index]
    return {
        "node": node.name,
        "cpus": free.core_counts[index] * node.cpus_per_core,
        "memory_mib": free.memory[index],
        "gpus": sum(each.count for each in free.stock(index) if each.name == GPU),
    }


def _node_row(node: Node, mark: str | None = None) -> dict[str, Any]:
    return {
        "node": node.name,
        "state": "+".join(filter(None, [node.shown_state.name, *(flag.name for flag in node.flags), mark])),
        "cpus": f"{node.taken_cpus}/{node.cpus}",
        "memory_mib": f"{node.used.memory_mib}/{node.real_memory_mib}",
        "jobs": len(node.jobs),
        "reason": node.reason,
    }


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
    lines = ["Python, with these names (and the documented spelling, flurm_scheduler:status().):", ""]
    for name, value in names.items():
        if isinstance(
            value, _Part | Accounting | Backups | Consensus | Fleet | JoinTokens | Releases | Sys | Recon | Observer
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
