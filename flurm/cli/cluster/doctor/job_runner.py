"""The allocations and steps of one run of `flurm doctor --cluster`, which all end at its deadline.

Each allocation is cancelled, whatever became of its step. A failed job would count against the node, and a completed
one would clear the evidence that quarantine has gathered.
"""

import contextlib
import inspect
import math
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from flurm.cli.cluster.doctor import node_probe
from flurm.cli.cluster.doctor.findings import Finding, warning
from flurm.cli.cluster.doctor.survey import STEP_DAEMON_PROGRAM
from flurm.client.connection import ControllerClient
from flurm.client.errors import NotConfiguredError, RpcError
from flurm.client.job_monitor import fetch_all_jobs, kill_job
from flurm.client.jobs import base_state
from flurm.sched.job_shapes import NO_ACCOUNT_TEXT
from flurm.util.deferred_signals import defer_signals
from flurm.util.terminal_text import sanitize_text
from protocol.constants import JobState, JobStateFlag
from protocol.errno import Errno

MAX_PARALLEL_JOBS, MAX_OUTPUT_BYTES, JOB_MEMORY_MIB = 8, 1 << 20, 128
ALLOCATION_TIMEOUT_S, CLEANUP_TIMEOUT_S, POLL_S = 15, 10.0, 0.1
_TIMED_OUT = "no answer within --timeout"
_KEPT_VARIABLES = ("SLURM_CONF", "SLURM_CONF_SERVER", "SLURM_JWT", "SALLOC_ACCOUNT", "SALLOC_QOS", "SALLOC_WCKEY")
_CLIENT = (sys.executable, "-P", "-m", "flurm.client.main")
_NO_PYTHON = "flurm-doctor-no-python"
_RUN_PYTHON = f"""
for python in "{STEP_DAEMON_PROGRAM}" python3; do
    case ${{python##*/}} in python*) "$python" -ISc pass 2>/dev/null && exec "$python" -ISc "$@"; esac
done
echo {_NO_PYTHON}
"""


class NotRunError(Exception):
    """A check could not start, which says nothing about the node. The text is the reason."""


class JobRunner:
    """The runner of commands and jobs. Use it inside `running`."""

    def __init__(self, controller: ControllerClient, name: str, config_path: Path | None, timeout_s: float) -> None:
        """Prepare to run jobs with this name, which must be unique, for `timeout_s` from now."""
        self.name, self._controller = name, controller
        self.problems: list[Finding] = []
        self._deadline_s = time.monotonic() + timeout_s
        self._stop = threading.Event()
        self._pool = ThreadPoolExecutor(MAX_PARALLEL_JOBS)
        self._environment = {
            name: value
            for name, value in os.environ.items()
            if name in _KEPT_VARIABLES or not name.startswith(("SLURM_", "SALLOC_", "SRUN_"))
        } | ({"FLURM_CONF": str(config_path.absolute())} if config_path else {})

    @contextlib.contextmanager
    def running(self, last_command: list[str]) -> Iterator[None]:
        """Cancel the remaining jobs and run `last_command` at the end of the block, also after an interrupt."""
        with contextlib.ExitStack() as cleanup:
            for number in (signal.SIGTERM, signal.SIGHUP):
                if signal.getsignal(number) != signal.SIG_IGN:
                    cleanup.callback(signal.signal, number, signal.signal(number, signal.default_int_handler))
            cleanup.callback(self._clean_up, last_command)
            yield

    def map[T, R](self, work: Callable[[T], R], items: Iterable[T]) -> list[R]:
        """Return the result of `work` for each item, working on several at once."""
        return list(self._pool.map(work, items))

    @contextlib.contextmanager
    def allocation(
        self, nodes: list[str], partition: str, *options: str, memory_mib: int = JOB_MEMORY_MIB
    ) -> Iterator[str]:
        """Hold one CPU on each node and yield the job's ID. Raises NotRunError unless the job starts soon."""
        minutes = math.ceil(max(self._deadline_s - time.monotonic(), 0) / 60) + 1
        output, error = self.run([
            *_CLIENT, "salloc", "--no-shell", f"--immediate={ALLOCATION_TIMEOUT_S}", f"--job-name={self.name}",
            f"--nodelist={','.join(nodes)}", f"--partition={partition}", f"--nodes={len(nodes)}",
            f"--ntasks={len(nodes)}", "--cpus-per-task=1", f"--mem={memory_mib}", f"--time={minutes}", *options,
        ])  # fmt: skip
        if error or not (granted := re.search(r"Granted job allocation (\d+)", output)):
            raise NotRunError(f"no allocation: {error}")
        try:
            yield granted[1]
        finally:
            with contextlib.suppress(RpcError):  # `_cancel_jobs` tries again and reports a failure.
                kill_job(granted[1], self._controller)

    def nodes_without_account(self) -> list[str]:
        """Return the nodes on which a job has not started because the user has no account there. Raises RpcError."""
        reasons = (
            job.state_desc or "" for job in fetch_all_jobs(self._controller, os.getuid()) if job.name == self.name
        )
        return [reason.removeprefix(NO_ACCOUNT_TEXT) for reason in reasons if reason.startswith(NO_ACCOUNT_TEXT)]

    def step_command(self, job_id: str, command: list[str], tasks: int = 1) -> list[str]:
        """Return the srun that runs a command in a job. As in other jobs, the user's library path applies."""
        library_path = ",LD_LIBRARY_PATH" if "LD_LIBRARY_PATH" in self._environment else ""
        return [
            *_CLIENT, "srun", f"--jobid={job_id}", f"--nodes={tasks}", f"--ntasks={tasks}", "--chdir=/", "--mpi=none",
            "--input=none", f"--export=PATH=/usr/local/bin:/usr/bin:/bin{library_path}", *command,
        ]  # fmt: skip

    def probe[T](self, job_id: str, kind: type[T], *arguments: str, tasks: int = 1) -> tuple[list[T], str]:
        """Run `node_probe` in a job. Return the tasks' answers, and the reason if some are missing.

        Raises NotRunError if a node has no Python or the time is over.
        """
        command = ["/bin/sh", "-c", _RUN_PYTHON, "sh", inspect.getsource(node_probe), *arguments]
        output, error = self.run(self.step_command(job_id, command, tasks))
        if _NO_PYTHON in output or error == _TIMED_OUT:
            raise NotRunError(error or "this user can run no Python there")
        try:
            lines = re.findall(r"(?m)^flurm-doctor-probe (.*)", output)
            answers = [msgspec.json.decode(line, type=kind) for line in lines]
        except msgspec.DecodeError:
            answers = []
        return answers, "" if len(answers) == tasks else error or "its output is incomplete"

    def run(self, argv: list[str]) -> tuple[str, str]:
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

    def _clean_up(self, last_command: list[str]) -> None:
        with defer_signals():
            self._stop.set()
            self._pool.shutdown(cancel_futures=True)
            try:
                self._cancel_jobs()
            except (RpcError, NotConfiguredError) as error:
                advice = f"run `flurm scancel --name {self.name}`, or wait for their time limit"
                self.problems.append(warning(f"cannot confirm that the jobs have ended: {error}", advice))
            self._stop.clear()
            self._deadline_s = time.monotonic() + CLEANUP_TIMEOUT_S
            self.run(last_command)

    def _cancel_jobs(self) -> None:
        """Cancel the jobs by name, which also finds those whose salloc was killed, and wait briefly for their end."""
        deadline_s = time.monotonic() + CLEANUP_TIMEOUT_S
        while True:
            jobs = [job for job in fetch_all_jobs(self._controller, os.getuid()) if job.name == self.name]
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
