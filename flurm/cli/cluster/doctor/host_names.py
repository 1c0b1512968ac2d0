"""Doctor checks that the names of this host, the controllers and the nodes resolve."""

import contextlib
import socket
import time
from collections.abc import Iterator, Sequence

from flurm.cli.cluster.doctor.check_context import TIMEOUT_S, DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, abbreviate_names, failure, note, ok, warning
from flurm.config.addresses import is_loopback
from flurm.util.threads import background_thread

MAX_THREADS = 16
_WILDCARD_ADDRESSES = ("", "0.0.0.0", "::")  # noqa: S104  # possible values of slurmctld_host


def check(context: DoctorContext) -> Iterator[Finding]:
    """Yield findings on host names that resolve slowly, not at all, or wrongly to a loopback address."""
    hostname = socket.gethostname().partition(".")[0]
    controllers = [host for host, _ in context.addresses if host not in _WILDCARD_ADDRESSES]
    hosts = list(dict.fromkeys([*controllers, *context.other_hosts]))
    resolved = _resolve_all(list(dict.fromkeys([hostname, *hosts])))
    unknown = [host for host in hosts if resolved.get(host) == []]
    slow = [host for host in hosts if host not in resolved]
    if unknown:
        yield failure(
            f"cannot resolve the host name of {abbreviate_names(unknown)}",
            "add the names to /etc/hosts or DNS, or use IP addresses in the configuration",
        )
    if slow:
        yield warning(
            f"name resolution timed out after {TIMEOUT_S:g} s for {abbreviate_names(slow)}",
            "check the servers in /etc/resolv.conf",
        )
    if not unknown and not slow:
        yield ok(f"all configured host names resolve: {abbreviate_names(hosts or ['localhost'])}")
    if not resolved.get(hostname) and hostname not in hosts:
        advice = (
            f"add `127.0.1.1 {hostname}` to /etc/hosts; use the host's network address instead if other hosts "
            "must reach it"
        )
        yield note(
            f"cannot resolve this host's name, {hostname}; Slurm's own programs and MPI need it to resolve", advice
        )
    yield from _check_loopback_addresses(context, controllers, resolved)


def _check_loopback_addresses(
    context: DoctorContext, controllers: list[str], resolved: dict[str, list[str]]
) -> Iterator[Finding]:
    """Yield findings on controllers and nodes that have a loopback address although other hosts must reach them."""
    remote_hosts = [entry for entry in context.other_hosts if not all(map(is_loopback, resolved.get(entry) or []))]
    for host in (
        controllers if remote_hosts and context.is_controller and context.client_config is context.config else ()
    ):
        if (addresses := resolved.get(host)) and all(map(is_loopback, addresses)):
            yield failure(
                f"the controller's name, {host}, resolves to the loopback address {addresses[0]}, which "
                f"{abbreviate_names(remote_hosts)} cannot reach",
                "set slurmctld_host to an address on the cluster's network, or fix /etc/hosts",
            )
    loopback_nodes = [
        entry.name
        for entry in context.client_config.nodes
        if entry.address == "localhost" or is_loopback(entry.address or "")
    ]
    if loopback_nodes and len({*controllers} & {*remote_hosts}) > 1:
        yield failure(
            f"node {abbreviate_names(loopback_nodes)} has a loopback address, so each controller would "
            "connect to its own host instead",
            "set the node's network address in the configuration of every controller",
        )


def _resolve_all(hosts: Sequence[str]) -> dict[str, list[str]]:
    """Resolve hosts in parallel. An unknown host maps to []; one that times out is omitted."""
    resolved: dict[str, list[str]] = {}
    pending = list(reversed(hosts))

    def resolve_pending() -> None:
        """Resolve hosts from the shared work list until it is empty, recording [] for a failure."""
        with contextlib.suppress(IndexError):
            while True:
                host = pending.pop()
                try:
                    resolved[host] = [
                        str(entry[4][0]) for entry in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
                    ]
                except OSError, UnicodeError:
                    resolved[host] = []

    threads, deadline_s = (
        [background_thread("resolves host names", resolve_pending) for _ in hosts[:MAX_THREADS]],
        time.monotonic() + TIMEOUT_S,
    )
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, deadline_s - time.monotonic()))
    pending.clear()
    return dict(resolved)
