"""The launch of a step that no srun attends (`srun --async`): what srun would tell the nodes, the controller does.

What the step runs is kept as scripts are, in two blobs: its environment, which many steps share, and the rest.
"""

from __future__ import annotations

import msgspec

from flurm.bridge.jobs.binding import usual_binding
from flurm.bridge.nodes.credentials import step_credential
from flurm.bridge.nodes.identities import with_identity_told
from flurm.bridge.nodes.launch import Blobs
from flurm.bridge.readable import as_given, give_back
from flurm.bridge.shown.steps import layout_of
from flurm.config.cpu_binds import with_usual_binding
from flurm.config.records import Config
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.nodes import Node
from flurm.core.records.steps import Step
from flurm.node.launch_tasks import launch_tasks, step_variables
from protocol import messages as wire
from protocol.codec import pack, unpack
from protocol.constants import NO_VAL, LaunchFlag, StepFlag
from protocol.credential import LaunchSigner, launch_credential
from protocol.errno import Errno
from protocol.versions import Version

__all__ = ["AGAIN", "TAKEN", "can_run", "launch", "orders_of"]

KEPT_AS = Version.V26_05
TAKEN = (0, Errno.ESLURMD_CREDENTIAL_REPLAYED)
"""A step's credential is the same each time, so a node that has the step already says so."""
AGAIN = (Errno.ESLURMD_TOO_MANY_RPCS, Errno.SLURM_COMMUNICATIONS_SEND_ERROR)
_AS_ASKED = (
    "argv", "cwd", "container", "spank_job_env", "cpus_per_task", "threads_per_core", "cpu_bind",
    "mem_bind", "mem_bind_type", "task_prolog", "task_epilog", "open_mode", "acctg_freq", "profile", "slurmd_debug",
    "cpu_freq_min", "cpu_freq_max", "cpu_freq_gov",
)  # fmt: skip


def can_run(node: Node) -> bool:
    """Whether its daemon runs tasks without an srun."""
    return node.facts is not None and (node.facts.is_flurm or node.facts.protocol_version >= Version.V26_05)


def orders_of(record: wire.StepCreateRequest) -> list[bytes]:
    """The blobs of a step."""
    asked = record.launch_params
    rest = wire.StepCreateRequest(
        flags=record.flags, tres_bind=record.tres_bind, tres_freq=record.tres_freq,
        launch_params=msgspec.structs.replace(asked, env=[]),
    )  # fmt: skip
    give_back(rest)
    return [pack(rest, KEPT_AS), as_given("\0".join(filter(None, asked.env))).encode(errors="surrogateescape")]


def launch(
    job: Job,
    step: Step,
    cluster: Cluster,
    *,
    version: int,
    blobs: Blobs,
    config: Config,
    signer: LaunchSigner,
    now_s: int,
) -> wire.LaunchTasks:
    """The record of REQUEST_LAUNCH_TASKS."""
    rest, environment = map(blobs.get, step.spec.orders)
    request = unpack(wire.StepCreateRequest, rest, KEPT_AS)
    asked, layout = request.launch_params, layout_of(cluster, step, version)
    body = with_identity_told(step_credential(job, step, cluster, step.start_s, version=version), config)
    given = (each.partition("=") for each in environment.decode(errors="surrogateescape").split("\0") if each)
    variables = {name: value for name, _, value in given} | step_variables(step.id, layout, 0, asked.preserve_env)
    flags = {
        LaunchFlag.LOCAL_IO: True, LaunchFlag.BUFFERED_IO: asked.buffered_stdio, LaunchFlag.LABEL_IO: asked.labelio,
        LaunchFlag.MULTI_PROG: asked.multi_prog, LaunchFlag.OVERCOMMIT: step.spec.overcommit,
        LaunchFlag.KILL_ON_BAD_EXIT: request.flags & StepFlag.KILL_ON_BAD_EXIT,
    }  # fmt: skip
    output = asked.output_filename or "slurm-%J.out"
    return launch_tasks(
        body.step_id, layout, cred=launch_credential(body, version, signer, now_s), cred_version=version,
        env=[f"{name}={value}" for name, value in variables.items()], mpi_plugin_id=NO_VAL,
        flags=sum(int(flag) for flag, is_wanted in flags.items() if is_wanted),
        tres_bind=request.tres_bind, tres_freq=request.tres_freq,
        cpu_bind_type=with_usual_binding(asked.cpu_bind_type, usual_binding(job, cluster, config)),
        ifname=_file(asked.input_filename), ofname=_file(output), efname=_file(asked.error_filename or output),
        **{name: getattr(asked, name) for name in _AS_ASKED},
    )  # fmt: skip


def _file(given: str | None) -> str:
    return "/dev/null" if not given or given.lower() == "none" else given
