"""`flurm login`: a link that opens the page as the user who asks.

The token stands behind the `#`, which browsers send to no server and no proxy's log. No browser is started with it:
every user of the machine could read it in the list of processes.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from urllib.parse import urlsplit

import click

from flurm.cli import everyday
from flurm.cli.common import NotRunning, NotYours, ask
from flurm.cli.main import config_option
from flurm.cli.status import page_of
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.login import SHORTENED, NoToken, granted_lifespan_s, lifespan_s, login_token
from flurm.client.texts import span
from flurm.config.addresses import is_loopback, named_to_others
from flurm.config.nearby import USERS_SOCKET
from flurm.config.personal import personal_owner, trusted_uids
from flurm.config.records import Config, bracketed
from flurm.net.hosts import LOCALHOST
from flurm.net.listeners import listener_uids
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
    with everyday.cluster(config_path) as controller:
        config, seconds = controller.config, 60 * (minutes or 0) or lifespan_s(controller.config)
        page = url or _verified(_page_of(controller) if config.http_port else _page_nearby(config), config)
        try:
            token = login_token(
                lambda asked: controller.fetch(TokenResponse, MessageType.REQUEST_AUTH_TOKEN, asked), config, seconds
            )
        except NoToken as error:
            raise click.ClickException(str(error)) from error
        except Refused as error:
            raise click.ClickException(f"cannot get a login token: {error}") from error
    click.echo(f"{page.rstrip('/')}/login#{token}")
    if (granted_s := granted_lifespan_s(token)) < seconds:
        everyday.say(SHORTENED)
    everyday.say(
        f"open this link in a browser and keep it secret; anyone who has it can act as you for {span(granted_s)}"
    )
    host = named_to_others(controller.addresses[0][0], config)
    if config.http_port and not (url or config.http_host or host == "localhost" or is_loopback(host)):
        port = config.http_port
        everyday.say(
            "the web UI listens only on the controller's localhost; from another host, open a tunnel: ssh -L "
            f"{port}:localhost:{port} {host}"
        )


def _verified(page: str, config: Config) -> str:
    """Return the URL to print. Raises ClickException if a controller on this host is not the one that serves it."""
    if personal_owner(config) is not None:
        # Browsers try ::1 first for localhost, and another user can start to listen there at any time.
        page = page.replace("//localhost:", f"//{LOCALHOST}:", 1)
    is_beside_file = config.slurm_conf is not None and not config.http_port
    state_dir = Path(config.slurm_conf or "").resolve().parent if is_beside_file else Path(config.state_dir)
    try:
        owner = (state_dir / USERS_SOCKET).lstat().st_uid
        status = ask(config, "/api/status", door=state_dir / USERS_SOCKET)
    except (OSError, NotRunning, NotYours):
        if (personal := personal_owner(config)) is None:
            return page  # The controller is on another host.
        owner, status = personal, {}
    url = urlsplit(page)
    addresses = {"localhost": [LOCALHOST, "::1"], LOCALHOST: [LOCALHOST]}.get(url.hostname or "", [])
    listeners = {uid for each in addresses for uid in listener_uids(each, url.port or 80)}
    if status.get("page", page) is None or listeners - trusted_uids(config, owner):
        raise click.ClickException(
            f"no login link: the controller does not serve {page}, or another user's program listens there too; "
            "free the port or change http_port, then restart the controller"
        )
    return page


def _page_of(controller: Controller) -> str:
    config = controller.config
    own = named_to_others(controller.addresses[0][0], config)
    known = {"": "localhost", "127.0.0.1": "localhost", "0.0.0.0": own, "::": own}  # noqa: S104 a key
    return f"http://{bracketed(known.get(config.http_host, config.http_host))}:{config.http_port}"


def _page_nearby(config: Config) -> str:
    """No slurm.conf tells of the page, but a controller that has left one for clients does, on the socket beside it.
    The token goes where that socket says, so it must be of the file's owner. Raises ClickException."""
    if config.source is not None or config.slurm_conf is None:
        raise click.ClickException("the web UI is disabled on this cluster: http_port is 0")
    file = Path(config.slurm_conf).resolve()
    door = file.with_name(USERS_SOCKET)
    with contextlib.suppress(OSError, NotRunning, NotYours):
        if door.lstat().st_uid == file.stat().st_uid:
            status = ask(config, "/api/status", door=door)
            if "error" in status:
                raise click.ClickException(status["error"])
            if page := page_of(status):
                return page
            raise click.ClickException(
                "the web UI is unavailable on this cluster: http_port is 0, or another program uses the port"
            )
    raise click.ClickException(
        f"cannot determine the address of the web UI from {config.slurm_conf}; specify it with --url"
    )
