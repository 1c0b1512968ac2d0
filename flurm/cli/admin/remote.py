"""`flurm remote`: access from computers outside the cluster, for both its administrator and its users."""

import json
import time
from pathlib import Path

import click
import msgspec

from flurm.cli import job_commands, remote_login
from flurm.cli.common import format_table, json_option, read_config
from flurm.cli.group import config_option
from flurm.client.errors import NotConfiguredError
from flurm.client.extensions import ask
from flurm.client.login_selection import LOCAL, logins_directory, selected_login
from flurm.client.remote import store
from flurm.config.directories import is_spare
from flurm.config.records import Config, bracket_ipv6
from flurm.net.gateway_client import GatewayClient, GatewayError, trust_only
from protocol.gateway import DEFAULT_PORT
from protocol.personal_credentials import ListRequest, RevokeRequest

START_TIMEOUT_S, POLL_INTERVAL_S = 30.0, 0.2


@click.group(name="remote")
def command() -> None:
    """Manage access from computers outside the cluster.

    An administrator turns remote access on once. Each user then connects a laptop with `flurm login`.

    \b
    Examples:
      flurm remote enable
      flurm remote credentials
    """


@command.command("enable")
@config_option
@click.option("--port", type=click.IntRange(1, 65535), help=f"The gateways' port (default: {DEFAULT_PORT}).")
def enable(config_path: Path | None, port: int | None) -> None:
    """Turn remote access on.

    Run this on a controller of a cluster that `flurm init` has set up. Every controller then accepts personal
    credentials on one HTTPS port, at all of its addresses.

    \b
    Example:
      flurm remote enable
    """
    config = _read_joined_config(config_path)
    port = port or config.gateway_port or DEFAULT_PORT
    _set_keys(config_path, f"gateway_port={port}", "remote_access=true")
    host = config.all_controllers[0].host if is_spare(config.state_dir) else config.slurmctld_host
    endpoint = f"{bracket_ipv6(host)}:{port}"
    _await_gateway(endpoint, config)
    click.echo(f"Remote access is on at https://{endpoint}. Open TCP port {port} of each controller to your users.")
    click.echo("Users get a login code with `flurm login` on any host; `flurm login --user NAME` issues one for them.")


@command.command("disable")
@config_option
def disable(config_path: Path | None) -> None:
    """Turn remote access off.

    Personal credentials are kept, and work again if remote access is turned on before they expire.

    \b
    Example:
      flurm remote disable
    """
    _read_joined_config(config_path)
    _set_keys(config_path, "remote_access=false")


@command.command("credentials")
@config_option
@json_option
@click.option("--user", help="List this user's credentials (administrators only).")
@click.option("--all", "everyone", is_flag=True, help="List all users' credentials (administrators only).")
def credentials(config_path: Path | None, as_json: bool, user: str | None, everyone: bool) -> None:
    """List your credentials and unused codes.

    \b
    Example:
      flurm remote credentials
    """
    with job_commands.connect(config_path) as controller:
        listing = ask(controller.request, ListRequest(user, everyone))
        own_id = controller.session and remote_login.credential_id(controller.session.login)
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(listing), indent=2))
        return
    rows = [
        {
            "id": item.id,
            "user": item.user,
            "computer": "(unused code)" if item.is_code else item.label + (" (this one)" if item.id == own_id else ""),
            "created": time.strftime("%Y-%m-%d %H:%M", time.localtime(item.created_s)),
            "expires": time.strftime("%Y-%m-%d %H:%M", time.localtime(item.expires_s)),
        }
        for item in listing
    ]
    click.echo(format_table(rows) or "There are no credentials.")


@command.command("revoke")
@config_option
@click.option("--user", help="Revoke all credentials and codes of this user.")
@click.argument("ids", metavar="[ID]...", nargs=-1)
def revoke(config_path: Path | None, user: str | None, ids: tuple[str, ...]) -> None:
    """Revoke credentials or codes.

    They stop working at once, and the jobs that were submitted with them keep running. Only an administrator may revoke
    another user's.

    \b
    Examples:
      flurm remote revoke 5d41402abc4b
      flurm remote revoke --user alice
    """
    if bool(ids) == bool(user):
        raise click.UsageError("give either IDs from `flurm remote credentials`, or --user")
    with job_commands.connect(config_path) as controller:
        ids = ids or tuple(item.id for item in ask(controller.request, ListRequest(user)))
        if not ids:
            raise click.ClickException(f"user {user} has no credentials")
        ask(controller.request, RevokeRequest([_to_ascii(item) for item in ids]))
    click.echo(f"Revoked {', '.join(ids)}.")


@command.command("list")
def list_logins() -> None:
    """List the clusters that you are logged in to.

    A star marks the one that commands use.

    \b
    Example:
      flurm remote list
    """
    rows = []
    for name in store.list_names():
        try:
            login = store.load(name)
        except NotConfiguredError as error:
            job_commands.print_notice(str(error))
            continue
        mark = "*" if name == selected_login() else " "
        rows.append({" ": mark, "name": name, "user": login.account.user, "url": f"https://{login.endpoint}"})
    click.echo(format_table(rows) or "You are not logged in to any cluster; run `flurm login URL`.")


@command.command("use")
@click.argument("name")
def use(name: str) -> None:
    """Choose the cluster that commands use.

    NAME is from `flurm remote list`, or is `local` for this host's own cluster. The environment variable FLURM_CLUSTER
    makes the same choice for one command or shell.

    \b
    Examples:
      flurm remote use lab
      FLURM_CLUSTER=local flurm queue
    """
    try:
        if name != LOCAL:
            store.load(name)
        store.select(name)
    except NotConfiguredError as error:
        raise click.ClickException(str(error)) from error
    except OSError as error:
        raise click.ClickException(f"cannot write to {logins_directory()}: {error.strerror}") from error
    remote_login.warn_if_overridden()


def _to_ascii(text: str) -> str:
    return text.encode("ascii", errors="replace").decode()


def _read_joined_config(path: Path | None) -> Config:
    config = read_config(path)
    if config.host_role is None:
        raise click.ClickException("run this on a controller of a cluster that `flurm init` has set up, which has a CA")
    return config


def _set_keys(path: Path | None, *assignments: str) -> None:
    from flurm.cli.admin.config import set_keys

    click.get_current_context().invoke(set_keys, config_path=path, assignments=assignments)


def _await_gateway(endpoint: str, config: Config) -> None:
    """Wait until this controller's gateway greets anonymous clients. Raises ClickException."""
    deadline_s = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            GatewayClient([endpoint], trust_only(Path(config.raft_ca).read_text())).request("GET", "/v1/greeting")
            return
        except (GatewayError, OSError) as error:
            if time.monotonic() > deadline_s:
                text = f"remote access is on, but {error}; see the controller's log, or choose another --port"
                raise click.ClickException(text) from error
        time.sleep(POLL_INTERVAL_S)
