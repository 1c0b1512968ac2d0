"""Launch of asynchronous steps (`srun --async`), for which the controller sends srun's launch request.

Like job scripts, the launch data is stored in blobs: one for the environment, which many steps share, and one for the
rest.
"""

import msgspec

from flurm.bridge.info.steps import build_step_layout
from flurm.bridge.jobs.cpu_bind import default_cpu_bind
from flurm.bridge.nodes.credentials import step_credential
from flurm.bridge.nodes.identities import with_launch_identity
from flurm.bridge.nodes.launch import BlobReader
from flurm.config.cpu_bind import with_default_binding
from flurm.config.records import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.steps import Step
from flurm.core.steps.ports import format_ports
from flurm.slurm.launch.launch_tasks import build_launch_tasks, step_variables
from flurm.slurm.sanitize import restore_record, restore_text
from protocol import messages as wire
from protocol.codec import pack, unpack
from protocol.constants import NO_VAL, LaunchFlag, StepFlag
from protocol.credential import LaunchSigner, sign_launch_credential
from protocol.errno import Errno
from protocol.versions import Version

STORED_VERSION = Version.V26_05
ACCEPTED_CODES = (0, Errno.ESLURMD_CREDENTIAL_REPLAYED)
"""A retry uses the same credential, so a node that already has the step reports a replay."""
RETRYABLE_CODES = (Errno.ESLURMD_TOO_MANY_RPCS, Errno.SLURM_COMMUNICATIONS_SEND_ERROR)
_COPIED_PARAMS = (
    "argv", "cwd", "container", "spank_job_env", "cpus_per_task", "threads_per_core", "cpu_bind",
    "mem_bind", "mem_bind_type", "task_prolog", "task_epilog", "open_mode", "acctg_freq", "profile", "slurmd_debug",
    "cpu_freq_min", "cpu_freq_max", "cpu_freq_gov",
)  # fmt: skip


def supports_async_steps(node: Node) -> bool:
    """Return whether a node's daemon can run tasks without an srun."""
    return node.facts is not None and (node.facts.is_flurm or node.facts.protocol_version >= Version.V26_05)


def encode_launch_blobs(record: wire.StepCreateRequest) -> list[bytes]:
    """Encode an `srun --async` step for storage, as [launch parameters, environment]."""
    params = record.launch_params
    rest = wire.StepCreateRequest(
        flags=record.flags, tres_bind=record.tres_bind, tres_freq=record.tres_freq,
        launch_params=msgspec.structs.replace(params, env=[]),
    )  # fmt: skip
    restore_record(rest)
    return [
        pack(rest, STORED_VERSION),
        restore_text("\0".join(filter(None, params.env))).encode(errors="surrogateescape"),
    ]


def build_step_launch(
    job: Job,
    step: Step,
    cluster: Cluster,
    *,
    version: int,
    blobs: BlobReader,
    config: Config,
    signer: LaunchSigner,
    now_s: int,
) -> wire.LaunchTasks:
    """Build the REQUEST_LAUNCH_TASKS record for an asynchronous step."""
    rest, environment = map(blobs.get, step.spec.launch_digests)
    request = unpack(wire.StepCreateRequest, rest, STORED_VERSION)
    params, layout = request.launch_params, build_step_layout(cluster, step, version)
    body = with_launch_identity(step_credential(job, step, cluster, step.start_s, version=version), job.spec, config)
    pairs = (item.partition("=") for item in environment.decode(errors="surrogateescape").split("\0") if item)
    variables = {name: value for name, _, value in pairs} | step_variables(step.id, layout, 0, params.preserve_env)
    if ports := format_ports(step.ports):
        variables["SLURM_STEP_RESV_PORTS"] = ports
    flags = {
        LaunchFlag.LOCAL_IO: True, LaunchFlag.BUFFERED_IO: params.buffered_stdio, LaunchFlag.LABEL_IO: params.labelio,
        LaunchFlag.MULTI_PROG: params.multi_prog, LaunchFlag.OVERCOMMIT: step.spec.overcommit,
        LaunchFlag.KILL_ON_BAD_EXIT: request.flags & StepFlag.KILL_ON_BAD_EXIT,
    }  # fmt: skip
    output = params.output_filename or "slurm-%J.out"
    return build_launch_tasks(
        body.step_id, layout, cred=sign_launch_credential(body, version, signer, now_s), cred_version=version,
        env=[f"{name}={value}" for name, value in variables.items()], mpi_plugin_id=NO_VAL,
        flags=sum(int(flag) for flag, is_set in flags.items() if is_set),
        tres_bind=request.tres_bind, tres_freq=request.tres_freq, oom_kill_step=params.oom_kill_step == 1,
        cpu_bind_type=with_default_binding(params.cpu_bind_type, default_cpu_bind(job, cluster, config)),
        ifname=_io_path(params.input_filename), ofname=_io_path(output),
        efname=_io_path(params.error_filename or output),
        **{name: getattr(params, name) for name in _COPIED_PARAMS},
    )  # fmt: skip


def _io_path(name: str | None) -> str:
    """Return the file name, or /dev/null if it is missing or `none`."""
    return "/dev/null" if not name or name.lower() == "none" else name
