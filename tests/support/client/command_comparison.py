"""Runs a command line with both FLURM's and Debian's clients, and captures their output and requests.

Debian's programs connect to a fake controller that records the requests. FLURM's commands run in this process.
"""

import contextlib
import io
import os
import shlex
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from flurm.client import formatting
from flurm.client.connection import ControllerClient
from flurm.client.main import COMMANDS
from flurm.client.main import run as run_command
from flurm.config import Config
from flurm.net.server.munge_socket import MungeSocket
from protocol.auth import MungeKey, Signer
from protocol.codec import decode_body, encode_body
from protocol.constants import MessageType
from protocol.messages import JobDescription, SubmitResponse
from protocol.versions import Version
from tests.support.client.busy_cluster import QUERIES, BusyCluster
from tests.support.client.fake_controllers import RecordingController
from tests.support.flurmd.fake_controller import FakeController, ReceivedRequest, Responder

__all__ = [
    "COMMAND_LINES_DIR",
    "CommandLine",
    "QueryHarness",
    "QueryResult",
    "SbatchHarness",
    "SubmitResult",
    "load_command_lines",
    "parse_command_line",
]

COMMAND_LINES_DIR = Path(__file__).parents[2] / "data" / "typed"
SCRIPT = "job.sh"
BASE_ENV = {"HOME": "/", "PATH": "/usr/bin:/bin", "TZ": "UTC", "LANG": "C.UTF-8"}
_CONF = """\
ClusterName=typed
SlurmctldHost=localhost({host})
SlurmctldPort={port}
AuthInfo=socket={socket}
NodeName=n[1-9] CPUs=4
PartitionName=debug Nodes=ALL Default=YES
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
GresTypes=gpu,nic
"""


class CommandLine(NamedTuple):
    """A test case: environment variables, a program, its arguments and an optional script directive."""

    variables: dict[str, str]
    program: str
    args: list[str]
    directive: str = ""


def load_command_lines(program: str) -> list[str]:
    """Return the test lines in a program's data file, without blank lines and comments."""
    lines = (COMMAND_LINES_DIR / f"{program}.txt").read_text().splitlines()
    return [line for line in lines if line and not line.startswith("% ")]


def parse_command_line(line: str) -> CommandLine:
    """Parse `NAME=value PROGRAM ARGS`, or a `#SBATCH`, `#PBS` or `#BSUB` directive."""
    if line.startswith("#"):
        return CommandLine({}, "sbatch", [], line)
    args = shlex.split(line)
    program_index = next(index for index, arg in enumerate(args) if arg in COMMANDS)
    return CommandLine(
        dict(arg.split("=", 1) for arg in args[:program_index]), args[program_index], args[program_index + 1 :]
    )


class CommandOutput(NamedTuple):
    """The stdout, stderr and exit status of a program."""

    out: str
    error: str
    status: int


class ClientHarness:
    """A context manager with a fake controller and a slurm.conf, for running Slurm's and FLURM's clients."""

    def __init__(self, directory: Path, respond: Responder) -> None:
        self.directory = directory
        self.signer = Signer(MungeKey(b"what is typed is sent somewhere " * 2), 0, 0)
        self._munge = MungeSocket(str(directory / "munge"), self.signer.key)
        self.controller = FakeController(self.signer, max_version=Version.V22_05)
        self.controller.responder = respond
        host, port = self.controller.address
        (directory / "slurm.conf").write_text(_CONF.format(host=host, port=port, socket=directory / "munge"))

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        self.controller.close()
        self._munge.close()

    def _environment(self, command: CommandLine) -> dict[str, str]:
        return {**BASE_ENV, "SLURM_CONF": str(self.directory / "slurm.conf"), **command.variables}

    def exec_slurm(self, command: CommandLine, *operands: str) -> CommandOutput:
        """Run Debian's program in a subprocess, or the one on the PATH that the command's variables name."""
        process = subprocess.run(
            [command.program, *command.args, *operands], cwd=self.directory, env=self._environment(command), text=True,
            capture_output=True, timeout=20, stdin=subprocess.DEVNULL,
        )  # fmt: skip
        return CommandOutput(process.stdout, process.stderr, process.returncode)

    def exec_flurm(self, controller: ControllerClient, command: CommandLine, *operands: str) -> CommandOutput:
        """Run FLURM's command in this process against `controller`."""
        with self._isolate_process_state(command) as (out, error):
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("flurm.client.main._LazyController.__call__", lambda _: controller)
                status = run_command(command.program, [*command.args, *operands])
            return CommandOutput(*(stream.buffer.getvalue().decode() for stream in (out, error)), status)  # type: ignore[attr-defined]

    @contextlib.contextmanager
    def _isolate_process_state(self, command: CommandLine) -> Iterator[tuple[io.TextIOWrapper, io.TextIOWrapper]]:
        """Set the working directory, environment and streams as for a subprocess; yield stdout and stderr."""
        out, error = (io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True) for _ in range(2))
        with pytest.MonkeyPatch.context() as patch:
            patch.chdir(self.directory)
            for name in os.environ:
                patch.delenv(name)
            for name, value in self._environment(command).items():
                patch.setenv(name, value)
            patch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO()))
            time.tzset()
            formatting.user_name.cache_clear()
            with contextlib.redirect_stdout(out), contextlib.redirect_stderr(error):
                yield out, error
        time.tzset()


class SubmitResult(NamedTuple):
    """The job fields that sbatch sent (empty if it sent none), its stderr and its exit status."""

    sent: dict[str, Any]
    stderr: str
    status: int


class SbatchHarness(ClientHarness):
    """A harness that runs sbatch and captures the submitted job."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, self._respond)
        (directory / "variables").write_bytes(b"ONE=1\0TWO=two\nlines\0")

    def _respond(self, request: ReceivedRequest) -> tuple[int, Any] | None:
        return MessageType.RESPONSE_SUBMIT_BATCH_JOB, SubmitResponse(job_id=7)

    def _write_script(self, command: CommandLine) -> list[str]:
        """Write the batch script and return sbatch's operands, which are empty with --wrap."""
        (self.directory / SCRIPT).write_text(f"#!/bin/sh\n{command.directive}\ntrue\n")
        return [] if any(arg.startswith("--wrap") for arg in command.args) else [SCRIPT]

    def run_slurm(self, command: CommandLine) -> SubmitResult:
        """Submit with Debian's sbatch."""
        result = self.exec_slurm(command, *self._write_script(command))
        if result.status:
            return SubmitResult({}, result.error, result.status)
        request = self.controller.wait_for(MessageType.REQUEST_SUBMIT_BATCH_JOB, timeout_s=10)
        return SubmitResult(_comparable_fields(request.record), result.error, 0)

    def run_flurm(self, command: CommandLine) -> SubmitResult:
        """Submit with FLURM's sbatch."""
        controller = RecordingController()
        controller.cluster, controller.config = "typed", Config(slurm_conf=str(self.directory / "slurm.conf"))
        result = self.exec_flurm(controller, command, *self._write_script(command))
        return SubmitResult(
            _comparable_fields(_round_trip(controller.requests[-1])) if controller.requests else {},
            result.error,
            result.status,
        )


def _round_trip(job: Any) -> Any:
    """Encode and decode a job description, to get it as the controller would receive it."""
    msg_type = MessageType.REQUEST_SUBMIT_BATCH_JOB
    return decode_body(msg_type, encode_body(msg_type, job, Version.V22_05), Version.V22_05)


def _comparable_fields(job: JobDescription) -> dict[str, Any]:
    """Return a job description's fields as a dict, with the environment as a mapping."""
    fields = {name: getattr(job, name) for name in job.__struct_fields__}
    fields["environment"] = dict(entry.partition("=")[::2] for entry in fields["environment"] or ())
    return fields


class QueryResult(NamedTuple):
    """The output of squeue, sinfo or scontrol, and the state-changing requests that it sent."""

    output: CommandOutput
    sent: list[tuple[int, Any]]


class QueryHarness(ClientHarness):
    """A harness that runs squeue, sinfo and scontrol against a read-only `BusyCluster`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, self._respond)
        self._cluster = BusyCluster()
        self._changes: list[tuple[int, Any]] = []

    def _respond(self, request: ReceivedRequest) -> tuple[int, Any] | None:
        if request.msg_type not in QUERIES:
            self._changes.append((request.msg_type, request.record))
        return self._cluster.respond(request)

    def run_slurm(self, command: CommandLine) -> QueryResult:
        """Run the command with Debian's program."""
        return self._with_changes(self.exec_slurm(command))

    def run_flurm(self, command: CommandLine) -> QueryResult:
        """Run the command with FLURM's implementation."""
        controller = ControllerClient(
            [self.controller.address], self.signer, names=[os.uname().nodename], cluster="typed"
        )
        return self._with_changes(self.exec_flurm(controller, command))

    def _with_changes(self, result: CommandOutput) -> QueryResult:
        """Pair the output with the state-changing requests received since the last call."""
        sent, self._changes = self._changes, []
        return QueryResult(result, sent)
