"""Resolution of displayed job IDs to raw IDs, for RPCs that accept only a number."""

from flurm.client import federation
from flurm.client.connection import ControllerClient
from flurm.client.steps.step_ids import parse_selected_step
from protocol.constants import NO_VAL


def resolve_raw_job_id(name: str, controller: ControllerClient) -> int:
    """Return the numeric ID of job `12`, hetjob component `12+1` or array task `12_3`.

    An array task must already have its own record. Raises ValueError or RpcError.
    """
    if name.isdecimal():
        return int(name)
    if (parsed := parse_selected_step(name)).step_id.step_id != NO_VAL:
        raise ValueError(f"{name} is a step id, not a job id")
    return federation.locate_job(parsed, controller)[0]
