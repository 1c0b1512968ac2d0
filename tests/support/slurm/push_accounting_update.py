"""Script that acts as slurmdbd and notifies a controller that bob was added to account proj1.

The arguments are `KEYFILE RELEASE`. A 22.05 controller gets an ordinary RPC; later releases get the update on a
persistent connection. Prints the return code.
"""

import socket
import sys
import time
from pathlib import Path

from protocol import versions
from protocol.auth import MungeKey, Signer
from protocol.codec import decode_body
from protocol.constants import SLURMCTLD_PORT, MessageType
from protocol.dbd_constants import PersistType, UpdateType
from protocol.exchange import make_request
from protocol.frame import FrameReader, decode_frame
from protocol.messages import AccountingUpdate, DbUpdateObject, PersistInit, ReturnCode
from protocol.persist import PersistClient, PersistEvent, PersistTarget
from protocol.versions import Version
from tests.support.slurm.fake_slurmdbd import make_assoc

BOB = make_assoc(5, "proj1", user="bob", uid=1002, parent_id=3)
UPDATE = AccountingUpdate([DbUpdateObject(UpdateType.ADD_ASSOC, [BOB])])
MSG_TYPE = MessageType.ACCOUNTING_UPDATE_MSG


def read_event(client: PersistClient, peer: socket.socket) -> PersistEvent:
    """Block until the next event arrives from the controller."""
    while (event := client.next_event()) is None:
        client.receive_data(peer.recv(1 << 16) or exit("the controller closed the connection"))
    return event


def send_persistent(peer: socket.socket, signer: Signer, version: Version) -> ReturnCode:
    """Send the update on a persistent connection and return the reply."""
    client = PersistClient(PersistTarget.CONTROLLER, version)
    init = PersistInit(cluster_name="testc", persist_type=PersistType.ACCT_UPDATE, port=6819)
    peer.sendall(client.initiate(init, signer, time.time()))
    read_event(client, peer)
    peer.sendall(client.send(MSG_TYPE, UPDATE))
    return read_event(client, peer).record


def send_rpc(peer: socket.socket, signer: Signer, version: Version) -> ReturnCode:
    """Send the update as an ordinary RPC and return the reply."""
    peer.sendall(make_request(MSG_TYPE, UPDATE, version, signer, time.time(), flags=1))
    reader = FrameReader()
    while (data := reader.next_frame()) is None:
        reader.feed(peer.recv(1 << 16) or exit("the controller closed the connection"))
    reply = decode_frame(data)
    return decode_body(reply.msg_type, reply.body, reply.version)


def main(key_file: str, release: str) -> None:
    """Send the update to the controller on this host and print the return code."""
    version = versions.by_name(release)
    signer = Signer(MungeKey(Path(key_file).read_bytes()), 0, 0)
    with socket.create_connection(("127.0.0.1", SLURMCTLD_PORT), timeout=10) as peer:
        send_update = send_rpc if version == Version.V22_05 else send_persistent
        print(send_update(peer, signer, version).return_code)


if __name__ == "__main__":
    main(*sys.argv[1:])
