"""The leader's side of `flurm join`. `messages.Step` describes the steps."""

import ipaddress
import re
import socket
import threading
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from flurm.bridge.cluster_config import current_cluster_config
from flurm.config import Config, ConfigError
from flurm.config.auth import load_existing_jwt_key, supplied_jwt_key_path
from flurm.config.key_file import key_id
from flurm.config.records import bracket_ipv6
from flurm.config.srun_ports import parse_srun_ports
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha.membership import Membership, MembershipChangeError
from flurm.controller.join import relocation, srun_ports
from flurm.controller.join.credential import check_public_key
from flurm.controller.join.messages import Inspection, JoinRequest, JoinResponse, Step
from flurm.controller.join.tokens import AUTO, CONTROLLER, LOGIN, NODE, WITH_CA_KEY, WITH_NODE, JoinClaims, move_id
from flurm.core.commands import AnyCommand, AuditAdminRequest, EnrolHost, ForgetHost, RetireHost, UseJoinToken
from flurm.core.effects import Rejected
from flurm.core.nodes import dynamic, join_tokens
from flurm.core.nodes.host_credentials import find_automatic_host
from flurm.core.records.cluster import Cluster, EnrolledHost, format_host_id
from flurm.core.records.enums import NodeFlag
from flurm.core.records.nodes import Node
from flurm.net.hosts import resolve_host
from flurm.otp import OtpError, SystemPort
from flurm.raft.records import Configuration
from flurm.tls.files import CA, CA_KEY

PROBE_TIMEOUT_S = 4.0
RESERVATION_S = 600.0
"""How long a name is reserved for a host that has enrolled but is not yet a node or a Raft member."""
ADDRESS = re.compile(r"[A-Za-z0-9.:_-]{1,253}")


class _RefusedError(Exception):
    """The host may not join. The message gives the cause and the remedy."""


def listening_ports(config: Config, role: str) -> dict[str, int]:
    """Return the ports on which a host of this role must be reachable, by the name of their setting."""
    keys = ["slurmctld_port", "raft_port", "join_port"] if role in WITH_CA_KEY else []
    if role in WITH_NODE:
        keys.append("slurmd_port")
    return {key: getattr(config, key) for key in keys}


def find_closed_port(host: str, ports: dict[str, int]) -> str | None:
    """Describe the first port of `host` that accepts no connection, or return None if all do."""
    for key, port in ports.items():
        try:
            socket.create_connection((host, port), PROBE_TIMEOUT_S).close()
        except (OSError, UnicodeError) as error:
            return f"{bracket_ipv6(host)}:{port} ({key}): {getattr(error, 'strerror', None) or error}"
    return None


def find_gateway_problem(source: str, host: str, port: int) -> str:
    """Return a warning if this host, which the text calls `source`, cannot reach the gateway of `host`, or ""."""
    if not port or (closed := find_closed_port(host, {"gateway_port": port})) is None:
        return ""
    return (
        f"{source} cannot connect to {closed}, so jobs submitted with --sync will fail; open that port in the firewall "
        "of each controller"
    )


def describe_firewall(ports: dict[str, int], srun_port_range: str) -> str:
    """Return the advice to open these ports of a host, and those on which srun listens there."""
    srun = f", and {srun_port_range} for srun" if srun_port_range else ""
    return f"open the port in the firewall (that host needs TCP {', '.join(map(str, sorted(ports.values())))}{srun})"


def _may_run_node(address: str, node: Node) -> bool:
    """Return whether a node is waiting for its host, or the host at `address` is its own and was reinstalled."""
    if node.facts is None or node.address == address or node.flags & (NodeFlag.POWERING_UP | NodeFlag.POWERED_DOWN):
        return True
    try:
        return address in resolve_host(node.address or node.name)
    except OSError, UnicodeError:
        return False


def find_conflict(cluster: Cluster, members: Configuration, role: str, name: str, address: str) -> str | None:
    """Return why the cluster cannot take a host with this name and address, or None if it can."""
    if role == CONTROLLER and find_automatic_host(cluster, name):
        return (
            f"duplicate name: the cluster already has a host {name}; run `flurm cluster remove {name}`, or use --name"
        )
    if role in WITH_CA_KEY:
        for member in members.members:
            known = members.addresses.get(member, "")
            if member == name or known.rpartition(":")[0].strip("[]") == address:
                return (
                    f"duplicate {'name' if member == name else 'address'}: the cluster already has a controller "
                    f"{member} at {known}. If this host replaces it, first run `flurm cluster remove {member}` on a "
                    "controller; otherwise use --name or --advertise"
                )
    if role in WITH_NODE:
        node = cluster.nodes.get(name)
        if node is None and not dynamic.can_add_nodes(cluster):
            return f"the cluster already has {len(cluster.nodes)} nodes; raise MaxNodeCount"
        if node is not None and not _may_run_node(address, node):
            return (
                f"duplicate name: the cluster already has a node {name} at {node.address}. If this host replaces it, "
                f"first run `flurm scontrol delete nodename={name}`; otherwise choose another name with --name"
            )
    return None


def _reservation_key(role: str, name: str) -> tuple[str, str]:
    return NODE if role in WITH_NODE else role, name


def redirect_to_leader(env: BaseEnvironment) -> JoinResponse:
    """Return the response of a controller that is not the active leader."""
    leader = env.published.members.addresses.get(env.published.leader or "", "").rpartition(":")[0]
    error = "this controller is not the leader" if leader else "the controllers have no leader"
    return JoinResponse(error=error, retry=True, leader=leader and f"{leader}:{env.config.join_port}")


class Enrolment:
    """Answers the requests of `flurm join`, whose tokens have been verified. Thread-safe."""

    def __init__(
        self,
        system: SystemPort[BaseEnvironment],
        redeem: Callable[[str, JoinRequest], JoinResponse],
        commit: Callable[[AnyCommand], JoinResponse | None],
    ) -> None:
        """Serve the controller `system`.

        `redeem` commits one use of the token with a given ID. `commit` returns a response only if a command fails.
        """
        self._system, self._redeem, self._commit = system, redeem, commit
        self._awaits_admission: dict[str, tuple[str, float]] = {}
        """The token ID and expiry time of each controller that has enrolled but was not admitted yet, by name."""
        self._reserved: dict[tuple[str, str], tuple[str, float]] = {}
        """The address and expiry time of each host that is joining, by role and name."""
        self._srun_ports = srun_ports.LeaderPorts()
        self._lock, self._membership_lock = threading.Lock(), threading.Lock()

    def handle(self, claims: JoinClaims, request: JoinRequest, peer: str) -> JoinResponse:
        """Execute one step for the host that connects from the address `peer`."""
        env = self._system.env
        if env.config.host_role is None:
            return JoinResponse(
                error="this cluster was not set up with `flurm init`; add the node with `flurmd --token` instead"
            )
        if not (env.published.is_active_leader or request.step is Step.MOVE):
            return redirect_to_leader(env)
        # A node registers under its source address. Its token must not make the leader connect to any other host.
        source = ipaddress.ip_address(peer)
        address = (claims.role in WITH_CA_KEY and request.address) or str(
            getattr(source, "ipv4_mapped", None) or source
        )
        try:
            if not ADDRESS.fullmatch(address):
                raise _RefusedError(f"{address!r} is neither an IP address nor a host name")
            if claims.role == AUTO and not request.is_automatic:
                raise _RefusedError(
                    "this token needs the cluster's release of FLURM; install that, or join as a plain compute node "
                    "with a token from `flurm nodes token create`"
                )
            if request.step is Step.MOVE:
                return self._move(claims, request, address)
            if request.step in (Step.ADMIT, Step.WITHDRAW):
                return self._finish(claims, request, address)
            inspection = self._inspect(claims, request, address)
            if request.step is Step.INSPECT:
                return JoinResponse(inspection=inspection)
            if request.step is Step.RENEW and claims.role != AUTO:
                return self._grant(claims, request, address)
            return self._enrol(claims, request, inspection)
        except (_RefusedError, ConfigError, MembershipChangeError) as error:
            return JoinResponse(error=str(error))
        except OtpError as error:
            return JoinResponse(error=str(error), retry=True)

    def _has_used(self, claims: JoinClaims, name: str) -> bool:
        record = self._system.env.published.cluster.join_tokens.get(claims.id)
        return record is not None and name in record.joined

    def _inspect(self, claims: JoinClaims, request: JoinRequest, address: str) -> Inspection:
        config, published = self._system.env.config, self._system.env.published
        use = UseJoinToken(now_s=int(time.time()), id=claims.id, node=request.node)
        reply = join_tokens.use(published.cluster, use).reply
        # If the reply to the token's last use was lost, `redeem` recognizes the repeated request.
        if isinstance(reply, Rejected) and not self._has_used(claims, request.node):
            raise _RefusedError(f"{reply.text}; create a new one with `flurm nodes token create --role {claims.role}`")
        if conflict := find_conflict(published.cluster, published.members, claims.role, request.node, address):
            raise _RefusedError(conflict)
        own_ports = {"slurmctld_port": config.slurmctld_port}
        own_ports |= {"raft_port": config.raft_port} if claims.role in WITH_CA_KEY else {}
        host_ports, port_range = listening_ports(config, claims.role), config.srun_port_range or ""
        if claims.role in WITH_NODE and request.slurmd_port:
            host_ports["slurmd_port"] = request.slurmd_port
        own_srun_ports = self._srun_ports.open(port_range) if port_range and claims.role in WITH_NODE else ()
        return Inspection(
            time.time(),
            address,
            host_ports,
            config.slurmctld_host,
            own_ports,
            port_range,
            own_srun_ports,
            gateway_port=config.gateway_port,
        )

    def _enrol(self, claims: JoinClaims, request: JoinRequest, inspection: Inspection) -> JoinResponse:
        config, published = self._system.env.config, self._system.env.published
        if closed := find_closed_port(inspection.address, inspection.host_ports):
            advice = describe_firewall(inspection.host_ports, inspection.srun_port_range)
            raise _RefusedError(f"the controller cannot connect to this host at {closed}; {advice}")
        ports = [port for port in request.srun_ports[:2] if port in parse_srun_ports(inspection.srun_port_range)]
        warning = srun_ports.find_problem("the controller", inspection.address, ports, inspection.srun_port_range)
        if claims.role in WITH_CA_KEY:
            problem = find_gateway_problem("the controller", inspection.address, inspection.gateway_port)
            warning = "; also, ".join(filter(None, (warning, problem)))
        directory = Path(config.raft_certificate).parent
        authority = {name: (directory / name).read_bytes() for name in (CA, CA_KEY) if claims.role in WITH_CA_KEY}
        jwt_key = load_existing_jwt_key(config) if claims.role in WITH_CA_KEY else None
        if claims.role != LOGIN:
            self._reserve(claims.role, request.node, inspection.address)
        response = self._grant(claims, request, inspection.address)
        if not response.munge_key:
            self._release(claims.role, request.node)
            return response
        if claims.role == CONTROLLER:
            with self._lock:
                self._awaits_admission[request.node] = claims.id, time.monotonic() + RESERVATION_S
        cluster = current_cluster_config(config, published.cluster, published.members)
        return msgspec.structs.replace(
            response,
            configuration=cluster,
            authority=authority,
            jwt_key=jwt_key.secret if jwt_key else b"",
            is_jwt_key_supplied=bool(jwt_key and supplied_jwt_key_path(config)),
            warning=warning,
        )

    def _grant(self, claims: JoinClaims, request: JoinRequest, address: str) -> JoinResponse:
        """Consume one use of the token, enrol the host's credential, and return the MUNGE key or an error."""
        # A controller enrols itself once it is a member.
        enrols = claims.role == AUTO or (request.public_key and claims.role != CONTROLLER)
        if enrols and (problem := check_public_key(request.public_key)):
            return JoinResponse(error=problem)
        response = self._redeem(claims.id, request)
        if not (enrols and response.munge_key):
            return response
        now_s = int(time.time())
        host = EnrolledHost(claims.role, request.node, address, now_s, request.public_key, key_id(response.munge_key))
        if claims.role == AUTO:
            host = host.with_(role=CONTROLLER, is_automatic=True)
            if node := self._system.env.published.cluster.hosts.get(format_host_id(NODE, host.name)):
                self._commit(ForgetHost(now_s=now_s, id=node.id, public_key=node.public_key))
        return self._commit(EnrolHost(now_s=now_s, host=host)) or response

    def _move(self, claims: JoinClaims, request: JoinRequest, address: str) -> JoinResponse:
        env = self._system.env
        if claims.id != move_id(request.node):
            raise _RefusedError("only a controller itself can change its address")
        if closed := find_closed_port(address, {"raft_port": env.config.raft_port}):
            return JoinResponse(error=f"cannot connect to {closed}", retry=True)
        with self._membership_lock:
            response = relocation.move_member(self._system, request.node, address)
        if response is not None and not response.error:
            self._audit("MoveController", claims, request, address)
        return response or redirect_to_leader(env)

    def _audit(self, action: str, claims: JoinClaims, request: JoinRequest, address: str) -> JoinResponse | None:
        details: dict[str, object] = {"controller": request.node, "token": claims.id}
        return self._commit(AuditAdminRequest(0, action, details, now_s=int(time.time()), origin=address))

    def _reserve(self, role: str, name: str, address: str) -> None:
        """Keep two hosts with one name, such as clones of a virtual machine, from joining at the same time."""
        now_s = time.monotonic()
        with self._lock:
            self._reserved = {key: entry for key, entry in self._reserved.items() if entry[1] > now_s}
            holder, _ = self._reserved.setdefault(_reservation_key(role, name), (address, now_s + RESERVATION_S))
        if holder != address:
            raise _RefusedError(f"duplicate name: {holder} is also joining as {name}; choose another name with --name")

    def _release(self, role: str, name: str) -> None:
        with self._lock:
            self._reserved.pop(_reservation_key(role, name), None)

    def _finish(self, claims: JoinClaims, request: JoinRequest, address: str) -> JoinResponse:
        env, name = self._system.env, request.node
        is_admission = claims.role == CONTROLLER and request.step is Step.ADMIT
        if not (is_admission or self._has_used(claims, name)):
            raise _RefusedError(f"this token was revoked, or {name} did not enrol with it")
        if claims.role == CONTROLLER:
            raft_address = f"{bracket_ipv6(address)}:{env.config.raft_port}"
            with self._membership_lock:  # A withdrawal must not overtake the admission that it undoes.
                members = env.published.members
                is_this_host = members.addresses.get(name) == raft_address
                if is_admission and not (is_this_host and name in members.voters):
                    if failure := self._pay_for_admission(claims, request) or self._audit(
                        "AdmitController", claims, request, address
                    ):
                        return failure
                    Membership(self._system).add(name, raft_address)
                elif request.step is Step.WITHDRAW and is_this_host and name in members.members:
                    self._audit("WithdrawController", claims, request, address)
                    Membership(self._system).remove(name)
                with self._lock:
                    self._awaits_admission.pop(name, None)
        elif claims.role == AUTO and request.step is Step.WITHDRAW:
            host = find_automatic_host(env.published.cluster, name)
            if host is not None and host.public_key == request.public_key:
                self._commit(RetireHost(now_s=int(time.time()), id=host.id, revokes=True))
        self._release(claims.role, name)
        return JoinResponse()

    def _pay_for_admission(self, claims: JoinClaims, request: JoinRequest) -> JoinResponse | None:
        """Consume a use of the token, unless this admission completes the enrolment that has just done so."""
        token, until_s = self._awaits_admission.get(request.node, ("", 0.0))
        if token == claims.id and time.monotonic() < until_s and self._has_used(claims, request.node):
            return None
        # A request ID from the host could replay the reply to an earlier use.
        return self._commit(UseJoinToken(now_s=int(time.time()), id=claims.id, node=request.node))
