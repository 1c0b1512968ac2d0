"""The requests that an automatic host signs with its own credential, and sends to the leader's join server.

The MUNGE key proves nothing here, so a plain node can neither offer itself as a voter nor administer the cluster.
"""

import queue
import secrets
import ssl
import time
from collections.abc import Iterable
from functools import partial

import msgspec

from flurm.config import Config
from flurm.config.records import bracket_ipv6
from flurm.controller.join import client, messages, tokens
from flurm.controller.join.client import JoinError, JoinRejectedError
from flurm.controller.join.credential import HostCredential
from flurm.controller.join.messages import Assignment, JoinRequest, Step
from flurm.controller.join.tokens import CONTROLLER, JoinClaims
from flurm.core.records.cluster import format_host_id
from flurm.util.threads import background_thread

LEADER_TIMEOUT_S, RETRY_DELAY_S = 5.0, 0.2


def ask_assignment(config: Config, *, offers_itself: bool) -> Assignment:
    """Ask the leader whether this host must run a controller. Raises JoinError, ConfigError or OSError."""
    connection, response = _connect_to_leader(config, Step.ASSIGN, config.slurmctld_host if offers_itself else "")
    connection.close()
    if response.assignment is None:
        raise JoinError("the leader's response has no assignment")
    return response.assignment


def administer(config: Config, name: str, body: bytes, timeout_s: float) -> bytes:
    """Have the leader serve an administrative request, and return its JSON response. It is sent at most once.

    Raises JoinError or ConfigError if the request was not sent, and OSError if its outcome is unknown.
    """
    deadline_s = time.monotonic() + LEADER_TIMEOUT_S
    while True:
        try:
            connection, _ = _connect_to_leader(config, Step.ADMINISTER)
            break
        except JoinError as error:
            if isinstance(error, JoinRejectedError) or time.monotonic() > deadline_s or len(config.controllers) < 2:
                raise
        time.sleep(RETRY_DELAY_S)
    with connection:
        connection.sendall(b"%s %s\n" % (name.encode(), body))
        if not (response := messages.receive(connection, time.monotonic() + timeout_s, messages.MAX_RESPONSE_BYTES)):
            raise ConnectionError("the leader closed the connection")
    return response


def _connect_to_leader(config: Config, step: Step, address: str = "") -> tuple[ssl.SSLSocket, messages.JoinResponse]:
    """Send a signed request to all known controllers at once, so that a dead one causes no delay."""
    if (credential := HostCredential.load(config.state_dir)) is None:
        raise JoinError("this host has no credential yet")
    name, attempt = config.member_name, secrets.token_urlsafe(24)
    host_id = format_host_id(CONTROLLER, name)
    signature = credential.sign(host_id, attempt)
    request = JoinRequest("", name, attempt, step, address, host_id=host_id, signature=signature)
    claims = JoinClaims(config.cluster_name, "", 0, tokens.load_ca_certificates(config.raft_ca), (), ())
    return _first_answer(
        claims, request, (f"{bracket_ipv6(c.host)}:{config.join_port}" for c in config.all_controllers)
    )


def _first_answer(
    claims: JoinClaims, request: JoinRequest, addresses: Iterable[str]
) -> tuple[ssl.SSLSocket, messages.JoinResponse]:
    results: queue.SimpleQueue[tuple[str, tuple[ssl.SSLSocket, messages.JoinResponse] | Exception]] = (
        queue.SimpleQueue()
    )
    asked: list[str] = []

    def attempt(address: str) -> None:
        try:
            connection, answer = client.open_exchange(address, claims, request, client.CALL_TIMEOUT_S)
        except (OSError, JoinError, messages.MessageTooLongError, msgspec.DecodeError) as error:
            results.put((address, error))
            return
        if answer.response.retry:
            connection.close()
        results.put((address, (connection, answer.response)))

    def ask(address: str) -> None:
        if address and address not in asked and len(asked) < client.MAX_ADDRESSES:
            asked.append(address)
            background_thread("asks a controller for the leader", partial(attempt, address)).start()

    for address in addresses:
        ask(address)
    errors: list[str] = []
    while len(errors) < len(asked):
        address, result = results.get()
        if isinstance(result, JoinRejectedError):
            raise result
        if isinstance(result, Exception):
            errors.append(f"{address}: {result}")
        elif result[1].retry:
            errors.append(f"{address}: {result[1].error}")
            ask(result[1].leader)
        else:
            return result
    raise JoinError("; ".join(sorted(errors)))
