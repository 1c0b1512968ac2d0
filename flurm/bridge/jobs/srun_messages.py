"""Conversion of job and step events to the messages that srun and salloc expect."""

from flurm.core.effects import SrunEvent
from flurm.slurm import step_ids
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.schema import Record


def build_srun_messages(
    event: SrunEvent, job_id: int, step_id: int | None, text: str, now_s: int
) -> list[tuple[int, Record | None]]:
    """Return the messages for an event in sending order. If `step_id` is None, they concern the job."""
    step = step_ids.to_wire(job_id, NO_VAL if step_id is None else step_id)
    match event:
        case SrunEvent.OVER:
            return [(MessageType.SRUN_JOB_COMPLETE, step)]
        case SrunEvent.TIME_UP:  # salloc reports the time limit as the cause only if it has passed.
            return [
                (MessageType.SRUN_TIMEOUT, wire.SrunTimeout(step, now_s - 1)),
                (MessageType.SRUN_JOB_COMPLETE, step),
            ]
        case SrunEvent.NODE_LOST:
            return [(MessageType.SRUN_NODE_FAIL, wire.SrunNodeFail(step, text))]
        case SrunEvent.DRAINED:
            return [(MessageType.SRUN_STEPS_DRAINED, None)]
        case SrunEvent.MESSAGE:
            return [(MessageType.SRUN_USER_MSG, wire.SrunUserMessage(job_id, step, text))]
