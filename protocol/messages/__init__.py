# ruff: noqa: F401, F403
"""Record classes for the bodies of all Slurm messages, with one module per area.

Importing this package registers every body. It re-exports each module's `__all__`, so `from protocol.messages import
JobInfo` works. See `protocol.schema` for the layout language and `replies` for short examples.
"""

from protocol.constants import DbdMessageType, MessageType
from protocol.messages.accounting import *
from protocol.messages.accounting_qos import *
from protocol.messages.accounting_usage import *
from protocol.messages.common import *
from protocol.messages.config import *
from protocol.messages.credentials import *
from protocol.messages.dbd_cond import *
from protocol.messages.dbd_cond_history import *
from protocol.messages.dbd_controller import *
from protocol.messages.dbd_jobs import *
from protocol.messages.dbd_lists import *
from protocol.messages.dbd_messages import *
from protocol.messages.dbd_records import *
from protocol.messages.empty_bodies import *
from protocol.messages.federation import *
from protocol.messages.gres import *
from protocol.messages.job_control import *
from protocol.messages.job_info import *
from protocol.messages.job_submit import *
from protocol.messages.launch import *
from protocol.messages.nodes import *
from protocol.messages.partitions import *
from protocol.messages.replies import *
from protocol.messages.reservations import *
from protocol.messages.srun import *
from protocol.messages.stats import *
from protocol.messages.stepmgr import *
from protocol.messages.stepmgr_state import *
from protocol.messages.steps import *
from protocol.messages.topology import *
from protocol.schema import BODIES, Record, declare_empty


def all_bodies() -> dict[int, type[Record] | None]:
    """Return the complete `BODIES` table, of which a client command at first loads only a part."""
    return BODIES
