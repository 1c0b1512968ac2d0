"""`flurm init --advertise` on a controller of a joined cluster: continue under another address."""

import errno
import secrets
import time
from pathlib import Path

import click
import tomlkit
from msgspec.structs import replace

from flurm import tls
from flurm.app import client_conf
from flurm.cli.cluster.hosts import files, network
from flurm.cli.cluster.hosts.service import Service
from flurm.cli.control import ask
from flurm.config import Config, load
from flurm.config.managed.cache import read_cache
from flurm.config.managed.editing import set_key
from flurm.config.records import bracket_ipv6
from flurm.controller.ha.membership import TIMEOUT_S
from flurm.controller.join import client, tokens
from flurm.controller.join.messages import JoinRequest, Step
from flurm.net.ports import listen_on
from flurm.storage.files import write_atomically
from flurm.util.deferred_signals import defer_signals
from protocol import admin_requests as admin

TOKEN_TTL_S = 600


def change_files(path: Path, config: Config, address: str) -> Config:
    """Stop the controller, write its new address into its files, and return its configuration."""
    network.check_advertised(address)
    Service(config).remove()
    document, cached = tomlkit.parse(path.read_text()), read_cache(config.state_dir)
    document.setdefault("flurm", {})["slurmctld_host"] = address
    entries = (
        replace(entry, host=address) if entry.name == config.member_name else entry for entry in cached.controllers
    )
    with defer_signals():
        client_conf.write_cache(config.state_dir, replace(cached, controllers=tuple(entries)))
        write_atomically(path, [tomlkit.dumps(document).encode()], path.stat().st_mode & 0o777)
    return load(path)


def announce(config: Config, previous: str) -> None:
    """Tell the cluster the address of this running controller, unless it knows. Raises JoinError."""
    members = ask(config, admin.GetRaftStatus())["configuration"]["addresses"]
    # The only member's address is recorded when a second one is added.
    if len(members) > 1 and members.get(config.member_name) not in (None, config.members()[config.member_name]):
        _move_member(config, members)
    _move_own_node(config, previous)
    if previous != config.slurmctld_host:
        click.echo(f"{config.member_name} has moved from {previous} to {config.slurmctld_host}.")
        if list(members) == [config.member_name]:
            click.echo("The other hosts know only the old address. On each, run `flurm join` with a token of its role.")


def _move_member(config: Config, members: dict[str, str]) -> None:
    name, address = config.member_name, config.slurmctld_host
    # Only a controller can sign this token. It has no record in the cluster, so it is good for no other step.
    key = tokens.derive_controller_key(tls.read_authority(files.tls_directory(config)))
    hosts = [host.rpartition(":")[0] for member, host in members.items() if member != name] + [bracket_ipv6(address)]
    addresses, now_s = tuple(f"{host}:{config.join_port}" for host in hosts), int(time.time())
    claims = tokens.JoinClaims(
        config.cluster_name,
        tokens.move_id(name),
        now_s + TOKEN_TTL_S,
        tokens.load_ca_certificates(config.raft_ca),
        addresses,
        (),
    )
    request = JoinRequest(tokens.sign_token(key, claims, now_s), name, secrets.token_urlsafe(24), Step.MOVE, address)
    try:
        client.call(claims, request, timeout_s=TIMEOUT_S, reply_timeout_s=2 * TIMEOUT_S)
    except client.JoinError as error:
        raise client.JoinError(f"cannot tell the cluster the new address ({error}); repeat the command") from error


def _is_own_address(address: str) -> bool:
    try:
        listen_on(address, 0).close()
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def _move_own_node(config: Config, previous: str) -> None:
    node = config.node(config.slurmd.node_name) if config.embedded_node else None
    if node is None or node.address == config.slurmctld_host:
        return
    if node.address == previous or not _is_own_address(node.address):  # An earlier attempt may have been interrupted.
        current = ask(config, admin.GetConfig())
        text = set_key(current["text"], f"nodes.{node.name}.address", config.slurmctld_host)
        ask(config, admin.ChangeConfig(text, current["revision"], f"{node.name} moved"))
