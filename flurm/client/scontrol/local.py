"""What runs on this machine: `listpids`, `listjobs` and `liststeps` look into the spool.

`pidinfo` and `show slurmd` ask the node's daemon. `show aliases` and `show daemons` go by the configuration alone, so
that scripts can ask before any daemon runs.
"""

from __future__ import annotations

import os
import re
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.texts import clock, moment, or_null
from flurm.config import Config
from flurm.config.own_names import nodes_here
from flurm.net import step_socket
from flurm.node.daemon import port_of
from flurm.node.spec import StepKey
from protocol.constants import NO_VAL, MessageType
from protocol.messages import AllocationInfoRequest, JobOfPidRequest, JobOfPidResponse, SlurmdStatus, SrunTimeout
from protocol.step_socket import step_named

__all__ = ["Process", "Step", "aliases", "daemons", "jobs", "listed", "pidinfo", "processes", "slurmd", "steps"]


class Step(NamedTuple):
    """One that has a socket; `step_id` as people know it."""

    job_id: int
    step_id: str
    path: Path


class Process(NamedTuple):
    """One of a step; its ids are NO_VAL unless it is a task."""

    pid: int
    job_id: int
    step_id: str
    local_task_id: int = NO_VAL
    global_task_id: int = NO_VAL


def listed(what: str, words: list[str], config: Config) -> int:
    """Prints pids, jobs or steps."""
    if what == "pids":
        _named(words)
        print("PID      JOBID    STEPID   LOCALID GLOBALID")
        for each in processes(words, config):
            local, among_all = ("-" if number == NO_VAL else number for number in each[3:])
            print(f"{each.pid:<8} {each.job_id:<8} {each.step_id:<8} {local:<7} {among_all:<8}")
    elif not (found := (jobs if what == "jobs" else steps)(words, config)):
        print("No slurmstepd's found on this node", file=sys.stderr)
    elif what == "jobs":
        print("JOBID", *(f"{each.job_id:<8}" for each in found), sep="\n")
    else:
        print("JOBID    STEPID  ", *(f"{each.job_id:<8} {each.step_id:<8}" for each in found), sep="\n")
    return 0


def steps(words: list[str], config: Config) -> list[Step]:
    """`liststeps [NODE]`."""
    _at_most(1, words, "liststeps")
    node = words[0] if words else _this_node(config)
    spool = Path(config.spool_dir_of(node, _host()))
    try:
        found = sorted((ids, path) for path in spool.iterdir() if (ids := step_named(path.name, node)))
    except OSError as error:
        print(f"scontrol: error: Domain socket directory {spool}: {error.strerror}", file=sys.stderr)
        return []
    return [Step(job_id, StepKey(job_id, step_id=step_id).step, path) for (job_id, step_id), path in found]


def jobs(words: list[str], config: Config) -> list[Step]:
    """`listjobs [NODE]`: one step of each."""
    _at_most(1, words, "listjobs")
    return list({each.job_id: each for each in steps(words, config)}.values())


def processes(words: list[str], config: Config) -> list[Process]:
    """`listpids [JOB[.STEP] | '*' [NODE]]`."""
    found = []
    for step in _chosen(words, config):
        try:
            tasks, pids = step_socket.tasks_of(step.path), step_socket.pids_of(step.path)
        except FileNotFoundError:
            continue  # it has ended meanwhile
        except OSError as error:
            print(f"scontrol: error: step {step.job_id}.{step.step_id}: {error.strerror or error}", file=sys.stderr)
            continue
        ids, own = (step.job_id, step.step_id), {task.pid for task in tasks}
        found += [Process(task.pid, *ids, task.local_id, task.global_id) for task in tasks if not task.has_ended]
        found += [Process(pid, *ids) for pid in pids if pid not in own]
    return found


def pidinfo(words: list[str], controller: Callable[[], Controller]) -> int:
    """`pidinfo PID`: its job, and when that ends."""
    if not words:
        raise CommandError("missing argument for keyword:pidinfo")
    _at_most(1, words, "pidinfo")
    cluster = controller()
    asked = JobOfPidRequest(int(words[0]) if words[0].isdecimal() else 0)
    try:
        answer = cluster.ask(MessageType.REQUEST_JOB_ID, asked, address=_daemon_address(cluster.config))
    except Refused:
        answer = None
    if not isinstance(answer, JobOfPidResponse):
        raise CommandError("Failed to locate job for requested pid")
    try:
        end = cluster.fetch(SrunTimeout, MessageType.REQUEST_JOB_END_TIME, AllocationInfoRequest(answer.job_id))
    except Refused as error:
        raise CommandError(f"Failed to get job end time: {error}") from error
    print(f"Slurm JobId={answer.job_id} ends at {clock(end.timeout)}")
    print(f"Job remaining time is {max(0, end.timeout - int(time.time()))} seconds")
    return 0


def slurmd(controller: Controller) -> int:
    """Print what this node's daemon says of itself; the exit status."""
    host, port = _daemon_address(controller.config)
    try:
        status = controller.ask(MessageType.REQUEST_DAEMON_STATUS, address=(host, port))
    except Refused:
        status = None
    if not isinstance(status, SlurmdStatus):
        raise CommandError(f"scontrol: error: cannot get the status of the node daemon at {host}:{port}")
    lines = {
        "Active Steps": or_null(status.step_list),
        "Actual CPUs": status.actual_cpus,
        "Actual Boards": status.actual_boards,
        "Actual sockets": status.actual_sockets,
        "Actual cores": status.actual_cores,
        "Actual threads per core": status.actual_threads,
        "Actual real memory": f"{status.actual_real_mem} MB",
        "Actual temp disk space": f"{status.actual_tmp_disk} MB",
        "Boot time": moment(status.booted),
        "Hostname": or_null(status.hostname),
        "Last slurmctld msg time": moment(status.last_slurmctld_msg, "NONE"),
        "Slurmd PID": status.pid,
        "Slurmd Debug": status.slurmd_debug,
        "Slurmd Logfile": or_null(status.slurmd_logfile),
        "Version": or_null(status.version),
    }
    for name, value in lines.items():
        print(f"{name:24} = {value}")
    return 0


def aliases(host: str | None, config: Config) -> int:
    """Print the names of the nodes on a host, by default this one; the exit status."""
    on_host = [each.name for each in config.nodes if host == (each.hostname or each.name)]
    if found := on_host if host else nodes_here(config.nodes, _host()):
        print(*found)
    return 0


def daemons(controller: Controller) -> int:
    """Print which of the cluster's daemons belong on this host; the exit status."""
    is_controller = any(name.partition(".")[0] in (_host(), "localhost") for name in controller.names)
    is_node = bool(nodes_here(controller.config.nodes, _host()))
    print(*["slurmctld"] * is_controller, *["slurmd"] * is_node)
    return 0


def _named(words: list[str]) -> tuple[str, str]:
    """The job and the step that listpids is asked for; empty for all."""
    _at_most(2, words, "listpids")
    if not words or words[0].startswith("*"):
        return "", ""
    job, dot, step = words[0].partition(".")
    if not job.isdecimal():
        raise CommandError(f'"{job}" does not look like a jobid')
    if dot and not re.fullmatch("[0-9]+|batch|extern|interactive", step):
        raise CommandError(f'"{words[0]}" does not look like a stepid')
    return job, step


def _chosen(words: list[str], config: Config) -> list[Step]:
    job, step = _named(words)
    here, node = steps(words[1:], config), "".join(words[1:]) or _this_node(config)
    if found := [each for each in here if job in ("", str(each.job_id)) and step in ("", each.step_id)]:
        return found
    if not job:
        raise CommandError("No job steps exist on this node.")
    if here and not step:
        raise CommandError(f"There are no steps for job {job} on node {node}.")
    raise CommandError(f"{'StepId' if step else 'JobId'}={words[0]} does not exist on node {node}.")


def _at_most(count: int, words: list[str], keyword: str) -> None:
    if len(words) > count:
        raise CommandError(f"too many arguments for keyword:{keyword}")


def _host() -> str:
    return socket.gethostname().partition(".")[0]


def _daemon_address(config: Config) -> tuple[str, int]:
    name = _this_node(config)
    node = config.node(name)
    return (node and node.address) or "localhost", port_of(config, name)


def _this_node(config: Config) -> str:
    """That of the job that asks, else the one that the configuration has on this host."""
    own = config.slurmd.node_name or _host()
    on_this_host = iter(() if config.node(own) else nodes_here(config.nodes, _host()))
    return os.environ.get("SLURMD_NODENAME") or next(on_this_host, own)
