"""What is typed at FLURM's commands and at Debian's, and what comes of it: what is printed, and what is sent.

Debian's programs talk to a controller of the test's own, which keeps the requests. FLURM's run in this process.
"""

from __future__ import annotations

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

from actors.net.munge_socket import MungeSocket
from flurm.client import texts
from flurm.client.connection import Controller
from flurm.client.main import COMMANDS
from flurm.client.main import run as run_command
from protocol.auth import MungeKey, Signer
from protocol.codec import decode_body, encode_body
from protocol.constants import MessageType
from protocol.messages import JobDescription, SubmitResponse
from protocol.versions import Version
from tests.client.board import QUERIES, Board
from tests.client.test_sbatch import Submissions
from tests.node_daemon.controller import Answering, FakeController, Heard

__all__ = ["LINES", "Printed", "Reader", "Submitted", "Submitter", "Typed", "lines_of", "read"]

LINES = Path(__file__).parents[1] / "data" / "typed"
SCRIPT = "job.sh"
BASE = {"HOME": "/", "PATH": "/usr/bin:/bin", "TZ": "UTC", "LANG": "C.UTF-8"}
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


class Typed(NamedTuple):
    """A line: variables before the program, the program, its words, a directive in the script."""

    variables: dict[str, str]
    program: str
    words: list[str]
    directive: str = ""


def lines_of(program: str) -> list[str]:
    """The lines in the program's file, but for empty ones and comments."""
    lines = (LINES / f"{program}.txt").read_text().splitlines()
    return [line for line in lines if line and not line.startswith("% ")]


def read(line: str) -> Typed:
    """`NAME=value PROGRAM WORDS`, or `#SBATCH WORDS` (as well `#PBS` and `#BSUB`)."""
    if line.startswith("#"):
        return Typed({}, "sbatch", [], line)
    words = shlex.split(line)
    at = next(place for place, word in enumerate(words) if word in COMMANDS)
    return Typed(dict(word.split("=", 1) for word in words[:at]), words[at], words[at + 1 :])


class Said(NamedTuple):
    """What a program printed, and its exit status."""

    out: str
    error: str
    status: int


class Desk:
    """A folder with a controller and its slurm.conf, at which both programs are typed; a context manager."""

    def __init__(self, place: Path, answer: Answering) -> None:
        self.place = place
        self.signer = Signer(MungeKey(b"what is typed is sent somewhere " * 2), 0, 0)
        self._munge = MungeSocket(str(place / "munge"), self.signer.key)
        self.controller = FakeController(self.signer, newest=Version.V22_05)
        self.controller.answers = answer
        host, port = self.controller.address
        (place / "slurm.conf").write_text(_CONF.format(host=host, port=port, socket=place / "munge"))

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        self.controller.close()
        self._munge.close()

    def _environment(self, typed: Typed) -> dict[str, str]:
        return {**BASE, "SLURM_CONF": str(self.place / "slurm.conf"), **typed.variables}

    def run_theirs(self, typed: Typed, *operands: str) -> Said:
        """Debian's program."""
        done = subprocess.run(
            [typed.program, *typed.words, *operands], cwd=self.place, env=self._environment(typed), text=True,
            capture_output=True, timeout=20, stdin=subprocess.DEVNULL,
        )  # fmt: skip
        return Said(done.stdout, done.stderr, done.returncode)

    def run_ours(self, controller: Controller, typed: Typed, *operands: str) -> Said:
        """FLURM's, which asks this controller."""
        with self._surroundings(typed) as (out, error):
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("flurm.client.main._Once.__call__", lambda _: controller)
                status = run_command(typed.program, [*typed.words, *operands])
            return Said(*(stream.buffer.getvalue().decode() for stream in (out, error)), status)  # type: ignore[attr-defined]

    @contextlib.contextmanager
    def _surroundings(self, typed: Typed) -> Iterator[tuple[io.TextIOWrapper, io.TextIOWrapper]]:
        """The folder, the environment and the streams that a program of its own would have."""
        out, error = (io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True) for _ in range(2))
        with pytest.MonkeyPatch.context() as patch:
            patch.chdir(self.place)
            for name in os.environ:
                patch.delenv(name)
            for name, value in self._environment(typed).items():
                patch.setenv(name, value)
            patch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO()))
            time.tzset()
            texts.user_name.cache_clear()
            with contextlib.redirect_stdout(out), contextlib.redirect_stderr(error):
                yield out, error
        time.tzset()


class Submitted(NamedTuple):
    """What came of sbatch: the record that was sent, or what was said and the exit status."""

    sent: dict[str, Any]
    said: str
    status: int


class Submitter(Desk):
    """Types at sbatch."""

    def __init__(self, place: Path) -> None:
        super().__init__(place, self._answer)
        (place / "variables").write_bytes(b"ONE=1\0TWO=two\nlines\0")

    def _answer(self, heard: Heard) -> tuple[int, Any] | None:
        return MessageType.RESPONSE_SUBMIT_BATCH_JOB, SubmitResponse(job_id=7)

    def _operands(self, typed: Typed) -> list[str]:
        (self.place / SCRIPT).write_text(f"#!/bin/sh\n{typed.directive}\ntrue\n")
        return [] if any(word.startswith("--wrap") for word in typed.words) else [SCRIPT]

    def theirs(self, typed: Typed) -> Submitted:
        """Debian's sbatch."""
        said = self.run_theirs(typed, *self._operands(typed))
        if said.status:
            return Submitted({}, said.error, said.status)
        heard = self.controller.wait_for(MessageType.REQUEST_SUBMIT_BATCH_JOB, patience_s=10)
        return Submitted(_record(heard.record), said.error, 0)

    def ours(self, typed: Typed) -> Submitted:
        """FLURM's."""
        controller = Submissions()
        controller.cluster = "typed"
        said = self.run_ours(controller, typed, *self._operands(typed))
        return Submitted(_record(_sent(controller.kept[-1])) if controller.kept else {}, said.error, said.status)


def _sent(job: Any) -> Any:
    """As it arrives."""
    number = MessageType.REQUEST_SUBMIT_BATCH_JOB
    return decode_body(number, encode_body(number, job, Version.V22_05), Version.V22_05)


def _record(job: JobDescription) -> dict[str, Any]:
    """What of a description is to be the same."""
    found = {name: getattr(job, name) for name in job.__struct_fields__}
    found["environment"] = dict(each.partition("=")[::2] for each in found["environment"] or ())
    return found


class Printed(NamedTuple):
    """What came of squeue, sinfo or scontrol: what was printed, and the requests that would change something."""

    said: Said
    sent: list[tuple[int, Any]]


class Reader(Desk):
    """Types at squeue, sinfo and scontrol, which ask a cluster that does not change (tests/client/board.py)."""

    def __init__(self, place: Path) -> None:
        super().__init__(place, self._answer)
        self._board = Board()
        self._changes: list[tuple[int, Any]] = []

    def _answer(self, heard: Heard) -> tuple[int, Any] | None:
        if heard.msg_type not in QUERIES:
            self._changes.append((heard.msg_type, heard.record))
        return self._board.answer(heard)

    def theirs(self, typed: Typed) -> Printed:
        """Debian's program."""
        return self._with_changes(self.run_theirs(typed))

    def ours(self, typed: Typed) -> Printed:
        """FLURM's."""
        controller = Controller([self.controller.address], self.signer, names=[os.uname().nodename], cluster="typed")
        return self._with_changes(self.run_ours(controller, typed))

    def _with_changes(self, said: Said) -> Printed:
        sent, self._changes = self._changes, []
        return Printed(said, sent)
