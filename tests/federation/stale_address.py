"""Tells beta, a slurmctld of 22.05, that alpha is where it is not, as it believes after a change of leaders.

Run inside a campus: stale_address.py MUNGE_KEY
"""

import sys
from pathlib import Path

from flurm.net import rpc
from protocol import messages as wire
from protocol.auth import Signer
from protocol.auth.munge import MungeKey
from protocol.constants import MessageType
from protocol.dbd_constants import UpdateType
from protocol.versions import Version

BETA = ("127.0.0.1", 6827)

if __name__ == "__main__":
    how = {"version": Version.V22_05, "signer": Signer(MungeKey(Path(sys.argv[1]).read_bytes()), 0, 0)}
    federation = rpc.call(BETA, MessageType.REQUEST_FED_INFO, None, **how).body
    for each in federation.cluster_list:
        each.fed_send_open = each.fed_recv_open = 0
        each.control_port = 6816 if each.name == "alpha" else each.control_port
    update = wire.AccountingUpdate([wire.DbUpdateObject(type=UpdateType.UPDATE_FEDS, objects=[federation])])
    assert rpc.call(BETA, MessageType.ACCOUNTING_UPDATE_MSG, update, **how).body == wire.ReturnCode()
