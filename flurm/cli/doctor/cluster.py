"""The cluster that this user's commands mean: whether its controllers answer, and its nodes."""

from __future__ import annotations

import time
from collections.abc import Iterator

from flurm.cli.common import started_elsewhere
from flurm.cli.doctor.findings import Finding, failure, note, ok, some, warning
from flurm.cli.doctor.place import Answer, Place
from flurm.cli.status import troubles
from flurm.cli.waiting import what_for
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.nodes import load_nodes
from flurm.config.load import MACHINE_STATE
from flurm.config.nearby import is_started, starter_of
from flurm.config.records import bracketed
from flurm.console.visible import visible
from protocol.constants import NODE_STATE_BASE, NodeState, NodeStateFlag
from protocol.errno import Errno

OWN_NODE_S = 5.0
"""So long the node that a controller has brought along may take to register after `flurm start`."""
_FIREWALL = "start the controller on that host, or open its port in the firewall"
_CERTIFICATES = "see docs/administration/tls.md"


def check(place: Place) -> Iterator[Finding]:
    """Findings about the cluster."""
    is_silent = all(each.refusal and each.refusal.unreachable for each in place.answers)
    if is_silent and place.status is None and len(place.addresses) == 1 and not place.is_node_alone:
        start = f"`{starter_of(place.config)}`"
        if host := started_elsewhere(place.config):
            yield warning(
                f"the controller was started on {host} and may still be running there",
                f"run `flurm doctor` on that host, or start a controller here with {start}",
            )
            return
        if is_started(place.config.state_dir):
            yield warning(
                "the controller exited without a clean shutdown",
                f"check the logs in {place.config.log_dir}, then run {start}",
            )
            return
        if place.meant.slurm_conf is None or place.meant.slurm_conf.startswith((place.config.state_dir, MACHINE_STATE)):
            yield note("no controller is running", "start one with `flurm start`")
            return
    if not place.answers:
        yield warning(
            "the controllers were not checked, because this user cannot create an authentication credential",
            "run `flurm sinfo` to see which key or socket is missing",
        )
    awaited = what_for(place.status, place.config) if place.status is not None else ""
    own = f"{place.config.slurmctld_host}:{place.config.slurmctld_port}"
    if awaited:
        yield (warning if place.is_served else failure)(
            "this controller is running but is not serving clients", f"the controller is waiting {awaited}"
        )
    distrusted = _distrusted(place)
    for each in place.answers:
        if each.refusal and each.where in distrusted:
            yield (warning if place.is_served else failure)(distrusted[each.where], _CERTIFICATES)
        elif not (awaited and each.where == own):
            yield _controller(each, place.is_served)
    if place.status is not None and place.status["status"] != "healthy":
        yield warning(f"the controller is {place.status['status']}", "run `flurm status` to see the reason")
    for label, text in troubles(place.status or {}):
        yield warning(
            f"{label}: {text}",
            f"check the logs in {place.config.log_dir}; `flurm status` reports the problem until it is resolved",
        )
    if place.controller is not None and place.is_served:
        yield _nodes(place.controller, OWN_NODE_S if place.status and place.config.embedded_node else 0)


def _distrusted(place: Place) -> dict[str, str]:
    """What is wrong with each controller that runs and is at odds with this one about a certificate, by its address."""
    reasons = (place.status or {}).get("distrust", {})
    return {
        f"{bracketed(each.host)}:{each.port}": f"TLS verification with controller {name} failed: {reasons[name]}"
        for name, each in zip(place.config.members(), place.config.all_controllers, strict=False)
        if name in reasons
    }


def _controller(answer: Answer, others_serve: bool) -> Finding:
    say = warning if others_serve else failure
    if answer.refusal is None:
        return ok(f"the controller at {answer.where} answers")
    if answer.refusal.unreachable:
        return say(f"no controller answers at {answer.where}", _FIREWALL)
    if answer.refusal.number == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR:
        advice = "install the same key on both hosts, and check that their clocks agree"
        return failure(f"the controller at {answer.where} refuses this host's credentials", advice)
    return say(
        f"the controller at {answer.where} returned an error: {answer.refusal}",
        "run `flurm status` on that host to see the reason",
    )


def _nodes(controller: Controller, patience_s: float) -> Finding:
    deadline_s = time.monotonic() + patience_s
    try:
        while nodes := [each for each in load_nodes(controller) if each.name]:
            is_known = any(each.node_state & NODE_STATE_BASE != NodeState.UNKNOWN for each in nodes)
            if is_known or time.monotonic() >= deadline_s:
                break
            time.sleep(0.1)
    except Refused as refusal:
        return note(f"cannot list the nodes: {refusal}", "run `flurm doctor` as an operator or root")
    away = [visible(each.name or "") for each in nodes if _takes_no_jobs(each.node_state)]
    if away:
        advice = f"run `flurm sinfo -R` for the reasons, or `flurm nodes register-test {away[0]}` to test that node"
        return warning(f"{len(away)} of {len(nodes)} nodes cannot run new jobs: {some(away)}", advice)
    return ok(f"{len(nodes)} node{'s' * (len(nodes) != 1)} in service")


def _takes_no_jobs(state: int) -> bool:
    """One that is being powered up has its jobs before it answers."""
    is_silent = state & NodeStateFlag.NO_RESPOND and not state & NodeStateFlag.POWERING_UP
    is_out = state & (NodeStateFlag.DRAIN | NodeStateFlag.FAIL)
    return bool(is_silent or is_out) or state & NODE_STATE_BASE in (NodeState.DOWN, NodeState.UNKNOWN)
