"""The functions that find a job for a tunnel and add its step. They run in the controller, as the caller."""

from typing import TYPE_CHECKING, Any, NamedTuple

from flurm.controller.gateway import on_behalf
from flurm.controller.gateway.messages import Caller, HttpError
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import Job
from flurm.slurm.sanitize import restore_text
from flurm.util.user_names import is_same_user
from protocol import messages as wire
from protocol import tunnels
from protocol.codec import decode_body, encode_body, message_name
from protocol.constants import NO_VAL, NO_VAL16, CpuBind, MessageType, StepFlag, TaskDistribution
from protocol.errno import errno_text
from protocol.extensions import OpenTunnel, encode_request
from protocol.frame import decode_frame
from protocol.gateway import unsigned_frame
from protocol.messages.steps import LaunchParams
from protocol.versions import Version

if TYPE_CHECKING:
    from flurm.controller.environment import ControllerSystem

STEP_NAME = "ssh"
_VERSION = Version.V26_05
"""The first protocol version with steps that the controller launches."""


class NodeRequest(NamedTuple):
    """A job's first node, its address, and the signed request that opens a tunnel there."""

    node: str
    address: tuple[str, int]
    data: bytes


def sign_tunnel_request(system: ControllerSystem, caller: Caller, job_id: int, request: bytes) -> NodeRequest:
    """Return the request for the node of one of the caller's running jobs. Raises HttpError."""
    job, node = _find_running_job(system, caller, job_id)
    record = encode_request(OpenTunnel(job_id, job.is_batch, request))
    return NodeRequest(node, *on_behalf.sign_for_node(system, caller, node, record))


def add_server_step(system: ControllerSystem, caller: Caller, job_id: int, request_id: str) -> int:
    """Add an overlapping step with the tunnel server on the job's first node, and return its ID. Raises HttpError."""
    job, node = _find_running_job(system, caller, job_id)
    variables = {"SLURM_JOB_ID": job_id, "SLURM_JOBID": job_id, "SLURM_MPI_TYPE": "none"}
    params = LaunchParams(
        has_argv=True, argv=[tunnels.STEP_COMMAND], env=[f"{name}={value}" for name, value in variables.items()],
        cwd=restore_text(job.script.work_dir or "/"), output_filename="none", cpus_per_task=1,
        cpu_bind_type=int(CpuBind.NONE),
    )  # fmt: skip
    record = wire.StepCreateRequest(
        step_id=wire.StepId(0, job_id, NO_VAL, NO_VAL), array_task_id=NO_VAL, user_id=caller.uid, name=STEP_NAME,
        min_nodes=1, max_nodes=1, num_tasks=1, cpu_count=1, node_list=node, relative=NO_VAL16, resv_port_cnt=0,
        task_dist=TaskDistribution.BLOCK, plane_size=NO_VAL16, threads_per_core=NO_VAL16, ntasks_per_tres=NO_VAL16,
        cpu_freq_min=NO_VAL, cpu_freq_max=NO_VAL, cpu_freq_gov=NO_VAL, launch_params=params,
        flags=int(StepFlag.ASYNC | StepFlag.OVERLAP_FORCE | StepFlag.WHOLE),
    )  # fmt: skip
    kind = MessageType.REQUEST_JOB_STEP_CREATE
    data = unsigned_frame(kind, _VERSION, encode_body(kind, record, _VERSION))
    relayed = on_behalf.Relayed(data, message_name(kind), request_id, ("127.0.0.1", 0))
    frame = decode_frame(on_behalf.ask_controller(system, caller, relayed)[0])
    reply: Any = decode_body(frame.msg_type, frame.body, frame.version)
    if code := getattr(reply, "return_code", 0):
        reason = getattr(reply, "err_msg", None) or errno_text(code)
        raise HttpError(409, f"cannot add a step to job {job_id}: {reason}")
    return int(reply.step_id.step_id)


def require_live_step(system: ControllerSystem, job_id: int, step_id: int) -> None:
    """Raise HttpError if the step that was added to a job has already ended."""
    cluster = system.env.published.known_cluster
    steps = cluster.steps.get(job_id) if cluster else None
    if steps and steps.next_id > step_id and all(step.id != step_id for step in (*steps.running, *steps.queued)):
        raise failed_step(job_id, step_id)


def failed_step(job_id: int, step_id: int) -> HttpError:
    """Return the error for a step that was added to a job and ended without serving the connection."""
    advice = f"see `sacct -j {job_id}`, and run `flurm doctor` on its node"
    return HttpError(424, f"step {job_id}.{step_id}, which serves connections to the job, has failed; {advice}")


def _find_running_job(system: ControllerSystem, caller: Caller, job_id: int) -> tuple[Job, str]:
    """Return a job of the caller and its first node. Raises HttpError, which is the same for another user's job."""
    if (cluster := system.env.published.known_cluster) is None:
        raise HttpError(503, "the controller is starting")
    job = cluster.jobs.get(job_id)
    if job is None or job.spec.user_id != caller.uid or not is_same_user(job.spec.user_name, caller.compared_name):
        raise HttpError(404, f"you have no job {job_id}; only its owner can connect to a job")
    if job.state is not JobState.RUNNING or job.is_stopped or not job.node_names:
        raise HttpError(409, f"job {job_id} is not running")
    name = job.batch_host or job.node_names[0]
    if (node := cluster.nodes.get(name)) and node.facts and not node.facts.is_flurm:
        raise HttpError(501, f"node {name} runs Slurm's slurmd, and a tunnel needs flurmd; use `srun --jobid {job_id}`")
    return job, name
