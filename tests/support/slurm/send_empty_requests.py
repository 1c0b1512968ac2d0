"""Script that sends empty requests of the named types to a controller as a given user.

Run it inside a sandbox: `send_empty_requests.py MUNGE_KEY UID NAME...`. It prints a JSON object that maps each name to
the return code, to the response type if there is no return code, or to "closed".

The codes in `tests.support.bridge.recorded_permissions` were recorded from slurmctld 22.05 with this script. Leave out
REQUEST_KILL_JOB: without a job it crashes that slurmctld.
"""

import json
import sys
import time
from pathlib import Path

from flurm.net import rpc
from protocol.auth import Signer
from protocol.auth.munge import MungeKey
from protocol.codec import body_class, message_name
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.exchange import make_request
from protocol.versions import Version

PORT = 6817


def main(key: str, uid: str, *names: str) -> None:
    """Send the requests in order, using the 22.05 protocol, and print the results."""
    signer = Signer(MungeKey(Path(key).read_bytes()), int(uid), int(uid))
    print(json.dumps({name: send_empty_request(signer, MessageType[name]) for name in names}))


def send_empty_request(signer: Signer, msg_type: MessageType) -> int | str:
    """Send a request with a default body and return the return code, the response type or "closed"."""
    record_class = body_class(msg_type)
    try:
        request = make_request(msg_type, record_class() if record_class else None, Version.V22_05, signer, time.time())
        response = rpc.send(("127.0.0.1", PORT), request, timeout_s=4)
    except rpc.UnreachableError, ProtocolError:  # Also if 22.05 has no such message.
        return "closed"
    code = getattr(response.body, "return_code", None)
    if code is None:
        return message_name(response.msg_type)
    return code - (1 << 32) if code >= 1 << 31 else code


if __name__ == "__main__":
    main(*sys.argv[1:])
