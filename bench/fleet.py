"""Fake node daemons that only answer RPCs. Run: python -m bench.fleet KEY PORT HOSTLIST

One server listens on all addresses of the host, and registers each named node with the controller at 127.0.0.1.
"""

import asyncio
import sys
import time
from pathlib import Path

from flurm.net import rpc
from protocol.auth import MungeKey, Signer
from protocol.constants import MessageType
from protocol.exchange import make_reply
from protocol.frame import FrameReader, decode_frame
from protocol.hostlist import expand
from protocol.messages import NodeRegistration, ReturnCode
from protocol.versions import Version

CONTROLLER_ADDRESS = ("127.0.0.1", 6817)


def register_nodes(names: list[str], signer: Signer) -> None:
    """Register each named node with the controller."""
    for name in names:
        registration = NodeRegistration(
            node_name=name, hostname=name, timestamp=int(time.time()), cpus=1, real_memory=1
        )
        rpc.call(
            CONTROLLER_ADDRESS,
            MessageType.MESSAGE_NODE_REGISTRATION_STATUS,
            registration,
            version=Version.V24_11,
            signer=signer,
        )


async def serve(port: int, names: list[str], signer: Signer) -> None:
    """Impersonate the named node daemons: register them, then answer every RPC with success forever."""

    async def handle_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Read one request, reply with success and close the connection."""
        frames = FrameReader()
        while (data := frames.next_frame()) is None:
            if not (received := await reader.read(65536)):
                return writer.close()
            frames.feed(received)
        response = MessageType.RESPONSE_SLURM_RC, ReturnCode()
        writer.write(make_reply(decode_frame(data), *response, signer=signer, now_s=time.time()))
        return writer.close()

    server = await asyncio.start_server(handle_connection, "0.0.0.0", port, backlog=1000)
    await asyncio.to_thread(register_nodes, names, signer)
    print("registered", flush=True)
    await server.serve_forever()


def main(key_path: str, port: str, names: str) -> None:
    """Impersonate the node daemons in the hostlist `names`, using the MUNGE key at `key_path`."""
    asyncio.run(serve(int(port), expand(names), Signer(MungeKey(Path(key_path).read_bytes()), 0, 0)))


if __name__ == "__main__":
    main(*sys.argv[1:])
