"""A PMI client that behaves like an MPI rank: it publishes its name and prints those of all ranks.

Usage: `ranks.py 1|2 [abort|nonsense]`. The first argument is the PMI version. The second makes the last rank abort the
step or send a malformed request.
"""

import os
import socket
import sys


def main(version: str, fault: str = "") -> None:
    rank, size, job = int(os.environ["PMI_RANK"]), int(os.environ["PMI_SIZE"]), os.environ["PMI_JOBID"]
    server = socket.socket(fileno=int(os.environ["PMI_FD"]))

    def send_request(request: str) -> str:
        server.sendall(f"{request}\n".encode() if version == "1" else b"%-6d" % len(request) + request.encode())
        return server.recv(4096).decode()

    server.sendall(f"cmd=init pmi_version={version} pmi_subversion=0\n".encode())
    assert "rc=0" in server.recv(4096).decode()
    if fault == "abort" and rank == size - 1:
        send_request("cmd=abort;isworld=TRUE;msg=enough;")
    if fault == "nonsense" and rank == size - 1:
        print(repr(send_request("no number" * 1000)))
        return
    if version == "1":
        send_request(f"cmd=put kvsname={job} key=name{rank} value=<{rank}>")
        send_request("cmd=barrier_in")
        replies = [send_request(f"cmd=get kvsname={job} key=name{other}") for other in range(size)]
    else:
        send_request(f"cmd=kvs-put;key=name{rank};value=<{rank};;>;")
        send_request("cmd=kvs-fence;")
        replies = [send_request(f"cmd=kvs-get;jobid={job};srcid=-1;key=name{other};") for other in range(size)]
    print("".join(reply[reply.index("<") : reply.index(">") + 1] for reply in replies))


if __name__ == "__main__":
    main(*sys.argv[1:])
