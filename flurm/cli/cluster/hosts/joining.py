"""The host's side of `flurm join`.

Everything that can be checked is checked before the token is used or a file is written. A later failure is undone,
first in the cluster and then on the host. flurm.toml is written last, so after a crash the host either starts over or
has all that it needs to continue.
"""

import contextlib
import os
import secrets
import time
from pathlib import Path
from typing import Any

import click
import msgspec

from flurm import tls
from flurm.app import client_conf, spare_host
from flurm.app.host_sync import fetch_update
from flurm.app.managed_host import install_host
from flurm.cli.cluster.hosts import automatic, credential, files, network, preparation, requests
from flurm.cli.cluster.hosts.service import Service
from flurm.client.errors import RpcError
from flurm.config import Config, builtin_munge_socket_path, load
from flurm.config.auth import JWT_KEY_FILE
from flurm.config.directories import has_controller_state, is_spare
from flurm.config.jwt_key import ORIGIN_SUFFIX, SUPPLIED
from flurm.config.managed.rules import HOST_KEYS, find_secrets
from flurm.config.munge_key import KEY_FILE_NAME, load_or_create_munge_key, munge_key_path
from flurm.config.toml_source import TomlSource
from flurm.controller.ha.membership import ADD_TIMEOUT_S
from flurm.controller.join import client, srun_ports, tokens
from flurm.controller.join.client import Answer, JoinError
from flurm.controller.join.credential import HostCredential
from flurm.controller.join.enrolment import describe_firewall, find_closed_port, find_gateway_problem
from flurm.controller.join.messages import Inspection, JoinRequest, JoinResponse, Step
from flurm.controller.join.tokens import AUTO, CONTROLLER, NODE, WITH_CA_KEY, WITH_NODE, JoinClaims
from flurm.net.ports import listen_on
from flurm.net.rpc import UnreachableError
from flurm.net.server.credential_socket import find_bind_problem
from flurm.node.daemon_startup import is_flurmd_running
from flurm.storage.files import write_atomically
from flurm.tls.files import CA, CA_KEY
from flurm.tls.renewal import renew_if_due
from flurm.util.deferred_signals import defer_signals

MAX_CLOCK_SKEW_S = 30.0
REPLY_TIMEOUT_S = 40.0
_BEHIND_NAT = ". A host behind NAT cannot be a controller, so give it a token from `flurm nodes token create`"


def configured_name(config: Config, role: str) -> str:
    """Return the name that a host of this role has in the cluster."""
    return config.controller_name if role == CONTROLLER else config.slurmd.node_name


def check_clock(leader_s: float, sent_s: float, received_s: float) -> None:
    """Raise JoinError if the leader read its clock too long before a request was sent or after it was answered."""
    if (skew_s := max(sent_s - leader_s, leader_s - received_s)) > MAX_CLOCK_SKEW_S:
        raise JoinError(
            f"this host's clock is {skew_s:.0f} s {'ahead of' if sent_s > leader_s else 'behind'} the controller's; "
            "synchronize both with NTP, because credentials expire"
        )


def check_munge_socket(config: Config, role: str) -> None:
    """Raise JoinError if flurmd could not serve the MUNGE socket. The daemon itself only logs that and continues."""
    path = builtin_munge_socket_path(config)
    if role != CONTROLLER and (problem := find_bind_problem(path)):
        raise JoinError(
            f"flurmd cannot serve the MUNGE socket {path}: {problem}; correct that, or set munge_socket to another "
            "path in this host's flurm.toml"
        )


def _has_present_key(config: Config) -> bool:
    try:
        fetch_update(config, ((entry.host, entry.port) for entry in config.all_controllers))
    except UnreachableError:
        return False
    return True


class Join:
    """One attempt to add this host to a cluster. Methods raise JoinError or ClickException."""

    def __init__(self, claims: JoinClaims, token: str, name: str, address: str, timeout_s: float) -> None:
        """Prepare to join as `name`. `address` may be empty, and `timeout_s` limits each search for the leader."""
        self._claims, self._timeout_s = claims, timeout_s
        self._request = JoinRequest(
            token.strip(), name, secrets.token_urlsafe(24), address=address, is_automatic=claims.role == AUTO
        )
        self._credential = HostCredential()
        self._host_role = CONTROLLER if claims.role == AUTO else claims.role

    def run(self, path: Path, current: Config, foreground: bool, *, changes_host: bool = False) -> Service:
        """Join a host whose configuration so far is `current`, and return its daemon once it is ready."""
        self._check_host(current)
        inspection = self._prepare(current, foreground)
        saved = files.SavedFiles(path, current)
        response = self._enrol(current, inspection)
        service, may_be_member = None, False
        try:
            preparation.choose(current, is_enabled=changes_host)
            config = self._install(path, current, response)
            service = Service(config, foreground)
            service.start()
            if self._claims.role == CONTROLLER:
                service.wait_until_ready(lambda: requests.find_controller_obstacle(config, must_serve=False))
                may_be_member = True
                self._call(Step.ADMIT)
            service.wait_until_ready(lambda: requests.find_obstacle(config))
        except BaseException as error:
            with defer_signals():
                self._withdraw(service, may_be_member, error)
                if service is not None:
                    preparation.undo(service.config)
                saved.restore()
            raise
        if self._claims.role in WITH_NODE:
            with contextlib.suppress(JoinError):  # This only ends the reservation of the name, which also expires.
                self._call(Step.ADMIT)
        return service

    def _prepare(self, current: Config, foreground: bool) -> Inspection:
        """Check what can be checked without using the token."""
        planned = Service(msgspec.structs.replace(current, host_role=self._host_role), foreground)
        planned.check_unit()
        planned.check_installation()
        inspection = self._inspect()
        has_own_port = "slurmd_port" in TomlSource.read(current.source).table.get("slurmd", {})
        if has_own_port and self._claims.role in WITH_NODE:
            self._request = msgspec.structs.replace(self._request, slurmd_port=current.slurmd.slurmd_port)
            inspection = self._inspect()
        return inspection

    def _enrol(self, current: Config, inspection: Inspection) -> JoinResponse:
        """Let the leader check this host's ports, use the token, and return the response with the keys."""
        check_munge_socket(current, self._claims.role)
        any_address = "::" if ":" in inspection.address else ""
        in_use = ("slurmd_port",) if is_flurmd_running(current) else ()
        unused_ports = {key: port for key, port in inspection.host_ports.items() if key not in in_use}
        with (
            network.listening(self._request.address or any_address, unused_ports),
            srun_ports.listening(current.srun_port_range or inspection.srun_port_range) as ports,
            contextlib.ExitStack() as gateway,
        ):
            if self._claims.role in WITH_CA_KEY and inspection.gateway_port:
                with contextlib.suppress(OSError):  # The controller works without its gateway, and logs the cause.
                    gateway.enter_context(listen_on(self._request.address, inspection.gateway_port))
            self._request = msgspec.structs.replace(self._request, srun_ports=ports)
            response = self._call(Step.ENROL).response
        self._request = msgspec.structs.replace(self._request, srun_ports=())
        leader = inspection.leader_host, inspection.leader_srun_ports, inspection.srun_port_range
        no_gateway = find_gateway_problem("this host", inspection.leader_host, inspection.gateway_port)
        for warning in filter(None, (response.warning, srun_ports.find_problem("this host", *leader), no_gateway)):
            click.echo(f"Warning: {warning}.", err=True)
        return response

    def resume(self, config: Config, foreground: bool) -> Service:
        """Start the daemon of a host that has already joined, and complete an interrupted join."""
        role, name = self._claims.role, configured_name(config, config.host_role or "")
        # After the keys were replaced, either the token or this host has an old key.
        is_own = config.host_role == role and self._is_own_token(config)
        is_known = is_own or credential.is_same_cluster(config, self._claims)
        if (config.host_role, name) != (role, self._request.node) or not is_known or is_spare(config.state_dir):
            raise self._already_joined(config)
        if self._request.address not in ("", config.slurmctld_host):
            raise JoinError(
                f"this controller advertises {config.slurmctld_host}; to change that, run `flurm init --advertise "
                f"{self._request.address}`"
            )
        if role != CONTROLLER and self._claims.expires_s > time.time():
            config = self._learn_controllers(config) if is_own else config
            if not (is_own and credential.is_enrolled(config)):
                config = self._enrol_again(config, must_succeed=not (is_own or foreground))
        check_munge_socket(config, role)
        service = Service(config, foreground)
        service.check_installation()
        service.start()
        if role == CONTROLLER:
            service.wait_until_ready(lambda: requests.find_controller_obstacle(config, must_serve=False))
            if not requests.is_member(config):
                self._request = msgspec.structs.replace(self._request, address=config.slurmctld_host)
                try:
                    self._call(Step.ADMIT)
                except JoinError as error:
                    text = (
                        f"{name} is not a member ({error}); repeat the command with a new token, or run "
                        "`flurm leave --force` and join again"
                    )
                    if not foreground:
                        raise JoinError(text) from error
                    click.echo(f"Warning: {text}", err=True)  # A member that has lost its log recovers by itself.
        if not foreground:  # A restarted container must keep running while it waits for the others.
            service.wait_until_ready(lambda: requests.find_obstacle(config))
        return service

    def resume_as_automatic(self, path: Path, config: Config, foreground: bool) -> Service:
        """Start the daemon of a host that has joined. A plain node, or a spare that lacks them, first gets the keys."""
        is_own = config.is_automatic_host and self._is_own_token(config)
        is_known = is_own or credential.is_same_cluster(config, self._claims)
        runs_jobs = config.host_role == NODE or config.is_automatic_host
        if not (is_known and runs_jobs and config.slurmd.node_name == self._request.node):
            raise self._already_joined(config)
        if config.host_role == NODE or (self._claims.expires_s > time.time() and self._lacks_keys(config, is_own)):
            config = self._enrol_as_automatic(path, config, foreground)
        service = Service(config, foreground)
        service.check_installation()
        service.start()
        if not foreground:
            service.wait_until_ready(lambda: requests.find_controller_obstacle(load(path)))
        return service

    def _lacks_keys(self, config: Config, is_own_token: bool) -> bool:
        """Return whether an automatic host has been removed, or has missed a change of the keys."""
        if is_spare(config.state_dir):
            return not (is_own_token and automatic.is_enrolled(self._learn_controllers(config)))
        if is_own_token:
            return False
        try:  # A controller that was replaced and then missed a new CA cannot learn of either. A member is refused.
            self._call(Step.INSPECT)
        except JoinError:
            return False
        return True

    def _enrol_as_automatic(self, path: Path, config: Config, foreground: bool) -> Config:
        """Give a host that has joined before the keys of an automatic host, and make it a spare. Its jobs continue."""
        if os.geteuid() != (uid := self._claims.controller_uid):
            raise JoinError(f"the cluster's controllers run as uid {uid}; run this command as that user")
        inspection = self._prepare(config, foreground)
        if config.is_automatic_host and not is_spare(config.state_dir):
            with defer_signals():
                Service(config).stop()
                spare_host.prepare_demotion(config)
                spare_host.set_state_aside(config.state_dir)
        response = self._enrol(config, inspection)
        with defer_signals():
            Service(config).remove()
            config = self._install(path, config, response)
        click.echo("This host has the cluster's present keys, and becomes a controller when one is needed.")
        return config

    def _already_joined(self, config: Config) -> JoinError:
        role, name = (
            AUTO if config.is_automatic_host else config.host_role,
            configured_name(config, config.host_role or ""),
        )
        return JoinError(
            f"this host has already joined cluster {config.cluster_name} as {role} {name}; run "
            "`flurm leave` before you join another cluster, or with another role or name"
        )

    def _enrol_again(self, config: Config, *, must_succeed: bool) -> Config:
        """Give a node or login host a credential and the present MUNGE key, and return its configuration."""
        timeout_s = self._timeout_s if must_succeed else 0
        try:
            self._offer_credential(self._call(Step.INSPECT, timeout_s).response.inspection)
            if not self._request.public_key:
                raise JoinError("the controllers have not all been upgraded")
            key = self._call(Step.RENEW).response.munge_key
        except JoinError as error:
            if must_succeed and not _has_present_key(config):
                raise
            if HostCredential.load(config.state_dir) is None:
                click.echo(f"Warning: this host is not enrolled, so it would not get new keys: {error}", err=True)
            return config
        credential.store(config.state_dir, self._credential, self._claims)
        if key != load_or_create_munge_key(config):
            write_atomically(Path(munge_key_path(config)), [key], 0o600)
            Service(config).remove()  # It may run a release that reads the key only once. Its jobs continue.
        click.echo("This host has a new credential and the cluster's present keys.")
        return self._learn_controllers(config)

    def _offer_credential(self, inspection: Inspection | None) -> None:
        if inspection is not None and self._claims.role != CONTROLLER:
            self._request = msgspec.structs.replace(self._request, public_key=self._credential.public_key)

    def _learn_controllers(self, config: Config) -> Config:
        """Update the cache from the token's controllers that this host does not know, and return its configuration."""
        known = {(entry.host, entry.port) for entry in config.controllers}
        parts = (address.rpartition(":") for address in self._claims.controllers)
        named = [(host.strip("[]"), int(port)) for host, _, port in parts]
        try:
            _, update = fetch_update(config, (address for address in named if address not in known))
        except UnreachableError:  # The token may be older than the cache.
            return config
        config = load(config.source, cluster=update.cluster)
        client_conf.write_cache(config.state_dir, update.cluster)
        client_conf.write(config)
        return config

    def _is_own_token(self, config: Config) -> bool:
        if self._claims.role in WITH_CA_KEY:
            key = tokens.derive_controller_key(tls.read_authority(files.tls_directory(config)))
        else:
            key = tokens.derive_signing_key(load_or_create_munge_key(config))
        try:
            tokens.verify_token(key, self._request.token, config.cluster_name, self._claims.expires_s - 1)
        except tokens.InvalidJoinTokenError:
            return False
        return True

    def _check_host(self, current: Config) -> None:
        written = TomlSource.read(current.source).table
        allowed = (HOST_KEYS - {"munge_key", "embedded_node"}) | {secret[0] for secret in find_secrets(written)}
        if [key.lower() for key in written.get("slurm", ())] == ["srunportrange"]:  # It may forward only some ports.
            allowed |= {"slurm"}
        if extra := sorted(written.keys() - allowed):
            raise JoinError(f"{current.source} sets {', '.join(extra)}, which the cluster provides; move the file away")
        if has_controller_state(current):
            raise JoinError(
                f"this host has its own cluster in {current.state_dir}. Run `flurm init` to let others join that "
                "cluster, or run `flurm stop` and move the directory away"
            )
        if is_flurmd_running(current):
            raise JoinError("a flurmd is already running on this host; stop it first")
        uid = self._claims.controller_uid
        if os.geteuid() != uid and (self._claims.role in WITH_CA_KEY or os.geteuid() != 0):
            raise JoinError(f"the cluster's controllers run as uid {uid}; run this command as that user")

    def _inspect(self) -> Inspection:
        answer = self._call(Step.INSPECT)
        inspection = answer.response.inspection
        assert inspection is not None
        check_clock(inspection.now_s, answer.sent_s, time.time())
        if closed := find_closed_port(inspection.leader_host, inspection.leader_ports):
            advice = describe_firewall(inspection.leader_ports, inspection.srun_port_range)
            raise JoinError(f"this host cannot connect to the controller at {closed}; {advice}")
        if self._claims.role in WITH_CA_KEY:
            try:
                network.check_advertised(inspection.address)
            except click.ClickException as error:
                if self._claims.role != AUTO or self._request.address:
                    raise
                raise JoinError(error.message + _BEHIND_NAT) from error
            self._request = msgspec.structs.replace(self._request, address=inspection.address)
        self._offer_credential(inspection)
        return inspection

    def _install(self, path: Path, current: Config, response: JoinResponse) -> Config:
        assert response.configuration is not None
        name, key_path = self._request.node, Path(current.state_dir, KEY_FILE_NAME)
        host: dict[str, Any] = TomlSource.read(current.source).table
        host |= {"host_role": self._host_role, "munge_key": str(key_path)}
        host |= {key: getattr(current, key) for key in ("state_dir", "log_dir", "spool_dir")}
        write_atomically(key_path, [response.munge_key], 0o600)
        if self._claims.role in WITH_CA_KEY:
            host |= {"controller_name": name, "slurmctld_host": self._request.address, "raft_bootstrap": False}
            authority = tls.CertificateBundle({file: response.authority[file] for file in (CA, CA_KEY)})
            tls.write_bundle(files.tls_directory(current), authority, force=True)
            host.pop("jwt_key", None)  # All controllers must sign user tokens with the cluster's key.
            Path(current.state_dir, JWT_KEY_FILE).unlink(missing_ok=True)
            Path(current.state_dir, JWT_KEY_FILE + ORIGIN_SUFFIX).unlink(missing_ok=True)
            if response.is_jwt_key_supplied:
                write_atomically(Path(current.state_dir, JWT_KEY_FILE + ORIGIN_SUFFIX), [SUPPLIED.encode()], 0o644)
            if response.jwt_key:
                write_atomically(Path(current.state_dir, JWT_KEY_FILE), [response.jwt_key], 0o600)
            Path(current.raft_certificate).unlink(missing_ok=True)
            renew_if_due(files.tls_directory(current), name, time.time())
        if self._claims.role != CONTROLLER:
            host["slurmd"] = host.get("slurmd", {}) | {"node_name": name}
            if self._request.public_key:
                credential.store(current.state_dir, self._credential, self._claims)
        if self._claims.role == AUTO:
            host["embedded_node"] = True
            spare_host.mark_spare(current.state_dir, "the host is joining")
        return install_host(path, host, response.configuration)

    def _withdraw(self, service: Service | None, may_be_member: bool, cause: BaseException) -> None:
        try:
            self._call(Step.WITHDRAW)
        except JoinError as error:
            if may_be_member:  # Stopping a voter could cost the cluster its majority.
                raise JoinError(
                    f"{str(cause) or 'interrupted'}. This controller keeps running, because it may already be a member "
                    f"({error}). Repeat the command, or run `flurm leave`"
                ) from error
        if service is None:
            return
        service.remove()
        if self._claims.role in WITH_NODE and service.config.node(self._request.node) is None:
            try:
                if not requests.delete_node(service.config):
                    click.echo(f"Warning: node {self._request.node} has jobs, so it was not deleted", err=True)
            except RpcError as error:
                click.echo(f"Warning: cannot check that node {self._request.node} was deleted: {error}", err=True)

    def _call(self, step: Step, timeout_s: float | None = None) -> Answer:
        changes_members = self._claims.role == CONTROLLER and step in (Step.ADMIT, Step.WITHDRAW)
        answer = client.call(
            self._claims,
            msgspec.structs.replace(self._request, step=step),
            timeout_s=self._timeout_s if timeout_s is None else timeout_s,
            reply_timeout_s=REPLY_TIMEOUT_S + (ADD_TIMEOUT_S if changes_members else 0),
            on_wait=lambda text: click.echo(text, err=True),
        )
        leader_first = tuple(dict.fromkeys((answer.address, *self._claims.join_addresses)))
        self._claims = msgspec.structs.replace(self._claims, join_addresses=leader_first)
        return answer
