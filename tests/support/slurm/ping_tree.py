"""Script that pings nodes through one node daemon's forwarding tree and prints the response types as JSON.

Run it inside a sandbox: `ping_tree.py MUNGE_KEY PORT NODES WIDTH`.
"""

import json
import os
import sys
import time
from pathlib import Path

from flurm.net import rpc
from protocol.auth import Signer
from protocol.auth.munge import MungeKey
from protocol.constants import MessageType
from protocol.exchange import make_request
from protocol.frame import Forward
from protocol.hostlist import count
from protocol.versions import Version


def main(key: str, port: str, nodes: str, width: str) -> None:
    """Send one 22.05 ping and print the response type by node. The first node has the empty name."""
    signer = Signer(MungeKey(Path(key).read_bytes()), os.getuid(), os.getgid())
    forward = Forward(nodes, timeout_ms=10_000, tree_width=int(width), count=count(nodes))
    request = make_request(MessageType.REQUEST_PING, None, Version.V22_05, signer, time.time(), forward=forward)
    response = rpc.send(("127.0.0.1", int(port)), request, timeout_s=15)
    print(
        json.dumps({"": response.msg_type} | {str(item.node_name): item.msg_type for item in response.frame.ret_list})
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
