"""A script that gives beta (slurmctld 22.05) a stale address for alpha, as after a leader change.

Run it inside a multi-cluster sandbox: stale_address.py MUNGE_KEY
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
    options = {"version": Version.V22_05, "signer": Signer(MungeKey(Path(sys.argv[1]).read_bytes()), 0, 0)}
    federation = rpc.call(BETA, MessageType.REQUEST_FED_INFO, None, **options).body
    for member in federation.cluster_list:
        member.fed_send_open = member.fed_recv_open = 0
        member.control_port = 6816 if member.name == "alpha" else member.control_port
    update = wire.AccountingUpdate([wire.DbUpdateObject(type=UpdateType.UPDATE_FEDS, objects=[federation])])
    assert rpc.call(BETA, MessageType.ACCOUNTING_UPDATE_MSG, update, **options).body == wire.ReturnCode()
