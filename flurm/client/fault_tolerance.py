"""The client's side of fault tolerance: the command-line options, the check of the controller and forced reruns."""

import shlex
from collections.abc import Collection, Iterable

from flurm.client import jobs
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.options import ParsedOptions, flag, optional_arg, with_arg
from flurm.config.discovery import has_lab_defaults
from protocol import messages as wire
from protocol.constants import NO_VAL, JobStateFlag, MessageType, ShowFlag
from protocol.container_images import KEEP_VARIABLE, NO_IMAGE
from protocol.errno import Errno
from protocol.job_options import (
    BY_ARGUMENT,
    CONTINUES,
    DIRECTIVE,
    IMAGE_OPTIONS,
    INPUT_OPTIONS,
    SPANK_PREFIX,
    STOP_WAITING_FLAG,
    UV_OPTIONS,
    JobOptions,
    format_arguments,
    parse_arguments,
    requested_options,
)

OPTIONS = tuple(
    (optional_arg if option.implied else with_arg if option.metavar else flag)(name[2:].replace("-", "_"))._replace(
        is_recent=option in IMAGE_OPTIONS + INPUT_OPTIONS + UV_OPTIONS
    )
    for name, option in BY_ARGUMENT.items()
    if name != "--extra"  # It is parsed as Slurm's option, and `interpret_extra` decides.
    if option is not CONTINUES
)
UV_EXTRA = "uv_extra"


def interpret_extra(given: ParsedOptions, controller: ControllerClient) -> ParsedOptions:
    """Give --extra the meaning that it has to uv, unless the cluster has a slurm.conf."""
    if "extra" not in dict(given):
        return given
    session = controller.session
    is_lab = not session.login.account.has_slurm_conf if session else has_lab_defaults(controller.config)
    return [(UV_EXTRA if name == "extra" and is_lab else name, value) for name, value in given]


def add_options(job: wire.JobDescription, given: ParsedOptions) -> JobOptions:
    """Add FLURM's own options among `given` to a job, and return them with its script's. Raises CommandError."""
    names = {option.dest: f"--{option.longs[0]}" for option in OPTIONS} | {UV_EXTRA: "--extra"}
    words = [names[dest] + ("" if value is None else f"={value}") for dest, value in given if dest in names]
    try:
        if words:
            job.spank_job_env.append(SPANK_PREFIX + format_arguments(parse_arguments(shlex.join(words)).given()))
        return requested_options(job.script, job.spank_job_env)
    except ValueError as error:
        raise CommandError(str(error)) from None


def has_image(job: wire.JobDescription) -> bool:
    """Return whether a job with valid options runs in a container image."""
    return requested_options(job.script, job.spank_job_env).container not in (None, NO_IMAGE)


def prefer_variables(job: wire.JobDescription, names: Collection[str]) -> None:
    """Make variables that were set explicitly for a job override those of its container image, if it has one."""
    if names and has_image(job):
        job.environment.append(f"{KEEP_VARIABLE}={','.join(names)}")


def step_container(job: wire.JobDescription) -> str | None:
    """Return the container of srun's launch request: its OCI bundle, or else its image options as a `#FLURM` line."""
    values = requested_options(None, job.spank_job_env).given()
    if values and job.container:
        raise CommandError("--container and --container-image are mutually exclusive")
    return f"{DIRECTIVE} {format_arguments(values)}" if values else job.container


def has_options(job: wire.JobDescription) -> bool:
    """Return whether a job requests fault tolerance, or tries to with an invalid option."""
    try:
        return any(requested_options(job.script, job.spank_job_env).given().values())
    except ValueError:
        return True


def check_support(job: wire.JobDescription, controller: ControllerClient) -> None:
    """Raise RpcError if a job has options that the controller would ignore, as Slurm and older releases do."""
    if has_options(job):
        is_for_image = any("--container-" in (text or "") for text in job.spank_job_env)
        feature = "fault tolerance options (#FLURM lines, --retries, --fence and so on)"
        require_support(controller, "--container-image" if is_for_image else feature)


def require_support(controller: ControllerClient, feature: str) -> None:
    """Raise an RpcError that names `feature` unless all controllers support fault tolerance."""
    if controller.is_remote_login:  # Every release with a gateway does.
        return
    request = wire.JobIdRequest(job_id=0, show_flags=int(ShowFlag.FAULT_TOLERANCE))
    try:
        if controller.fetch(wire.BatchScript, MessageType.REQUEST_BATCH_SCRIPT, request).data == DIRECTIVE:
            return
    except RpcError as error:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            raise
    text = f"the controller does not support {feature}; it is Slurm or an older release of FLURM"
    raise RpcError(Errno.ESLURM_NOT_SUPPORTED, text)


def stop_waiting(records: Iterable[wire.JobInfo], controller: ControllerClient) -> list[wire.JobInfo]:
    """Let those of the jobs that wait for a lost node start again, and return them. Raises RpcError."""
    released = []
    for job in records:
        if not (jobs.is_pending(job) and job.job_state & JobStateFlag.COMPLETING):
            continue
        request = wire.RequeueJob(job_id=NO_VAL, job_id_str=jobs.format_job_id(job), flags=STOP_WAITING_FLAG)
        try:
            controller.request(MessageType.REQUEST_JOB_REQUEUE, request)
            released.append(job)
        except RpcError as error:
            if error.number != Errno.ESLURM_DISABLED:  # It is only cleaning up.
                raise
    return released
