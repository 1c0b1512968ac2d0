"""Ports: whether this host's daemons can have theirs, and who has them instead."""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Iterator

import psutil

from flurm.cli.doctor.findings import Finding, failure, ok, warning
from flurm.cli.doctor.place import Place
from flurm.cli.status import page_advice
from flurm.config import Config
from flurm.console.visible import visible
from flurm.net.ports import listening
from flurm.node import daemon

_HERE = "127.0.0.1"
_DBD_PORT = "DbdPort"
_SITES_DAEMONS = {"slurmctld_port": "slurmctld", "slurmd_port": "slurmd", _DBD_PORT: "slurmdbd"}
"""Who rightly has a port at a site, be it Slurm's program of that name or FLURM's."""


def check(place: Place) -> Iterator[Finding]:
    """Findings about ports."""
    config, wanted = place.config, _wanted(place)
    listed = ", ".join(f"{port} ({key})" for key, _, port in wanted)
    if place.status is not None:
        if reason := place.status.get("page_failure"):
            yield _no_page(f"http_port {config.http_port}: {reason}", page_advice(reason))
        else:
            yield ok(f"ports held by the running controller, pid {place.status['pid']}: {listed}")
    elif place.is_served and not place.is_node_alone and len(place.addresses) == 1:
        yield ok("no free ports are needed, because you use a controller run by another user or host")
    elif refused := [found for each in wanted if (found := _refused(config, *each))]:
        yield from refused
    else:
        yield ok(f"the required ports are available: {listed}")


def of_accounting(config: Config) -> Finding:
    """About the port of the daemon that slurmdbd.conf configures so."""
    port = config.slurmctld_port
    return _refused(config, _DBD_PORT, config.slurmctld_host, port) or ok(
        f"the required port is available: {port} ({_DBD_PORT})"
    )


def _wanted(place: Place) -> list[tuple[str, str, int]]:
    """Key, address and number of each."""
    config, host = place.config, place.config.slurmctld_host
    node = ("slurmd_port", daemon.loopback_of(config), daemon.port_of(config, config.slurmd.node_name))
    if place.is_node_alone:
        return [("slurmd_port", "", node[2])]
    wanted = [("slurmctld_port", host, config.slurmctld_port + more) for more in range(config.slurmctld_port_count)]
    wanted += [node] * config.embedded_node
    wanted += [("raft_port", host, config.raft_port)] * (len(config.controllers) > 1)
    wanted += [("join_port", host, config.join_port), ("http_port", config.http_host or _HERE, config.http_port)]
    return [each for each in wanted if each[2]]


def _refused(config: Config, key: str, host: str, port: int) -> Finding | None:
    try:
        listening(host, port).close()
    except OSError as error:
        if key == "slurmd_port" and daemon.is_serving(config):
            return None
        setting = f"in the [flurm] table of {config.source or 'a flurm.toml that FLURM_CONF names'}"
        if key == _DBD_PORT:
            setting = f"in {config.slurm_conf}"
        say = _no_page if key == "http_port" else failure
        if error.errno == errno.EADDRINUSE:
            holder = _holder(port)
            if config.slurm_conf is not None and holder.startswith(f"{_SITES_DAEMONS.get(key)} "):
                return ok(f"{key} {port} is held by {holder}")
            return say(f"{key} {port} is taken by {holder}", f"stop that program, or set another {key} {setting}")
        if error.errno == errno.EACCES:
            return say(f"{key} {port} is a privileged port that only root can use", f"set a {key} above 1023 {setting}")
        name = {"http_port": "http_host", _DBD_PORT: "DbdAddr"}.get(key, "slurmctld_host")
        return say(
            f"{key} {port}: {host} is not an address of this host", f"set {name} to an address of this host {setting}"
        )
    return None


def _no_page(text: str, advice: str) -> Finding:
    return warning(f"{text}; the web UI and metrics are unavailable", advice)


def _holder(port: int) -> str:
    with contextlib.suppress(psutil.Error, OSError):
        for each in psutil.net_connections("tcp"):
            if each.status == psutil.CONN_LISTEN and each.laddr and each.laddr.port == port and each.pid:
                return f"{visible(psutil.Process(each.pid).name())} (pid {each.pid})"
    return "another program"
