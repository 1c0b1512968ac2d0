"""Administrative requests (`protocol.admin_requests`) and console input, sent to the local controller."""

import json
from collections.abc import Callable
from typing import Any

import click
import msgspec

from flurm.cli.common import NotRunningError, control_request
from flurm.config import Config
from flurm.console.formatting import format_value
from protocol import admin_requests as admin
from protocol.request import reply_type

RESPONSE_MARGIN_S = 5.0
"""How much longer than the controller's time limit a command waits, so that it gets the controller's own error."""


def ask[Reply](config: Config, request: admin.AdminRequest[Reply]) -> Reply:
    """Send a request to the local controller and return its reply.

    An automatic host that runs no controller at present sends it to the leader instead.

    Raises NotRunningError, ControlPermissionError, or ClickException if the controller refuses the request.
    """
    path, timeout_s = admin.PATH + request.call_name(), request.time_limit_s + RESPONSE_MARGIN_S
    try:
        response = control_request(
            config, path, method="POST", body=msgspec.structs.asdict(request), timeout_s=timeout_s
        )
    except NotRunningError as error:
        if error.is_listening or not config.is_automatic_host:
            raise
        from flurm.cli.remote_control import ask_leader

        response = ask_leader(config, request, timeout_s, error)
    if response["error"]:
        raise click.ClickException(response["error"])
    return msgspec.convert(response["value"], reply_type(type(request)))


def ask_and_print[Reply](
    config: Config,
    request: admin.AdminRequest[Reply],
    as_json: bool = False,
    formatter: Callable[[Reply], str] = format_value,
) -> None:
    """Send a request as `ask` does, and print its reply as JSON or with `formatter`."""
    reply = ask(config, request)
    click.echo(json.dumps(reply, indent=2) if as_json else formatter(reply))


def evaluate(config: Config, source: str, *, timeout_s: float = 10.0, **options: Any) -> dict[str, Any]:
    """Evaluate the input of `flurm eval` or the remote console in the controller, and return the response.

    `flurm.web.console` defines the `options` and the response. Raises NotRunningError or ControlPermissionError.
    """
    body = {"source": source, "timeout_s": timeout_s, **options}
    response: dict[str, Any] = control_request(
        config, "/control/eval", method="POST", body=body, timeout_s=timeout_s + RESPONSE_MARGIN_S
    )
    return response
