"""`flurm login`: print a link for the web UI. `flurm.cli.remote_login` has its options for laptops.

The token is in the URL fragment, which browsers do not send to servers or proxies. The command does not open a browser,
because other users could read the token in the process list.
"""

import contextlib
from pathlib import Path
from urllib.parse import urlsplit

import click

from flurm.cli import job_commands
from flurm.cli.cluster.status import describe_web_ui
from flurm.cli.common import ControlPermissionError, NotRunningError, control_request
from flurm.cli.group import config_option
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.formatting import format_duration
from flurm.client.login import (
    LIFESPAN_CAPPED_MESSAGE,
    NoTokenError,
    granted_lifespan_s,
    login_lifespan_s,
    request_login_token,
)
from flurm.config.addresses import advertised_host, is_loopback
from flurm.config.discovery import REST_SOCKET
from flurm.config.personal import personal_owner, trusted_uids
from flurm.config.records import Config, bracket_ipv6
from flurm.net.hosts import LOCALHOST
from flurm.portable.socket_owners import listener_uids
from protocol.constants import MessageType
from protocol.messages import TokenResponse


@click.command("login")
@config_option
@click.option(
    "--minutes", type=click.IntRange(1, 527_040), help="Lifetime of the login, in minutes (default: 12 hours)."
)
@click.option("--url", envvar="FLURM_URL", help="Base URL of the web UI, if you reach it through a tunnel or proxy.")
@click.option("--laptop", is_flag=True, help="Print only the command that logs a laptop in.")
@click.option("--user", help="Print that command for this user (root only).")
@click.option("--code", help="With GATEWAY, the one-time code. By default, you are asked for it.")
@click.option("--name", help="With GATEWAY, the name under which to store the login.")
@click.argument("gateway", required=False)
def command(
    config_path: Path | None,
    minutes: int | None,
    url: str | None,
    laptop: bool,
    user: str | None,
    code: str | None,
    name: str | None,
    gateway: str | None,
) -> None:
    """Log in to the web UI, or to a cluster from a laptop.

    On a host of the cluster, this prints a link for the web UI. Keep the link secret: anyone who has it can act as you
    until it expires. If remote access is on, it also prints a command with a one-time code for your laptop.

    On a laptop, give the URL of the cluster's GATEWAY. With that code, or one from single sign-on, you get a personal
    credential, and the job commands then use that cluster.

    \b
    Examples:
      flurm login --minutes 60
      flurm login --user alice
      flurm login https://lab.example.org
    """
    from flurm.cli import remote_login

    if gateway is not None:
        if minutes or laptop or user is not None:
            raise click.UsageError("--minutes, --laptop and --user are for a host of the cluster, and take no GATEWAY")
        remote_login.log_in_to(gateway, code, name)
        return
    if code is not None or name is not None:
        raise click.UsageError("--code and --name need the URL of a GATEWAY")
    is_for_laptop = laptop or user is not None
    if is_for_laptop and minutes:
        raise click.UsageError("--minutes applies only to the web UI; remote_login_days limits a laptop's login")
    with job_commands.connect(config_path) as controller:
        if controller.session is not None:
            raise click.ClickException(
                f"you are logged in to {controller.session.login.name} from outside, where no link or code is issued; "
                "run `flurm login` on a host of the cluster, or `flurm login URL` to log in again"
            )
        if is_for_laptop:
            click.echo(remote_login.build_login_command(controller, user))
            job_commands.print_notice(f"run this command on the laptop; {remote_login.CODE_NOTICE}")
            return
        try:
            _print_link(controller, minutes, url)
        finally:
            if controller.config.remote_access and controller.uid != 0:
                with contextlib.suppress(RpcError, CommandError):  # `flurm login --laptop` gives the reason.
                    line = remote_login.build_login_command(controller, None)
                    job_commands.print_notice(f"to log in on a laptop, run this there ({remote_login.CODE_NOTICE}):")
                    click.echo(f"  {line}", err=True)


def _print_link(controller: ControllerClient, minutes: int | None, url: str | None) -> None:
    """Print a link that logs the user in to the web UI."""
    config, seconds = controller.config, 60 * (minutes or 0) or login_lifespan_s(controller.config)
    web_url = url or _verify_web_url(
        _web_url_from_config(controller) if config.http_port else _discover_web_url(config), config
    )
    try:
        token = request_login_token(
            lambda request: controller.fetch(TokenResponse, MessageType.REQUEST_AUTH_TOKEN, request),
            config,
            seconds,
        )
    except NoTokenError as error:
        raise click.ClickException(str(error)) from error
    except RpcError as error:
        raise click.ClickException(f"cannot get a login token: {error}") from error
    click.echo(f"{web_url.rstrip('/')}/login#{token}")
    if (granted_s := granted_lifespan_s(token)) < seconds:
        job_commands.print_notice(LIFESPAN_CAPPED_MESSAGE)
    job_commands.print_notice(
        f"open this link in a browser and keep it secret; anyone who has it can act as you for "
        f"{format_duration(granted_s)}"
    )
    host = advertised_host(controller.addresses[0][0], config)
    if config.http_port and not (
        url or config.http_url or config.http_host or host == "localhost" or is_loopback(host)
    ):
        port = config.http_port
        job_commands.print_notice(
            "the web UI listens only on the controller's localhost; from another host, open a tunnel: ssh -L "
            f"{port}:localhost:{port} {host}"
        )


def _verify_web_url(web_url: str, config: Config) -> str:
    """Check that a login token may safely be sent to `web_url`, and return the URL to print.

    For a personal cluster, "localhost" becomes 127.0.0.1. Raises ClickException if a controller on this host does not
    serve the URL, or if an untrusted user listens on its port.
    """
    if personal_owner(config) is not None:
        # Browsers try ::1 first for localhost, and another user can start to listen there at any time.
        web_url = web_url.replace("//localhost:", f"//{LOCALHOST}:", 1)
    uses_conf_dir = config.slurm_conf is not None and not config.http_port
    state_dir = Path(config.slurm_conf or "").resolve().parent if uses_conf_dir else Path(config.state_dir)
    try:
        owner = (state_dir / REST_SOCKET).lstat().st_uid
        status = control_request(config, "/api/status", socket_path=state_dir / REST_SOCKET)
    except OSError, NotRunningError, ControlPermissionError:
        if (personal_uid := personal_owner(config)) is None:
            return web_url  # The controller is on another host.
        owner, status = personal_uid, {}
    url = urlsplit(web_url)
    addresses = {"localhost": [LOCALHOST, "::1"], LOCALHOST: [LOCALHOST]}.get(url.hostname or "", [])
    listeners = {
        uid
        for address in addresses
        for uid in listener_uids(address, url.port or (443 if url.scheme == "https" else 80))
    }
    if status.get("page", web_url) is None or listeners - trusted_uids(config, owner):
        raise click.ClickException(
            f"no login link: the controller does not serve {web_url}, or another user's program listens there too; "
            "free the port or change http_port, then restart the controller"
        )
    return web_url


def _web_url_from_config(controller: ControllerClient) -> str:
    """Return http_url, or build the web UI's base URL from http_host, http_port and the first controller's address."""
    config = controller.config
    if config.http_url:
        return config.http_url
    scheme = "https" if config.uses_https else "http"
    public_host = advertised_host(controller.addresses[0][0], config)
    # only a dictionary key
    host_by_bind_address = {"": "localhost", "127.0.0.1": "localhost", "0.0.0.0": public_host, "::": public_host}  # noqa: S104
    host = host_by_bind_address.get(config.http_host, config.http_host)
    return f"{scheme}://{bracket_ipv6(host)}:{config.http_port}"


def _discover_web_url(config: Config) -> str:
    """Get the web UI's URL from the controller's socket next to the generated slurm.conf.

    A slurm.conf does not contain that URL. Raises ClickException if it cannot be determined.
    """
    if config.source is not None or config.slurm_conf is None:
        raise click.ClickException("the web UI is disabled on this cluster: http_port is 0")
    file = Path(config.slurm_conf).resolve()
    socket_path = file.with_name(REST_SOCKET)
    with contextlib.suppress(OSError, NotRunningError, ControlPermissionError):
        # The token will be sent to this URL, so the socket must belong to the file's owner.
        if socket_path.lstat().st_uid == file.stat().st_uid:
            status = control_request(config, "/api/status", socket_path=socket_path)
            if "error" in status:
                raise click.ClickException(status["error"])
            if web_url := describe_web_ui(status):
                return web_url
            raise click.ClickException(
                "the web UI is unavailable on this cluster: http_port is 0, or another program uses the port"
            )
    raise click.ClickException(
        f"cannot determine the address of the web UI from {config.slurm_conf}; specify it with --url"
    )
