"""Doctor checks of the controllers and nodes in the cluster that this user's commands connect to."""

import time
from collections.abc import Iterator

from flurm.cli.cluster.controller_problems import list_problems
from flurm.cli.cluster.doctor.check_context import DoctorContext, PingResult
from flurm.cli.cluster.doctor.findings import Finding, abbreviate_names, failure, note, ok, warning
from flurm.cli.cluster.startup_advice import describe_wait
from flurm.cli.common import remote_controller_host
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
from flurm.client.nodes import load_nodes
from flurm.config.discovery import controller_start_command, is_started
from flurm.config.load import SYSTEM_STATE_DIR
from flurm.config.local_host import Setup
from flurm.config.records import bracket_ipv6
from flurm.util.terminal_text import pluralize, sanitize_text
from protocol.constants import NODE_STATE_BASE, NodeState, NodeStateFlag
from protocol.errno import Errno

LOCAL_NODE_TIMEOUT_S = 5.0
"""How long the controller's embedded node may take to register after `flurm start`."""
_FIREWALL = "start the controller on that host, or open its port in the firewall"
_CERTIFICATES = "see docs/administration/security.md"


def check(context: DoctorContext) -> Iterator[Finding]:
    """Yield findings on whether the controllers respond and are healthy, and the nodes are in service."""
    if finding := _diagnose_stopped_controller(context):
        yield finding
        return
    yield from check_controllers(context)
    if context.status is not None and context.status["status"] != "healthy":
        yield warning(f"the controller is {context.status['status']}", "run `flurm status` to see the reason")
    for label, text in list_problems(context.status or {}):
        yield warning(
            f"{label}: {text}",
            f"check the logs in {context.config.log_dir}; `flurm status` reports the problem until it is resolved",
        )
    if context.controller is not None and context.is_served:
        yield _check_nodes(
            context.controller, LOCAL_NODE_TIMEOUT_S if context.status and context.config.embedded_node else 0
        )


def check_controllers(context: DoctorContext) -> Iterator[Finding]:
    """Yield findings on which controllers respond, and on whether the cluster would survive the loss of one."""
    if context.host.setup is Setup.OPTIONS:
        return
    yield from _check_reachability(context)
    count, serving = len(context.addresses), sum(ping.error is None for ping in context.pings)
    if context.status is None and (context.client_config.slurm_conf or context.host.setup is Setup.TOKEN):
        return  # These may be Slurm's controllers, which need no majority, or an outdated list.
    if count == 2:
        yield warning(
            "two controllers tolerate no failure, because a majority needs both",
            "add a third with `flurm join` and a token from `flurm nodes token create --role controller`"
            if context.host.setup is Setup.MANAGED
            else "add a third; see docs/administration/high-availability.md",
        )
    elif count > serving == count // 2 + 1:
        yield warning(
            f"only {serving} of {count} controllers answer, so the cluster may not survive another failure",
            "start or replace the others; see docs/administration/high-availability.md",
        )


def _diagnose_stopped_controller(context: DoctorContext) -> Finding | None:
    """Explain why the cluster's only controller is not running here, or return None if that does not apply."""
    if not context.is_controller or context.host.setup is Setup.MANAGED:  # The role checks cover a managed host.
        return None
    all_unreachable = all(ping.error and ping.error.unreachable for ping in context.pings)
    if not all_unreachable or context.status is not None or len(context.addresses) != 1:
        return None
    start = f"`{controller_start_command(context.config)}`"
    if host := remote_controller_host(context.config):
        return warning(
            f"the controller was started on {host} and may still be running there",
            f"run `flurm doctor` on that host, or start a controller here with {start}",
        )
    if is_started(context.config.state_dir):
        return warning(
            "the controller exited without a clean shutdown",
            f"check the logs in {context.config.log_dir}, then run {start}",
        )
    slurm_conf = context.client_config.slurm_conf
    if slurm_conf is None or slurm_conf.startswith((context.config.state_dir, SYSTEM_STATE_DIR)):
        return note("no controller is running", "start one with `flurm start`")
    return None


def _check_reachability(context: DoctorContext) -> Iterator[Finding]:
    """Yield findings on whether each controller serves clients."""
    if not context.pings:
        yield warning(
            "the controllers were not checked, because this user cannot create an authentication credential",
            "run `flurm sinfo` to see which key or socket is missing",
        )
    awaited = describe_wait(context.status, context.config) if context.status is not None else ""
    local_address = f"{context.config.slurmctld_host}:{context.config.slurmctld_port}"
    if awaited:
        yield (warning if context.is_served else failure)(
            "this controller is running but is not serving clients", f"the controller is waiting {awaited}"
        )
    tls_failures = _tls_failures(context)
    for ping in context.pings:
        if ping.error and ping.address in tls_failures:
            yield (warning if context.is_served else failure)(tls_failures[ping.address], _CERTIFICATES)
        elif not (awaited and ping.address == local_address):
            yield _check_ping(ping, context.is_served, has_joined=bool(context.config.host_role))
    if len(context.pings) > 1 and not context.is_served and not awaited:
        yield note(
            "a running controller also refuses clients while it cannot reach a majority of the controllers",
            "run `flurm status` on each controller host",
        )


def _tls_failures(context: DoctorContext) -> dict[str, str]:
    """Return a message, by address, for each controller whose TLS verification with this one failed."""
    reasons = (context.status or {}).get("distrust", {})
    return {
        f"{bracket_ipv6(controller.host)}:{controller.port}": (
            f"TLS verification with controller {name} failed: {reasons[name]}"
        )
        for name, controller in zip(context.config.members(), context.config.all_controllers, strict=False)
        if name in reasons
    }


def _check_ping(ping: PingResult, others_serve: bool, *, has_joined: bool) -> Finding:
    """Return the finding for one controller's ping. An outage is only a warning if others are serving."""
    make_finding = warning if others_serve else failure
    if ping.error is None:
        return ok(f"the controller at {ping.address} answers")
    if ping.error.unreachable:
        return make_finding(f"no controller answers at {ping.address}", _FIREWALL)
    if ping.error.number == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR:
        advice = "install the same key on both hosts, and check that their clocks agree"
        if has_joined:
            advice = "check this host's clock; if it missed a change of keys, run `flurm join` here with a new token"
        return failure(f"the controller at {ping.address} refuses this host's credentials", advice)
    return make_finding(
        f"the controller at {ping.address} returned an error: {ping.error}",
        "run `flurm status` on that host to see the reason",
    )


def _check_nodes(controller: ControllerClient, timeout_s: float) -> Finding:
    """Report the nodes that cannot run jobs, waiting up to `timeout_s` for a first node to register."""
    deadline_s = time.monotonic() + timeout_s
    try:
        while nodes := [node for node in load_nodes(controller) if node.name]:
            is_known = any(node.node_state & NODE_STATE_BASE != NodeState.UNKNOWN for node in nodes)
            if is_known or time.monotonic() >= deadline_s:
                break
            time.sleep(0.1)
    except RpcError as error:
        return note(f"cannot list the nodes: {error}", "run `flurm doctor` as an operator or root")
    unavailable = [sanitize_text(node.name or "") for node in nodes if _is_unavailable(node.node_state)]
    if unavailable:
        advice = (
            f"run `flurm sinfo -R` for the reasons, or `flurm nodes register-test {unavailable[0]}` on a "
            "controller to test that node"
        )
        return warning(
            f"{len(unavailable)} of {len(nodes)} nodes cannot run new jobs: {abbreviate_names(unavailable)}", advice
        )
    return ok(f"{pluralize(len(nodes), 'node')} in service")


def _is_unavailable(state: int) -> bool:
    """Return whether a node in this state cannot accept jobs.

    A node that is powering up is allocated jobs before it responds.
    """
    is_unresponsive = state & NodeStateFlag.NO_RESPOND and not state & NodeStateFlag.POWERING_UP
    is_drained = state & (NodeStateFlag.DRAIN | NodeStateFlag.FAIL)
    return bool(is_unresponsive or is_drained) or state & NODE_STATE_BASE in (NodeState.DOWN, NodeState.UNKNOWN)
