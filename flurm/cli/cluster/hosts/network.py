"""The address and ports at which other hosts reach this one."""

import contextlib
import ipaddress
import socket
from collections.abc import Iterator
from pathlib import Path

import click
import psutil

from flurm.net.ports import listen_on


def detect_address() -> str:
    """Return the IPv4 address of the default route's interface, or else the only one. Raises ClickException."""
    addresses = [
        (interface, entry.address)
        for interface, entries in psutil.net_if_addrs().items()
        for entry in entries
        if entry.family == socket.AF_INET and not entry.address.startswith(("127.", "169.254."))
    ]
    routes = (line.split() for line in Path("/proc/net/route").read_text().splitlines())
    default = next((route[0] for route in routes if route[1] == route[7] == "00000000"), None)
    candidates = [address for interface, address in addresses if interface == default][:1]
    candidates = candidates or [address for _, address in addresses]
    if len(candidates) != 1:
        raise click.ClickException(
            f"cannot tell at which address other hosts reach this one (found: {', '.join(candidates) or 'none'}); "
            "specify it with --advertise"
        )
    return candidates[0]


def check_advertised(address: str) -> None:
    """Raise ClickException unless `address` belongs to this host and could mean this host to others."""
    try:
        with listen_on(address, 0) as sock:
            bound = ipaddress.ip_address(sock.getsockname()[0])
    except (OSError, UnicodeError) as error:
        raise click.ClickException(
            f"{address} is not an address of this host ({error}); specify one with --advertise"
        ) from error
    # Many systems map their own name to loopback. A literal loopback address is taken as a trial on one machine.
    if bound.is_unspecified or (bound.is_loopback and address != str(bound)):
        raise click.ClickException(
            f"other hosts cannot connect to {address}, which is {bound} here; give --advertise this host's IP address"
        )


@contextlib.contextmanager
def listening(address: str, ports: dict[str, int]) -> Iterator[None]:
    """Listen on the ports that the daemon will use, to show that they are free and reachable."""
    with contextlib.ExitStack() as stack:
        for key, port in ports.items():
            try:
                stack.enter_context(listen_on(address, port))
            except OSError as error:
                raise click.ClickException(
                    f"cannot listen on port {port} ({key}): {error.strerror}; stop the program that uses it"
                ) from error
        yield
