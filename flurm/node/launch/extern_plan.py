"""Conversion of REQUEST_LAUNCH_PROLOG into the plan for a job's extern step on this node."""

from collections.abc import Sequence

from flurm.node import scratch
from flurm.node.gres.allocated import NodeGres, compute_gres_access
from flurm.node.launch import from_wire
from flurm.node.launch.plan import StepdSettings, make_plan
from flurm.node.launch.plan_types import ExternPlan
from flurm.node.launch.srun_spec import Display
from flurm.slurm.launch.environment import expand_counts
from flurm.slurm.launch.run_options import load_run_options
from flurm.slurm.launch.spec import EXTERN_STEP, LaunchSpec
from protocol.messages.credentials import CredentialBody


class ExternSpec(LaunchSpec, frozen=True, kw_only=True):
    """The launch spec of an extern step: the job's owner and resources on this node, with no script."""

    display: Display | None = None


def extern_spec(
    credential: CredentialBody, node_id: int, core_cpus: Sequence[Sequence[int]], node_gres: NodeGres
) -> ExternSpec:
    """Build the extern step's spec for the job's node with index `node_id`. Raises `GresMismatchError`."""
    (uid, gid), identity = from_wire.credential_owner(credential), credential.id
    memory = expand_counts(credential.job_mem_alloc, credential.job_mem_alloc_rep_count) or [0]
    return ExternSpec(
        job_id=credential.step_id.job_id,
        restart_count=credential.job_restart_cnt,
        step_id=EXTERN_STEP,
        uid=uid,
        gid=gid,
        gids=tuple(credential.gids or identity.gids),
        user_name=credential.pw_name or identity.pw_name or "",
        script=b"",
        node_id=node_id,
        run=load_run_options(credential),
        cpu_ids=from_wire.allocated_cpus(credential, node_id, core_cpus),
        memory_mib=memory[min(node_id, len(memory) - 1)],
        gres_access=compute_gres_access(node_gres, credential.job_gres_list, node_id),
    )


def make_extern_plan(spec: ExternSpec, node: str, cgroup_root: str, programs: StepdSettings) -> ExternPlan:
    """Build the stepd plan for an extern step. Raises `LaunchRefusedError` if flurmd may not run the job."""
    return {
        **make_plan(spec, node, "", "", cgroup_root, programs),
        "tasks": [],
        "node_id": spec.node_id,
        "display": spec.display.to_plan() if spec.display else None,
        "scratch": scratch.new_path() if spec.display else None,
    }
