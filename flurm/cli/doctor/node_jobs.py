"""The jobs of `flurm doctor --cluster`: one allocation per idle node, with one step that runs the survey.

Each allocation is cancelled, whatever became of its step. A failed job would count against the node, and a completed
one would clear the evidence that quarantine has gathered.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from flurm.cli.doctor.check_context import DoctorContext
from flurm.cli.doctor.differences import compare, group_nodes
from flurm.cli.doctor.findings import Finding, failure, note, ok, warning
from flurm.cli.doctor.survey import Report, Survey, parse_values, plan_survey
from flurm.client.connection import ControllerClient, client_from_config
from flurm.client.errors import NotConfiguredError, RpcError
from flurm.client.job_monitor import fetch_all_jobs, kill_job
from flurm.client.jobs import base_state
from flurm.client.nodes import load_nodes
from flurm.console.sanitize import sanitize_text
from flurm.util.deferred_signals import defer_signals
from protocol import messages as wire
from protocol.constants import (
    NODE_STATE_BASE,
    JobState,
    JobStateFlag,
    MessageType,
    NodeState,
    PartitionFlag,
    PartitionState,
    ShowFlag,
)
from protocol.constants import NodeStateFlag as Flag
from protocol.errno import Errno
from protocol.hostlist import expand, fold_sorted

MAX_NODES, MAX_PARALLEL_JOBS, MAX_OUTPUT_BYTES, JOB_MEMORY_MIB = 100, 8, 1 << 20, 128
ALLOCATION_TIMEOUT_S, CLEANUP_TIMEOUT_S, POLL_S = 15, 10.0, 0.1
_TIMED_OUT = "no answer within --timeout"
_KEPT_VARIABLES = ("SLURM_CONF", "SLURM_CONF_SERVER", "SLURM_JWT", "SALLOC_ACCOUNT", "SALLOC_QOS", "SALLOC_WCKEY")
_OBSTACLES = (
    (Flag.POWERED_DOWN | Flag.POWERING_DOWN | Flag.POWERING_UP | Flag.POWER_DOWN, "in power saving"),
    (Flag.DRAIN | Flag.FAIL, "drained"),
    (Flag.NO_RESPOND | Flag.REBOOT_REQUESTED | Flag.REBOOT_ISSUED, "down"),
    (Flag.RES | Flag.MAINT, "reserved"),
    (Flag.COMPLETING, "busy"),
)


class ClusterOptions(NamedTuple):
    """The options of `flurm doctor --cluster`. Empty `nodes` selects all."""

    config_path: Path | None
    nodes: Sequence[str]
    directories: Sequence[Path]
    timeout_s: float


def check(context: DoctorContext, options: ClusterOptions) -> Iterator[tuple[str, Finding]]:
    """Run the survey on the idle nodes, and yield (area, finding)."""
    if context.controller is None or not context.is_served:
        yield "nodes", failure("no node was checked, because no controller serves this user", "fix the problems above")
        return
    try:
        controller = client_from_config(context.client_config)
        controller.failed_addresses |= context.controller.failed_addresses
        nodes = {node.name: node for node in load_nodes(controller) if node.name}
        request = wire.PartitionInfoRequest(show_flags=int(ShowFlag.ALL) if os.getuid() == 0 else 0)
        partitions = controller.fetch(
            wire.PartitionInfoResponse, MessageType.REQUEST_PARTITION_INFO, request
        ).partition_array
        if unknown := [name for name in options.nodes if name not in nodes]:
            yield (
                "nodes",
                failure(f"the cluster has no node {fold_sorted(unknown)}", "run `flurm sinfo` to list the nodes"),
            )
            return
        targets, skipped = choose_nodes([nodes[name] for name in dict.fromkeys(options.nodes or nodes)], partitions)
        run = _SurveyRun(controller, plan_survey(options.directories), options)
        local = run.collect(targets)
    except (RpcError, NotConfiguredError, OSError) as error:
        yield "nodes", failure(f"cannot check the nodes: {error}", "try again, as an operator or root if it was denied")
        return
    reports = {name: run.reports[name] for name in targets if name in run.reports}
    yield from (("nodes", finding) for finding in (*_summarize(reports, skipped | run.skipped), *run.problems))
    if reports:
        yield from compare(run.survey, local, reports, context.client_config.munge_ttl)
    if len(versions := group_nodes((name, node.version) for name, node in nodes.items() if node.version)) > 1:
        listed = "; ".join(f"{sanitize_text(version)} on {names}" for version, names in versions.items())
        yield "versions", note(f"the nodes report different Slurm versions: {listed}", "upgrade the older node daemons")


def choose_nodes(
    nodes: Sequence[wire.NodeInfo], partitions: Sequence[wire.PartitionInfo]
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the partition to use for each node that can be checked, and the reason for each other node."""
    refusing = PartitionFlag.REQ_RESV | (PartitionFlag.ROOT_ONLY if os.getuid() else PartitionFlag.NO_ROOT)
    usable = [item for item in partitions if item.state_up == PartitionState.UP and not item.flags & refusing]
    # The last one wins. The lowest tier cannot preempt a job that takes the node in the meantime.
    usable.sort(key=lambda item: (item.min_nodes <= 1, -item.priority_tier, item.flags & PartitionFlag.DEFAULT))
    partition_of = {name: item.name or "" for item in usable for name in expand(item.nodes)}
    targets: dict[str, str] = {}
    skipped: dict[str, str] = {}
    for node in nodes:
        name, state = node.name or "", node.node_state & NODE_STATE_BASE
        if obstacle := next((text for flags, text in _OBSTACLES if node.node_state & flags), None):
            skipped[name] = obstacle
        elif state != NodeState.IDLE:
            skipped[name] = "busy" if state in (NodeState.ALLOCATED, NodeState.MIXED) else "down"
        elif name not in partition_of:
            skipped[name] = "in no usable partition"
        elif len(targets) == MAX_NODES:
            skipped[name] = f"over the limit of {MAX_NODES} nodes per run"
        else:
            targets[name] = partition_of[name]
    return targets, skipped


def _summarize(reports: dict[str, Report], skipped: dict[str, str]) -> Iterator[Finding]:
    if checked := [name for name, report in reports.items() if not report.error]:
        yield ok(f"a job ran on {fold_sorted(checked)}")
    elif not reports:
        yield warning("no node was checked", "try again when a node is idle")
    for error, nodes in group_nodes((name, report.error) for name, report in reports.items() if report.error).items():
        yield failure(
            f"the job did not finish on {nodes}: {error}",
            "run `flurm doctor` there; check that your user exists there and that the node can connect to this host",
        )
    for reason, nodes in group_nodes(skipped.items()).items():
        yield note(f"not checked: {nodes} ({reason})", f"run `flurm doctor --cluster --nodes '{nodes}'` later")


class _SurveyRun:
    """The commands of one survey, which all end at its deadline."""

    def __init__(self, controller: ControllerClient, survey: Survey, options: ClusterOptions) -> None:
        self.survey, self._controller = survey, controller
        self.reports: dict[str, Report] = {}
        self.skipped: dict[str, str] = {}
        self.problems: list[Finding] = []
        self._deadline_s = time.monotonic() + options.timeout_s
        self._stop = threading.Event()
        self._environment = {
            name: value
            for name, value in os.environ.items()
            if name in _KEPT_VARIABLES or not name.startswith(("SLURM_", "SALLOC_", "SRUN_"))
        } | ({"FLURM_CONF": str(options.config_path.absolute())} if options.config_path else {})

    def collect(self, targets: dict[str, str]) -> Report:
        """Survey the nodes in their partitions and return this host's report. An interrupt also cleans up."""
        with contextlib.ExitStack() as cleanup:
            for number in (signal.SIGTERM, signal.SIGHUP):
                if signal.getsignal(number) != signal.SIG_IGN:
                    cleanup.callback(signal.signal, number, signal.signal(number, signal.default_int_handler))
            pool = ThreadPoolExecutor(MAX_PARALLEL_JOBS)
            cleanup.callback(self._clean_up, pool)
            local = self._report(self.survey.command(sys.executable))
            if local.error:
                advice = "check this host's mounts and name service, or raise --timeout"
                self.problems.append(failure(f"cannot examine this host: {local.error}", advice))
            else:
                list(pool.map(self._survey_node, targets, targets.values()))
            return local

    def _survey_node(self, node: str, partition: str) -> None:
        client = [sys.executable, "-P", "-m", "flurm.client.main"]
        minutes = math.ceil(max(self._deadline_s - time.monotonic(), 0) / 60) + 1
        output, error = self._run([
            *client, "salloc", "--no-shell", f"--immediate={ALLOCATION_TIMEOUT_S}", f"--job-name={self.survey.name}",
            f"--nodelist={node}", f"--partition={partition}", "--ntasks=1", f"--mem={JOB_MEMORY_MIB}",
            f"--time={minutes}",
        ])  # fmt: skip
        if error or not (granted := re.search(r"Granted job allocation (\d+)", output)):
            self.skipped[node] = f"no allocation: {error}"
            return
        self.reports[node] = self._report([
            *client, "srun", f"--jobid={granted[1]}", "--ntasks=1", "--chdir=/", "--mpi=none", "--input=none",
            "--export=PATH=/usr/local/bin:/usr/bin:/bin", *self.survey.command(),
        ])  # fmt: skip
        with contextlib.suppress(RpcError):  # `_cancel_jobs` tries again and reports a failure.
            kill_job(granted[1], self._controller)

    def _report(self, argv: list[str]) -> Report:
        started_s = time.time()
        output, error = self._run(argv)
        values = parse_values(output)
        return Report(values, started_s, time.time(), "" if "done" in values else error or "its output is incomplete")

    def _run(self, argv: list[str]) -> tuple[str, str]:
        """Run a command until the deadline. Return its output, and the reason if it failed."""
        if self._is_over():
            return "", _TIMED_OUT
        with tempfile.TemporaryFile() as file:
            process = subprocess.Popen(
                argv, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=self._environment, start_new_session=True
            )
            try:
                while process.poll() is None and not self._is_over() and file.tell() < MAX_OUTPUT_BYTES:
                    self._stop.wait(POLL_S)
            finally:
                if (status := process.poll()) is None:
                    os.killpg(process.pid, signal.SIGKILL)
                    with contextlib.suppress(subprocess.TimeoutExpired):  # It may be blocked on a dead mount.
                        process.wait(1)
            output = os.pread(file.fileno(), MAX_OUTPUT_BYTES, 0).decode(errors="replace")
        if not status:
            return output, _TIMED_OUT if status is None else ""
        message = re.search(r"(?:error|fatal): (.{1,300})", output)
        return output, sanitize_text(message[1]) if message else f"exit status {status}"

    def _is_over(self) -> bool:
        return self._stop.is_set() or time.monotonic() >= self._deadline_s

    def _clean_up(self, pool: ThreadPoolExecutor) -> None:
        with defer_signals():
            self._stop.set()
            pool.shutdown(cancel_futures=True)
            try:
                self._cancel_jobs()
            except (RpcError, NotConfiguredError) as error:
                advice = f"run `flurm scancel --name {self.survey.name}`, or wait for their time limit"
                self.problems.append(warning(f"cannot confirm that the jobs have ended: {error}", advice))
            self._stop.clear()
            self._deadline_s = time.monotonic() + CLEANUP_TIMEOUT_S
            self._run(["rmdir", *(f"{path}/{self.survey.marker}" for path in self.survey.directories)])

    def _cancel_jobs(self) -> None:
        """Cancel the jobs by name, which also finds those whose salloc was killed, and wait briefly for their end."""
        deadline_s = time.monotonic() + CLEANUP_TIMEOUT_S
        while True:
            jobs = [job for job in fetch_all_jobs(self._controller, os.getuid()) if job.name == self.survey.name]
            active = [job for job in jobs if base_state(job) <= JobState.SUSPENDED]
            for job in active:
                try:
                    kill_job(str(job.job_id), self._controller)
                except RpcError as error:
                    if error.number != Errno.ESLURM_ALREADY_DONE:
                        raise
            is_ending = active or any(job.job_state & JobStateFlag.COMPLETING for job in jobs)
            if not is_ending or time.monotonic() > deadline_s:
                return
            time.sleep(5 * POLL_S)
