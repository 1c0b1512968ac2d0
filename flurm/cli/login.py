"""`flurm login`: a link that opens the page as the user who asks.

The token stands behind the `#`, which browsers send to no server and no proxy's log. No browser is started with it:
every user of the machine could read it in the list of processes.
"""

from __future__ import annotations

from pathlib import Path

import click

from flurm.cli import everyday
from flurm.cli.main import config_option
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from flurm.client.login import NoToken, lifespan_s, login_token
from flurm.client.texts import span
from flurm.config.addresses import is_loopback
from flurm.config.records import bracketed
from protocol.constants import MessageType
from protocol.messages import TokenResponse


@click.command("login")
@config_option
@click.option("--minutes", type=click.IntRange(1, 527_040), help="How long the login lasts; default 12 hours.")
@click.option("--url", envvar="FLURM_URL", help="Where your browser finds the page, if by a tunnel or a proxy.")
def command(config_path: Path | None, minutes: int | None, url: str | None) -> None:
    """Print a link that opens the web page in your name, to submit, follow and cancel jobs there."""
    with everyday.cluster(config_path) as controller:
        config, seconds = controller.config, 60 * (minutes or 0) or lifespan_s(controller.config)
        if not (url or config.http_port):
            raise click.ClickException("this cluster serves no page: its http_port is 0")
        try:
            token = login_token(
                lambda asked: controller.fetch(TokenResponse, MessageType.REQUEST_AUTH_TOKEN, asked), config, seconds
            )
        except NoToken as error:
            raise click.ClickException(str(error)) from error
        except Refused as error:
            raise click.ClickException(f"no token: {error}") from error
    click.echo(f"{(url or _page_of(controller)).rstrip('/')}/login#{token}")
    everyday.say(f"open this in a browser; whoever has it acts in your name for {span(seconds)}")
    host = controller.addresses[0][0]
    if not (url or config.http_host or host == "localhost" or is_loopback(host)):
        port = config.http_port
        everyday.say(f"the page is served to its own host; from another: ssh -L {port}:localhost:{port} {host}")


def _page_of(controller: Controller) -> str:
    config, own = controller.config, controller.addresses[0][0]
    known = {"": "localhost", "127.0.0.1": "localhost", "0.0.0.0": own, "::": own}  # noqa: S104 a key
    return f"http://{bracketed(known.get(config.http_host, config.http_host))}:{config.http_port}"
