"""The message types that have an empty body."""

from protocol.constants import DbdMessageType, MessageType
from protocol.schema import declare_empty

__all__: list[str] = []

declare_empty(
    (
        MessageType.REQUEST_NODE_REGISTRATION_STATUS,
        MessageType.REQUEST_RECONFIGURE,
        MessageType.REQUEST_PING,
        MessageType.REQUEST_CONTROL,
        MessageType.REQUEST_HEALTH_CHECK,
        MessageType.REQUEST_TAKEOVER,
        MessageType.REQUEST_ACCT_GATHER_UPDATE,
        MessageType.REQUEST_TOPO_CONFIG,
        MessageType.REQUEST_BURST_BUFFER_INFO,
        MessageType.REQUEST_FED_INFO,
        MessageType.REQUEST_CONTROL_STATUS,
        MessageType.REQUEST_DAEMON_STATUS,
        MessageType.SRUN_PING,
        MessageType.SRUN_STEPS_DRAINED,
        MessageType.RESPONSE_FORWARD_FAILED,
        MessageType.ACCOUNTING_FIRST_REG,
        MessageType.ACCOUNTING_REGISTER_CTLD,
        MessageType.REQUEST_CONTAINER_START,
        MessageType.REQUEST_CONTAINER_PTY,
        MessageType.REQUEST_CONTAINER_STATE,
        DbdMessageType.DBD_RECONFIG,
        DbdMessageType.DBD_GET_STATS,
        DbdMessageType.DBD_CLEAR_STATS,
        DbdMessageType.DBD_SHUTDOWN,
    )
)
