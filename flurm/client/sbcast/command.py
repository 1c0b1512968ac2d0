"""sbcast: copy a file to the nodes of a job."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path

from flurm.client import federation
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.options import UsageError, flag, maybe, parse, takes
from flurm.client.sbatch.options import from_environment
from flurm.client.steps.allocation import confirm
from flurm.client.steps.asking import number
from flurm.client.steps.names import name_of, selected, step_id
from flurm.client.steps.nodes import Nodes
from flurm.client.steps.voice import Voice
from flurm.client.texts import user_name
from protocol import messages as wire
from protocol.constants import NO_VAL, BroadcastFlag, MessageType
from protocol.hostlist import expand

__all__ = ["OPTIONS", "Copy", "run"]

OPTIONS = (
    maybe("compress", "C"),  # the file arrives the same without
    flag("force", "f", variable="SBCAST_FORCE"),
    takes("jobid", "j", variable="SLURM_JOB_ID"),
    flag("preserve", "p", variable="SBCAST_PRESERVE"),
    takes("size", "s", variable="SBCAST_SIZE"),
    takes("timeout", "t", variable="SBCAST_TIMEOUT"),
    flag("verbose", "v"),
)
BLOCK = 1 << 23
PATIENCE_S = 60


def run(argv: list[str], controller: Callable[[], Controller]) -> int:
    """Copy, and return the exit status."""
    given, files = parse("sbcast", OPTIONS, argv)
    options = dict(from_environment(os.environ, OPTIONS)) | dict(given)
    voice = Voice("sbcast", is_verbose="verbose" in options)
    voice.tell_options(options)
    if len(files) != 2:
        raise UsageError(f'Need two file names, have {len(files)} names\nTry "sbcast --help" for more information')
    if files[1].endswith("/"):
        raise voice.failure("Target filename cannot be a directory.")
    if not options.get("jobid"):
        raise voice.failure(
            "Need a job id to run this command.  Run from within a Slurm job or use the --jobid option."
        )
    if not (size := re.fullmatch(r"([1-9][0-9]{0,9})([km]?)", (options.get("size") or str(BLOCK)).lower())):
        raise voice.failure("Invalid --size specification")
    block = min(BLOCK, int(size[1]) << {"": 0, "k": 10, "m": 20}[size[2]])
    copy = Copy(
        *_step(options["jobid"] or "", controller(), voice),
        voice,
        block,
        number(options, "timeout", voice) or PATIENCE_S,
    )
    copy.send(files[0], str(Path(files[1]).absolute()), replaces="force" in options, keeps_times="preserve" in options)
    return 0


def _step(name: str, controller: Controller, voice: Voice) -> tuple[wire.SelectedStep, Controller]:
    """That of --jobid, and the cluster where it runs."""
    try:
        job_id, there = federation.runs(named := selected(name), controller)
    except ValueError as error:
        raise voice.failure(str(error)) from error
    except Refused as error:
        if error.passes and name.isdecimal():  # a copy waits for the controllers, and is sent on by them
            return named, controller
        raise voice.failure(f"Slurm job {name} lookup error: {error}", 255) from error
    step = step_id(job_id, named.step_id.step_id, named.step_id.step_het_comp)
    # The id of the first part alone would mean all parts.
    return wire.SelectedStep(step, NO_VAL, 0 if named.het_job_offset == 0 else NO_VAL), there


class Copy:
    """Sends files to the nodes of a job or a step, so many bytes at a time. Raises CommandError."""

    def __init__(
        self,
        asked: wire.SelectedStep,
        controller: Controller,
        voice: Voice,
        block: int = BLOCK,
        timeout_s: int = PATIENCE_S,
    ) -> None:
        self._voice, self._block, self._timeout_s = voice, block, timeout_s
        try:
            self._nodes = Nodes(controller, expand(confirm(asked.step_id.job_id, controller, voice).node_list))
            allowed = controller.fetch(
                wire.JobSbcastCred, MessageType.REQUEST_JOB_SBCAST_CRED, asked, self._nodes.version
            )
        except Refused as error:
            raise voice.failure(f"Slurm job {name_of(asked.step_id)} lookup error: {error}", 255) from error
        self._nodes.names, self._credential = expand(allowed.node_list), allowed.sbcast_cred

    def send(self, source: str, target: str, *, replaces: bool, keeps_times: bool) -> None:
        """One file, with its mode."""
        try:
            file = Path(source).open("rb")  # noqa: SIM115 closed below
        except OSError as error:
            raise self._voice.failure(f"Can't open `{source}`: {error.strerror}", 255) from error
        with file:
            facts = os.fstat(file.fileno())
            part = wire.FileBcast(
                modes=facts.st_mode, uid=os.getuid(), user_name=user_name(os.getuid()), gid=os.getgid(), fname=target,
                atime=int(facts.st_atime) * keeps_times, mtime=int(facts.st_mtime) * keeps_times,
                file_size=facts.st_size, flags=int(BroadcastFlag.FORCE) * replaces, cred=self._credential,
            )  # fmt: skip
            while not part.flags & BroadcastFlag.LAST_BLOCK:
                part.block_no, part.block_offset = part.block_no + 1, part.block_offset + len(part.block)
                part.block = file.read(self._block)
                part.block_len = part.uncomp_len = len(part.block)
                part.flags |= 0 if file.peek(1) else int(BroadcastFlag.LAST_BLOCK)
                self._send(part)

    def _send(self, part: wire.FileBcast) -> None:
        for name, answer in self._nodes.ask_all(MessageType.REQUEST_FILE_BCAST, part, self._timeout_s).items():
            if isinstance(answer, Refused):
                raise self._voice.failure(f"REQUEST_FILE_BCAST({name}): {answer}", answer.number & 0xFF or 1)
