"""Record how a real slurmctld allocates resources to steps.

Run `python -m tests.support.bridge.record_steps` as root, with the Slurm installations of
`tests.support.slurm.chroots`.

`srun` runs in a job of two nodes with two CPUs each. It reaches the controller through a proxy, which records every
REQUEST_JOB_STEP_CREATE and its response. `data/bridge/steps.json.gz` maps each release to [request, response] pairs of
frames in hex. The submit line of a request shows its options.
"""

import gzip
import json
import socket
import struct
import sys
import threading
from pathlib import Path

from protocol.constants import MessageType
from protocol.frame import decode_frame
from tests.support.bridge.recorded import DATA_DIR
from tests.support.slurm.cluster import RELEASES, RealCluster

PORT, PROXY_PORT = 6817, 7817
FRAMES_PATH = "/mnt/cluster/frames"
SRUN_OPTIONS = (
    "", "-n1", "-n2", "-N1", "-N2 -n2", "-n1 -c2", "-n2 -c2", "--exact", "--exact -n1", "--exact -n2", "--overlap -n1",
    "--exclusive -n1", "-w n2", "-w n2 -n1", "-x n1 -N1 -n1", "-r1 -N1 -n1", "-r1 -N1", "--mem=100 -n1", "--mem=0 -n1",
    "--mem=100 --exact -n1", "--mem-per-cpu=50 --exact -n1", "--mem-per-cpu=50 -n1", "--mem=5000 -n1", "-n3",
    "-n3 -m cyclic", "--exact -n3", "-O -n8", "-O --exact -n8", "-n1 --overcommit", "-n5", "-N1 -n4", "-m plane=1",
    "-n3 -m plane=2", "-n2 -m block", "-w nosuch -n1", "-N1-2 -n3", "-N1-2 -n1",
    "-n2 -m arbitrary -w n2,n1", "-n3 -m arbitrary -w n2,n2,n1", "-n4 -m arbitrary -w n1,n2,n1,n2",
    "-n4 -m arbitrary -w n2,n2,n2,n1", "-n1 -C fast", "-I -n1 -C big", "-I -n1 -C nosuch",
)  # fmt: skip

RESET_STEP = "srun -N2 -n2 /bin/true"
"""A step on all nodes, run before each recorded step because 24.11 places small steps round-robin."""


def main() -> None:
    """Record all releases."""
    recordings = {release: record_release(release) for release in RELEASES}
    (DATA_DIR / "steps.json.gz").write_bytes(gzip.compress(json.dumps(recordings).encode(), mtime=0))


def record_release(release: str) -> list[tuple[str, str]]:
    """Return the (request, response) frames for each of SRUN_OPTIONS that srun does not reject itself."""
    with RealCluster(release) as cluster:
        sandbox = cluster.sandbox
        sandbox.write("/mnt/cluster/listener.conf", sandbox.read("/etc/slurm/slurm.conf").replace("6817", "7817"))
        sandbox.run("chmod 755 /mnt/cluster")
        root = str(Path(__file__).parents[3])
        sandbox.spawn([sys.executable, __file__, FRAMES_PATH], "/mnt/cluster/listener.log", env={"PYTHONPATH": root})
        lines = [f"{RESET_STEP}; srun {options} true" for options in SRUN_OPTIONS]
        use_proxy = "unset SLURM_WORKING_CLUSTER; export SLURM_CONF=/mnt/cluster/listener.conf"
        script = "\n".join(["#!/bin/bash", use_proxy, *lines, ""])
        sandbox.write("/mnt/alice/steps.sh", script, "alice", 0o755)
        result = cluster.client("sbatch -W -N2 -n4 --mem=400 steps.sh", "alice", timeout_s=120)
        assert result.exit in (0, 1), result
        return _parse_step_exchanges(sandbox.read(FRAMES_PATH))


def _parse_step_exchanges(text: str) -> list[tuple[str, str]]:
    exchanges = []
    for line in text.splitlines():
        request, response = line.split()
        frame = decode_frame(bytes.fromhex(request))
        if frame.msg_type == MessageType.REQUEST_JOB_STEP_CREATE and RESET_STEP.encode() not in frame.body:
            exchanges.append((request, response))
    return exchanges


def run_proxy(path: str) -> None:
    """Forward requests to the controller and append each request and response to `path` as one line."""
    listener = socket.create_server(("127.0.0.1", PROXY_PORT))
    while True:
        client, _ = listener.accept()
        threading.Thread(target=_proxy_request, args=(client, path), daemon=True).start()


def _proxy_request(client: socket.socket, path: str) -> None:
    with client, socket.create_connection(("127.0.0.1", PORT)) as controller:
        request = _read_frame(client)
        controller.sendall(struct.pack(">I", len(request)) + request)
        response = _read_frame(controller)
        with Path(path).open("a") as file:
            file.write(f"{request.hex()} {response.hex()}\n")
        client.sendall(struct.pack(">I", len(response)) + response)


def _read_frame(connection: socket.socket) -> bytes:
    """Read the next frame and return it without its length prefix."""
    with connection.makefile("rb") as file:
        (length,) = struct.unpack(">I", file.read(4))
        return file.read(length)


if __name__ == "__main__":
    run_proxy(sys.argv[1]) if len(sys.argv) > 1 else main()
