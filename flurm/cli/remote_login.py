"""The two halves of `flurm login` for a computer outside the cluster: printing a code, and using it."""

import contextlib
import sys
import webbrowser
from urllib.parse import urlsplit

import click

from flurm.cli import job_commands
from flurm.client.connection import ControllerClient, client_for_login
from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.extensions import ask
from flurm.client.gateways import fetch_location
from flurm.client.login_selection import logins_directory, overriding_variable
from flurm.client.remote import codes, log_in, store
from flurm.net.gateway_client import GatewayClient, GatewayError, trust_only
from protocol.constants import MessageType
from protocol.gateway import GatewayLocation
from protocol.personal_credentials import CODE_LIFETIME_S, ID_LENGTH, RevokeRequest, digest_of

CODE_NOTICE = f"the code works once, for {CODE_LIFETIME_S // 60} minutes; keep it secret"
PROBE_TIMEOUT_S = 5


def build_login_command(controller: ControllerClient, user: str | None) -> str:
    """Issue a code, and return the command that uses it. Raises CommandError or RpcError."""
    location = fetch_location(controller.request, controller.config)
    if not location.allows_remote_access:
        raise CommandError("remote access is off; an administrator turns it on with `flurm remote enable`")
    code = codes.issue_code(controller.request, location.authority, user)
    return f"flurm login https://{_find_working_gateway(location)} --code {code}"


def _find_working_gateway(location: GatewayLocation) -> str:
    """Return the first gateway that answers, or simply the first if this host reaches none."""
    try:
        gateways = GatewayClient(location.endpoints, trust_only(location.authority))
        gateways.request("GET", "/v1/greeting", timeout_s=PROBE_TIMEOUT_S)
    except GatewayError:
        return location.endpoints[0]
    return gateways.last_endpoint


def log_in_to(url: str, code: str | None, name: str | None) -> None:
    """Log in with a code, asking for it if necessary, and make commands use that cluster. Raises ClickException."""
    if name is not None and not store.is_valid_name(name):
        raise click.UsageError("--name takes letters, digits, '.', '_' and '-', and not `local`")
    try:
        store.make_directory()  # A failure must not use up the code.
        code = None if code is None else codes.normalize_code(code)
        contact = log_in.contact_gateway(url)
        login = log_in.redeem(contact, code or codes.normalize_code(_ask_for_code(contact)), name)
        replaced = _load_if_usable(login.name)
        store.save(login)
        store.select(login.name)
        # The first response also lists the other controllers, which later commands need for a failover.
        (controller := client_for_login(login)).request(MessageType.REQUEST_PING)
    except (CommandError, NotConfiguredError, RpcError) as error:
        raise click.ClickException(getattr(error, "message", None) or str(error)) from error
    except OSError as error:
        raise click.ClickException(f"cannot store the login in {logins_directory()}: {error.strerror}") from error
    if replaced is not None and replaced.authority == login.authority:
        with contextlib.suppress(RpcError, CommandError):  # It has usually expired or been revoked.
            revoke_login(controller, replaced)
    click.echo(f"Logged in to {login.name} as {login.account.user}. Try: flurm run hostname")
    warn_if_overridden()


def credential_id(login: store.StoredLogin) -> str:
    """Return the ID under which the cluster lists a login's credential."""
    return digest_of(login.secret)[:ID_LENGTH]


def revoke_login(controller: ControllerClient, login: store.StoredLogin) -> None:
    """Revoke a login's credential. Raises RpcError, CommandError or NotConfiguredError."""
    ask(controller.request, RevokeRequest([credential_id(login)]))


def warn_if_overridden() -> None:
    """Say so if an environment variable takes precedence over the selected cluster."""
    if variable := overriding_variable():
        job_commands.print_notice(f"{variable} is set, and decides which cluster the commands of this shell use")


def _load_if_usable(name: str) -> store.StoredLogin | None:
    try:
        return store.load(name)
    except NotConfiguredError:
        return None


def _ask_for_code(contact: log_in.Contact) -> str:
    """Say where the user gets a code, and read it."""
    if (url := contact.sign_on_url) is None:
        click.echo("Run `flurm login` on a host of the cluster, or ask its administrator for a code.", err=True)
    elif urlsplit(url).hostname == contact.host:
        click.echo(f"Sign in at {url} to get a code.", err=True)
        if sys.stdin.isatty():
            webbrowser.open(url)
    else:  # Nothing has verified the server that names this other host.
        click.echo(f"Sign in at {url} to get a code, if you know that to be the cluster's web UI.", err=True)
    return str(click.prompt("Code", err=True))
