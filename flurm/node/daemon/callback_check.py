"""The check that this node can connect back to an srun or sattach, made while flurmd can still answer its request.

Everything after the reply travels over connections that the node opens. If a firewall blocks those, the command would
wait forever without a message.
"""

import contextlib
from collections.abc import Sequence

import structlog

from flurm.config.addresses import is_loopback
from flurm.net.reachability import find_unreachable
from flurm.node.daemon.forward import origin_address
from flurm.node.daemon.rpc_exchange import RpcExchange
from protocol.wire import Address

QUICK_TIMEOUT_S = 0.02
"""How long a request handler waits. A slower answer is awaited in a background thread."""
TIMEOUT_S = 8.0
"""This allows for three lost packets, and ends before Slurm's commands stop waiting for the reply."""

log = structlog.get_logger(__name__)


def srun_host(exchange: RpcExchange) -> str:
    """Return the host that srun runs on: the request's sender, or its origin if it was forwarded.

    A forwarding node cannot be recognised by its address: it may be configured by name, have several addresses, or be
    in no configuration.
    """
    return origin_address(exchange.frame, Address(exchange.peer, 0)).host


def is_quickly_reachable(exchange: RpcExchange) -> bool:
    """Return whether the request's sender answers on its ports at once."""
    return _find_unreachable(exchange, QUICK_TIMEOUT_S) is None


def find_problem(exchange: RpcExchange, node_name: str) -> str | None:
    """Wait for the request's sender to answer on its ports. Log and return why it does not, or return None."""
    if (closed := _find_unreachable(exchange, TIMEOUT_S)) is None:
        return None
    host, (port, reason) = srun_host(exchange), closed
    log.error("cannot connect to srun or sattach; check its host's firewall", host=host, port=port, reason=reason)
    return (
        f"node {node_name} cannot connect to port {port} of {host}, where this command listens: {reason}; open the "
        "ports of SrunPortRange in that host's firewall"
    )


def _find_unreachable(exchange: RpcExchange, timeout_s: float) -> tuple[int, str] | None:
    host = srun_host(exchange)
    lists: Sequence[Sequence[int]] = (exchange.record.resp_port or (), exchange.record.io_port or ())
    with contextlib.suppress(OSError):  # Without a free descriptor, nothing is known against the client.
        if host and not is_loopback(host) and host != exchange.connection.getsockname()[0].removeprefix("::ffff:"):
            return find_unreachable(host, [ports[0] for ports in lists if ports and 0 < ports[0] < 65536], timeout_s)
    return None
