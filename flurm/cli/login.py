"""`flurm login`: print a link that logs the current user in to the web UI.

The token is in the URL fragment, which browsers do not send to servers or proxies. The command does not open a browser,
because other users could read the token in the process list.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from urllib.parse import urlsplit

import click

from flurm.cli import job_commands
from flurm.cli.common import ControlPermissionError, NotRunningError, control_request
from flurm.cli.group import config_option
from flurm.cli.status import describe_web_ui
from flurm.client.connection import ControllerClient
from flurm.client.errors import RpcError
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
def command(config_path: Path | None, minutes: int | None, url: str | None) -> None:
    """Print a link that logs you in to the web UI.

    After you log in, you can submit, follow and cancel jobs in the browser. Keep the link secret: anyone who has it can
    act as you until it expires.

    \b
    Example:
      flurm login --minutes 60
    """
    with job_commands.connect(config_path) as controller:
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
    except (OSError, NotRunningError, ControlPermissionError):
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
