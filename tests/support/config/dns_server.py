"""A DNS server for a test network, run as `dns_server.py ADDRESS`. It prints each query."""

import socket
import sys

import dns.message
import dns.rrset

RECORDS = {
    ("_slurmctld._tcp.lab.test.", "SRV"): ["0 0 6999 ctl.lab.test.", "10 0 6817 ctl.lab.test."],
    ("ctl.lab.test.", "A"): ["10.0.0.1"],
}
"""Nothing listens on the port of the preferred SRV record."""


def serve(address: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((address, 53))
        print("ready", flush=True)
        while True:
            data, peer = server.recvfrom(4096)
            response = dns.message.make_response(dns.message.from_wire(data), recursion_available=True)
            name, kind = str(response.question[0].name), response.question[0].rdtype.name
            print(name, kind, flush=True)
            if values := RECORDS.get((name, kind)):
                response.answer.append(dns.rrset.from_text_list(name, 60, "IN", kind, values))
            server.sendto(response.to_wire(), peer)


if __name__ == "__main__":
    serve(sys.argv[1])
