"""Name resolution: this host's name, and those of the controllers and nodes that the configuration names."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Iterator, Sequence

from flurm.cli.doctor.findings import Finding, failure, note, ok, some, warning
from flurm.cli.doctor.place import PATIENCE_S, Place
from flurm.config.addresses import is_loopback
from flurm.threads import helper

AT_ONCE = 16
_EVERY = ("", "0.0.0.0", "::")  # noqa: S104 what slurmctld_host may name


def check(place: Place) -> Iterator[Finding]:
    """Findings about names."""
    own = socket.gethostname().partition(".")[0]
    controllers = [host for host, _ in place.addresses if host not in _EVERY]
    hosts = list(dict.fromkeys([*controllers, *place.other_hosts]))
    found = _resolved(list(dict.fromkeys([own, *hosts])))
    unknown, slow = [each for each in hosts if found.get(each) == []], [each for each in hosts if each not in found]
    if unknown:
        yield failure(
            f"cannot resolve the host name of {some(unknown)}",
            "add the names to /etc/hosts or DNS, or use IP addresses in the configuration",
        )
    if slow:
        yield warning(
            f"name resolution timed out after {PATIENCE_S:g} s for {some(slow)}",
            "check the servers in /etc/resolv.conf",
        )
    if not unknown and not slow:
        yield ok(f"all configured host names resolve: {some(hosts or ['localhost'])}")
    if not found.get(own) and own not in hosts:
        advice = (
            f"add `127.0.1.1 {own}` to /etc/hosts; use the host's network address instead if other hosts must reach it"
        )
        yield note(f"cannot resolve this host's name, {own}; Slurm's own programs and MPI need it to resolve", advice)
    afar = [each for each in place.other_hosts if not all(map(is_loopback, found.get(each) or []))]
    for host in controllers if afar and not place.is_node_alone and place.meant is place.config else ():
        if (addresses := found.get(host)) and all(map(is_loopback, addresses)):
            yield failure(
                f"the controller's name, {host}, resolves to the loopback address {addresses[0]}, which {some(afar)} "
                "cannot reach",
                "set slurmctld_host to an address on the cluster's network, or fix /etc/hosts",
            )
    at_loopback = [
        each.name for each in place.meant.nodes if each.address == "localhost" or is_loopback(each.address or "")
    ]
    if at_loopback and len({*controllers} & {*afar}) > 1:
        yield failure(
            f"node {some(at_loopback)} has a loopback address, so each controller would connect to its own host "
            "instead",
            "set the node's network address in the configuration of every controller",
        )


def _resolved(hosts: Sequence[str]) -> dict[str, list[str]]:
    """The addresses of each; a host is missing where the resolver has not answered in time."""
    found: dict[str, list[str]] = {}
    waiting = list(reversed(hosts))

    def resolve() -> None:
        with contextlib.suppress(IndexError):
            while True:
                host = waiting.pop()
                try:
                    found[host] = [str(each[4][0]) for each in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
                except (OSError, UnicodeError):
                    found[host] = []

    threads, until_s = [helper("resolves host names", resolve) for _ in hosts[:AT_ONCE]], time.monotonic() + PATIENCE_S
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, until_s - time.monotonic()))
    waiting.clear()
    return dict(found)
