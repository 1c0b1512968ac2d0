"""Display of PreemptMode. A partition that is reported without a mode inherits the cluster's."""

from collections.abc import Iterable

from flurm.client.connection import ControllerClient
from protocol.constants import NO_VAL16, MessageType, PreemptMode
from protocol.messages.common import LastUpdate
from protocol.messages.config import BuildInfoResponse
from protocol.messages.partitions import PartitionInfo

_DISPLAY_ORDER = (PreemptMode.GANG, PreemptMode.SUSPEND, PreemptMode.REQUEUE, PreemptMode.CANCEL)


def format_preempt_mode(mode: int) -> str:
    """Format PreemptMode flags as comma-separated names, or `OFF`."""
    return ",".join(flag.name or "" for flag in _DISPLAY_ORDER if mode != NO_VAL16 and mode & flag) or "OFF"


def inherit_preempt_mode(partitions: Iterable[PartitionInfo], controller: ControllerClient) -> None:
    """Set the cluster's PreemptMode on partitions that have none. Raises RpcError."""
    if unset := [partition for partition in partitions if partition.preempt_mode == NO_VAL16]:
        mode = controller.fetch(BuildInfoResponse, MessageType.REQUEST_BUILD_INFO, LastUpdate()).preempt_mode
        for partition in unset:
            partition.preempt_mode = mode
