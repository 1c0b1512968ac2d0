"""Script that authenticates as the current user but requests jobs with another uid and gid.

sbatch accepts --uid and --gid only from root, but a custom client can send any values.

Run it inside a sandbox with the checkout on PYTHONPATH: `claim_ids.py REQUEST:UID:GID...`. It prints a JSON list with
the return code of each response, or its type if it has none.
"""

import json
import os
import sys
import time

from flurm.client.munge_socket import MungeSocketSigner
from flurm.net import rpc
from protocol.codec import message_name
from protocol.constants import SELECT_CONS_TRES, MessageType
from protocol.exchange import make_request
from protocol.messages import JobDescription
from protocol.versions import Version

PORT = 6817
SOCKET = "/run/munge/munge.socket.2"
ENVIRONMENT = ["PATH=/usr/bin:/bin", "SLURM_GET_USER_ENV=1"]


def main(*claims: str) -> None:
    """Send the requests in order, using the 22.05 protocol, and print the results."""
    print(json.dumps([request_job_as(*spec.split(":")) for spec in claims]))


def request_job_as(request: str, uid: str, gid: str) -> int | str:
    """Request a held job with this uid and gid; return the error code, the response type or "closed"."""
    signer = MungeSocketSigner.from_socket(SOCKET, os.getuid(), os.getgid())
    record = JobDescription(
        user_id=int(uid), group_id=int(gid), name="claimed", script="#!/bin/sh\nid\n", environment=ENVIRONMENT,
        work_dir="/tmp", min_cpus=1, min_nodes=1, num_tasks=1, priority=0, select_jobinfo=SELECT_CONS_TRES,
    )  # fmt: skip
    msg_type = MessageType[request]
    frame = make_request(msg_type, record, Version.V22_05, signer, time.time())
    try:
        response = rpc.send(("127.0.0.1", PORT), frame, timeout_s=5)
    except rpc.UnreachableError:
        return "closed"
    return getattr(response.body, "return_code", None) or message_name(response.msg_type)


if __name__ == "__main__":
    main(*sys.argv[1:])
