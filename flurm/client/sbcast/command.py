"""sbcast: copy a file to the nodes of a job."""

import os
import re
from collections.abc import Callable
from pathlib import Path

import protocol.messages.interactive as wire
from flurm.client import federation
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.formatting import user_name
from flurm.client.options import UsageError, flag, optional_arg, parse, with_arg
from flurm.client.sbatch.options import options_from_env
from flurm.client.steps.allocation import confirm_allocation
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.job_options import int_option
from flurm.client.steps.node_client import NodeClient
from flurm.client.steps.step_ids import format_step_id, make_step_id, parse_selected_step
from protocol.constants import NO_VAL, BroadcastFlag, MessageType
from protocol.field_constants import Compression
from protocol.hostlist import expand

OPTIONS = (
    optional_arg("compress", "C"),  # Accepted and ignored, since the result is the same.
    flag("force", "f", env_var="SBCAST_FORCE"),
    with_arg("jobid", "j", env_var="SLURM_JOB_ID"),
    flag("preserve", "p", env_var="SBCAST_PRESERVE"),
    with_arg("size", "s", env_var="SBCAST_SIZE"),
    with_arg("timeout", "t", env_var="SBCAST_TIMEOUT"),
    flag("verbose", "v"),
)
BLOCK_BYTES = 1 << 23
TIMEOUT_S = 60


def run(argv: list[str], controller: Callable[[], ControllerClient]) -> int:
    """Run sbcast and return the exit status."""
    parsed, files = parse("sbcast", OPTIONS, argv)
    options = dict(options_from_env(os.environ, OPTIONS)) | dict(parsed)
    log = CommandLog("sbcast", is_verbose="verbose" in options)
    log.dump_options(options)
    if len(files) != 2:
        raise UsageError(f'Need two file names, have {len(files)} names\nTry "sbcast --help" for more information')
    if files[1].endswith("/"):
        raise log.make_error("Target filename cannot be a directory.")
    if not options.get("jobid"):
        raise log.make_error(
            "Need a job id to run this command.  Run from within a Slurm job or use the --jobid option."
        )
    if not (size := re.fullmatch(r"([1-9][0-9]{0,9})([km]?)", (options.get("size") or str(BLOCK_BYTES)).lower())):
        raise log.make_error("Invalid --size specification")
    block_bytes = min(BLOCK_BYTES, int(size[1]) << {"": 0, "k": 10, "m": 20}[size[2]])
    broadcaster = FileBroadcaster(
        *_locate_step(options["jobid"] or "", controller(), log),
        log,
        block_bytes,
        int_option(options, "timeout", log) or TIMEOUT_S,
    )
    broadcaster.send(
        files[0], str(Path(files[1]).absolute()), overwrite="force" in options, preserve_times="preserve" in options
    )
    return 0


def _locate_step(
    name: str, controller: ControllerClient, log: CommandLog
) -> tuple[wire.SelectedStep, ControllerClient]:
    """Return the job or step named by --jobid, and a client for the cluster that runs it."""
    try:
        job_id, client = federation.locate_job(target := parse_selected_step(name), controller)
    except ValueError as error:
        raise log.make_error(str(error)) from error
    except RpcError as error:
        if error.is_transient and name.isdecimal():  # FileBroadcaster waits for a controller and follows its reroute.
            return target, controller
        raise log.make_error(f"Slurm job {name} lookup error: {error}", 255) from error
    step = make_step_id(job_id, target.step_id.step_id, target.step_id.step_het_comp)
    # Without an offset, the first component's ID would select all components.
    return wire.SelectedStep(step, NO_VAL, 0 if target.het_job_offset == 0 else NO_VAL), client


class FileBroadcaster:
    """A sender of files, block by block, to the nodes of a job or step. Raises CommandError."""

    def __init__(
        self,
        step: wire.SelectedStep,
        controller: ControllerClient,
        log: CommandLog,
        block_bytes: int = BLOCK_BYTES,
        timeout_s: int = TIMEOUT_S,
    ) -> None:
        """Fetch the nodes and the sbcast credential of a job or step from the controller.

        `timeout_s` applies to each block sent later. Raises CommandError.
        """
        self._log, self._block_bytes, self._timeout_s = log, block_bytes, timeout_s
        try:
            self._nodes = NodeClient(
                controller, expand(confirm_allocation(step.step_id.job_id, controller, log).node_list)
            )
            response = controller.fetch(
                wire.JobSbcastCred, MessageType.REQUEST_JOB_SBCAST_CRED, step, self._nodes.version
            )
        except RpcError as error:
            raise log.make_error(f"Slurm job {format_step_id(step.step_id)} lookup error: {error}", 255) from error
        self._nodes.names, self._credential = expand(response.node_list), response.sbcast_cred

    def send(self, source: str, target: str, *, overwrite: bool, preserve_times: bool, compress: bool = False) -> None:
        """Copy one file to all the nodes, preserving its mode."""
        try:
            file = Path(source).open("rb")  # noqa: SIM115 closed below
        except OSError as error:
            raise self._log.make_error(f"Can't open `{source}`: {error.strerror}", 255) from error
        with file:
            file_stat = os.fstat(file.fileno())
            request = wire.FileBcast(
                modes=file_stat.st_mode,
                uid=os.getuid(),
                user_name=user_name(os.getuid()),
                gid=os.getgid(),
                fname=target,
                atime=int(file_stat.st_atime) * preserve_times,
                mtime=int(file_stat.st_mtime) * preserve_times,
                file_size=file_stat.st_size,
                flags=int(BroadcastFlag.FORCE) * overwrite,
                cred=self._credential,
            )
            while not request.flags & BroadcastFlag.LAST_BLOCK:
                request.block_no, request.block_offset = request.block_no + 1, request.block_offset + request.uncomp_len
                request.block = file.read(self._block_bytes)
                request.block_len = request.uncomp_len = len(request.block)
                request.flags |= 0 if file.peek(1) else int(BroadcastFlag.LAST_BLOCK)
                if compress and request.block:
                    _compress_block(request)
                self._send_block(request)

    def _send_block(self, request: wire.FileBcast) -> None:
        """Send one block of the file to all the nodes. Raises CommandError if any of them fails."""
        for name, response in self._nodes.request_all(MessageType.REQUEST_FILE_BCAST, request, self._timeout_s).items():
            if isinstance(response, RpcError):
                raise self._log.make_error(f"REQUEST_FILE_BCAST({name}): {response}", response.number & 0xFF or 1)


def _compress_block(request: wire.FileBcast) -> None:
    """Compress a request's block with LZ4, unless that would make it larger."""
    import cramjam

    packed = bytes(cramjam.lz4.compress_block(request.block, store_size=False))
    request.compress = int(Compression.LZ4 if len(packed) < request.block_len else Compression.OFF)
    if request.compress:
        request.block, request.block_len = packed, len(packed)
