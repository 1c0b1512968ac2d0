"""News for srun and salloc, as the messages that they take."""

from __future__ import annotations

from flurm.bridge import step_ids
from flurm.core.effects import News
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.schema import Record

__all__ = ["messages_of"]


def messages_of(news: News, job_id: int, step_id: int | None, text: str, now_s: int) -> list[tuple[int, Record | None]]:
    """What is sent, in its order, about a step or (None) about its job."""
    step = step_ids.to_wire(job_id, NO_VAL if step_id is None else step_id)
    match news:
        case News.OVER:
            return [(MessageType.SRUN_JOB_COMPLETE, step)]
        case News.TIME_UP:  # salloc names the limit as the cause where that has passed
            return [
                (MessageType.SRUN_TIMEOUT, wire.SrunTimeout(step, now_s - 1)),
                (MessageType.SRUN_JOB_COMPLETE, step),
            ]
        case News.NODE_LOST:
            return [(MessageType.SRUN_NODE_FAIL, wire.SrunNodeFail(step, text))]
        case News.DRAINED:
            return [(MessageType.SRUN_STEPS_DRAINED, None)]
        case News.MESSAGE:
            return [(MessageType.SRUN_USER_MSG, wire.SrunUserMessage(job_id, step, text))]
