"""scontrol subcommands that inspect the local host.

`listpids`, `listjobs` and `liststeps` read the spool directory. `pidinfo` and `show slurmd` query the node daemon.
`show aliases` and `show daemons` use only the configuration, so scripts can run them before any daemon starts.
"""

import os
import re
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.formatting import format_ctime, format_time, or_null
from flurm.config.addresses import flurmd_port
from flurm.config.hostnames import find_local_nodes
from flurm.config.records import Config
from flurm.net import step_socket
from flurm.slurm.launch import spec
from protocol.constants import NO_VAL, MessageType
from protocol.messages.job_info import AllocationInfoRequest, JobOfPidRequest, JobOfPidResponse
from protocol.messages.nodes import SlurmdStatus
from protocol.messages.srun import SrunTimeout
from protocol.step_socket import parse_socket_name


class LocalStep(NamedTuple):
    """A step with a socket on this node. `step_id` is in display form."""

    job_id: int
    step_id: str
    path: Path


class StepProcess(NamedTuple):
    """A process in a step. Its task IDs are NO_VAL unless it is a task."""

    pid: int
    job_id: int
    step_id: str
    local_task_id: int = NO_VAL
    global_task_id: int = NO_VAL


def print_local_listing(kind: str, args: list[str], config: Config) -> int:
    """Print this node's "pids", "jobs" or "steps" and return the exit status."""
    if kind == "pids":
        _parse_listpids_target(args)
        print("PID      JOBID    STEPID   LOCALID GLOBALID")
        for entry in list_processes(args, config):
            local_id, global_id = ("-" if number == NO_VAL else number for number in entry[3:])
            print(f"{entry.pid:<8} {entry.job_id:<8} {entry.step_id:<8} {local_id:<7} {global_id:<8}")
    elif not (entries := (list_jobs if kind == "jobs" else list_steps)(args, config)):
        print("No slurmstepd's found on this node", file=sys.stderr)
    elif kind == "jobs":
        print("JOBID", *(f"{entry.job_id:<8}" for entry in entries), sep="\n")
    else:
        print("JOBID    STEPID  ", *(f"{entry.job_id:<8} {entry.step_id:<8}" for entry in entries), sep="\n")
    return 0


def list_steps(args: list[str], config: Config) -> list[LocalStep]:
    """Return the steps with a socket in the local spool directory, for `scontrol liststeps [NODE]`."""
    _check_max_args(1, args, "liststeps")
    node = args[0] if args else _local_node_name(config)
    spool = Path(config.node_spool_dir(node, _short_hostname()))
    try:
        entries = sorted((ids, path) for path in spool.iterdir() if (ids := parse_socket_name(path.name, node)))
    except OSError as error:
        print(f"scontrol: error: Domain socket directory {spool}: {error.strerror}", file=sys.stderr)
        return []
    return [LocalStep(job_id, spec.StepKey(job_id, step_id=step_id).step, path) for (job_id, step_id), path in entries]


def list_jobs(args: list[str], config: Config) -> list[LocalStep]:
    """Return one step of each job on this host, for `scontrol listjobs [NODE]`."""
    _check_max_args(1, args, "listjobs")
    return list({entry.job_id: entry for entry in list_steps(args, config)}.values())


def list_processes(args: list[str], config: Config) -> list[StepProcess]:
    """Return this host's step processes for `scontrol listpids [JOB[.STEP] | '*' [NODE]]`."""
    entries = []
    for step in _select_steps(args, config):
        try:
            tasks, pids = step_socket.list_step_tasks(step.path), step_socket.list_step_pids(step.path)
        except FileNotFoundError:
            continue  # The step has just ended.
        except OSError as error:
            print(f"scontrol: error: step {step.job_id}.{step.step_id}: {error.strerror or error}", file=sys.stderr)
            continue
        ids, task_pids = (step.job_id, step.step_id), {task.pid for task in tasks}
        entries += [StepProcess(task.pid, *ids, task.local_id, task.global_id) for task in tasks if not task.has_ended]
        entries += [StepProcess(pid, *ids) for pid in pids if pid not in task_pids]
    return entries


def pidinfo(args: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run `pidinfo PID`, which prints the process's job and that job's end time."""
    if not args:
        raise CommandError("missing argument for keyword:pidinfo")
    _check_max_args(1, args, "pidinfo")
    client = controller()
    request = JobOfPidRequest(int(args[0]) if args[0].isdecimal() else 0)
    try:
        response = client.request(MessageType.REQUEST_JOB_ID, request, address=_daemon_address(client.config))
    except RpcError:
        response = None
    if not isinstance(response, JobOfPidResponse):
        raise CommandError("Failed to locate job for requested pid")
    try:
        end = client.fetch(SrunTimeout, MessageType.REQUEST_JOB_END_TIME, AllocationInfoRequest(response.job_id))
    except RpcError as error:
        raise CommandError(f"Failed to get job end time: {error}") from error
    print(f"Slurm JobId={response.job_id} ends at {format_ctime(end.timeout)}")
    print(f"Job remaining time is {max(0, end.timeout - int(time.time()))} seconds")
    return 0


def show_slurmd(controller: ControllerClient) -> int:
    """Print the local node daemon's status and return the exit status."""
    host, port = _daemon_address(controller.config)
    try:
        status = controller.request(MessageType.REQUEST_DAEMON_STATUS, address=(host, port))
    except RpcError:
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
        "Boot time": format_time(status.booted),
        "Hostname": or_null(status.hostname),
        "Last slurmctld msg time": format_time(status.last_slurmctld_msg, "NONE"),
        "Slurmd PID": status.pid,
        "Slurmd Debug": status.slurmd_debug,
        "Slurmd Logfile": or_null(status.slurmd_logfile),
        "Version": or_null(status.version),
    }
    for name, value in lines.items():
        print(f"{name:24} = {value}")
    return 0


def show_aliases(host: str | None, config: Config) -> int:
    """Print the names of the nodes on a host, by default this one, and return the exit status."""
    on_host = [node.name for node in config.nodes if host == (node.hostname or node.name)]
    if names := on_host if host else find_local_nodes(config.nodes, _short_hostname()):
        print(*names)
    return 0


def show_daemons(controller: ControllerClient) -> int:
    """Print the daemons that are configured to run on this host and return the exit status."""
    is_controller = any(name.partition(".")[0] in (_short_hostname(), "localhost") for name in controller.names)
    is_node = bool(find_local_nodes(controller.config.nodes, _short_hostname()))
    daemons = {"slurmctld": is_controller, "slurmd": is_node}
    print(*(name for name, runs_here in daemons.items() if runs_here))
    return 0


def _parse_listpids_target(args: list[str]) -> tuple[str, str]:
    """Return the (job, step) that listpids selects. An empty string means all."""
    _check_max_args(2, args, "listpids")
    if not args or args[0].startswith("*"):
        return "", ""
    job, dot, step = args[0].partition(".")
    if not job.isdecimal():
        raise CommandError(f'"{job}" does not look like a jobid')
    if dot and not re.fullmatch("[0-9]+|batch|extern|interactive", step):
        raise CommandError(f'"{args[0]}" does not look like a stepid')
    return job, step


def _select_steps(args: list[str], config: Config) -> list[LocalStep]:
    """Return the local steps that `scontrol listpids` selects. Raises CommandError if none match."""
    job, step = _parse_listpids_target(args)
    local_steps, node = list_steps(args[1:], config), "".join(args[1:]) or _local_node_name(config)
    if entries := [entry for entry in local_steps if job in ("", str(entry.job_id)) and step in ("", entry.step_id)]:
        return entries
    if not job:
        raise CommandError("No job steps exist on this node.")
    if local_steps and not step:
        raise CommandError(f"There are no steps for job {job} on node {node}.")
    raise CommandError(f"{'StepId' if step else 'JobId'}={args[0]} does not exist on node {node}.")


def _check_max_args(count: int, args: list[str], keyword: str) -> None:
    """Raise CommandError if the scontrol subcommand `keyword` has more than `count` arguments."""
    if len(args) > count:
        raise CommandError(f"too many arguments for keyword:{keyword}")


def _short_hostname() -> str:
    return socket.gethostname().partition(".")[0]


def _daemon_address(config: Config) -> tuple[str, int]:
    """Return the (host, port) of the node daemon on this host."""
    name = _local_node_name(config)
    node = config.node(name)
    return (node and node.address) or "localhost", flurmd_port(config, name)


def _local_node_name(config: Config) -> str:
    """Return the calling job's node name, or else that of the node configured on this host."""
    default_name = config.slurmd.node_name or _short_hostname()
    on_this_host = iter(() if config.node(default_name) else find_local_nodes(config.nodes, _short_hostname()))
    return os.environ.get("SLURMD_NODENAME") or next(on_this_host, default_name)
