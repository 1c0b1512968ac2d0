"""A fake standby controller that replies with a fixed return code, to test how Slurm's clients react.

Run it inside a sandbox: `standby.py MUNGE_KEY ADDRESS CODE`.
"""

import socket
import sys
import time
from pathlib import Path

from protocol.auth import Signer
from protocol.auth.munge import MungeKey
from protocol.constants import MessageType
from protocol.exchange import make_reply
from protocol.frame import FrameReader, decode_frame
from protocol.messages.replies import ReturnCode

PORT = 6817


def main(key: str, address: str, code: str) -> None:
    """Serve connections one at a time until killed."""
    signer = Signer(MungeKey(Path(key).read_bytes()), 0, 0)
    with socket.create_server((address, PORT)) as listener:
        print("ready", flush=True)
        while True:
            connection, _ = listener.accept()
            with connection:
                reply_with_code(connection, signer, int(code))


def reply_with_code(connection: socket.socket, signer: Signer, code: int) -> None:
    """Read one request and reply with the return code `code`."""
    reader = FrameReader()
    while (data := reader.next_frame()) is None:
        received = connection.recv(65536)
        if not received:
            return
        reader.feed(received)
    frame = decode_frame(data)
    print("asked", flush=True)
    record = ReturnCode(return_code=code)
    connection.sendall(make_reply(frame, MessageType.RESPONSE_SLURM_RC, record, signer=signer, now_s=time.time()))


if __name__ == "__main__":
    main(*sys.argv[1:])
