"""Doctor checks that the ports of this host's daemons are available."""

import contextlib
import errno
from collections.abc import Iterator

import psutil

from flurm.cli.cluster.controller_problems import web_ui_advice
from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, failure, ok, warning
from flurm.config import Config
from flurm.config.addresses import flurmd_port
from flurm.net.ports import listen_on
from flurm.node import daemon_startup
from flurm.util.terminal_text import sanitize_text

_LOOPBACK = "127.0.0.1"
_DBD_PORT = "DbdPort"
_EXPECTED_DAEMONS = {"slurmctld_port": "slurmctld", "slurmd_port": "slurmd", _DBD_PORT: "slurmdbd"}
"""The program that is expected to hold each port, whether it is Slurm's or FLURM's."""


def check(context: DoctorContext) -> Iterator[Finding]:
    """Yield findings on whether the required ports are free or held by the expected daemon."""
    config, required = context.config, _required_ports(context)
    listed = ", ".join(f"{port} ({key})" for key, _, port in required)
    if context.status is not None:
        if reason := context.status.get("page_failure"):
            yield _web_ui_warning(f"http_port {config.http_port}: {reason}", web_ui_advice(reason))
        else:
            yield ok(f"ports held by the running controller, pid {context.status['pid']}: {listed}")
    elif context.is_served and not context.is_node_only and len(context.addresses) == 1:
        yield ok("no free ports are needed, because you use a controller run by another user or host")
    elif findings := [finding for entry in required if (finding := _check_port(config, *entry))]:
        yield from findings
    else:
        yield ok(f"the required ports are available: {listed}")


def check_accounting_port(config: Config) -> Finding:
    """Check that DbdPort is free or held by slurmdbd, for `flurm doctor`."""
    port = config.slurmctld_port
    return _check_port(config, _DBD_PORT, config.slurmctld_host, port) or ok(
        f"the required port is available: {port} ({_DBD_PORT})"
    )


def _required_ports(context: DoctorContext) -> list[tuple[str, str, int]]:
    """Return (setting, bind address, port) for each port that this host's daemons need."""
    config, host = context.config, context.config.slurmctld_host
    node = (
        "slurmd_port",
        daemon_startup.loopback_bind_address(config),
        flurmd_port(config, config.slurmd.node_name),
    )
    if context.is_node_only:
        return [("slurmd_port", "", node[2])]
    required = [
        ("slurmctld_port", host, config.slurmctld_port + offset) for offset in range(config.slurmctld_port_count)
    ]
    if config.embedded_node:
        required.append(node)
    if len(config.controllers) > 1:
        required.append(("raft_port", host, config.raft_port))
    required += [("join_port", host, config.join_port), ("http_port", config.http_host or _LOOPBACK, config.http_port)]
    return [entry for entry in required if entry[2]]


def _check_port(config: Config, key: str, host: str, port: int) -> Finding | None:
    """Try to listen on a port. Return None if it is free or held by this node's flurmd, or else a finding."""
    try:
        listen_on(host, port).close()
    except OSError as error:
        if key == "slurmd_port" and daemon_startup.is_flurmd_running(config):
            return None
        setting = f"in the [flurm] table of {config.source or 'a flurm.toml that FLURM_CONF names'}"
        if key == _DBD_PORT:
            setting = f"in {config.slurm_conf}"
        make_finding = _web_ui_warning if key == "http_port" else failure
        if error.errno == errno.EADDRINUSE:
            holder = _describe_listener(port)
            if config.slurm_conf is not None and holder.startswith(f"{_EXPECTED_DAEMONS.get(key)} "):
                return ok(f"{key} {port} is held by {holder}")
            return make_finding(
                f"{key} {port} is taken by {holder}", f"stop that program, or set another {key} {setting}"
            )
        if error.errno == errno.EACCES:
            return make_finding(
                f"{key} {port} is a privileged port that only root can use", f"set a {key} above 1023 {setting}"
            )
        name = {"http_port": "http_host", _DBD_PORT: "DbdAddr"}.get(key, "slurmctld_host")
        return make_finding(
            f"{key} {port}: {host} is not an address of this host", f"set {name} to an address of this host {setting}"
        )
    return None


def _web_ui_warning(text: str, advice: str) -> Finding:
    """Return a warning that the problem `text` makes the web UI and metrics unavailable."""
    return warning(f"{text}; the web UI and metrics are unavailable", advice)


def _describe_listener(port: int) -> str:
    """Return the name and PID of the process that listens on `port`, or "another program"."""
    with contextlib.suppress(psutil.Error, OSError):
        for entry in psutil.net_connections("tcp"):
            if entry.status == psutil.CONN_LISTEN and entry.laddr and entry.laddr.port == port and entry.pid:
                return f"{sanitize_text(psutil.Process(entry.pid).name())} (pid {entry.pid})"
    return "another program"
