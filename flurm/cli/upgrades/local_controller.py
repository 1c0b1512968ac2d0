"""A change of the release of this host's controller, which may restart while the command waits."""

import contextlib
from collections.abc import Callable

import click

from flurm.cli.common import NoResponseError, NoSocketError
from flurm.cli.control import ask
from flurm.config import Config
from flurm.upgrade import requests
from protocol import admin_requests as admin


def switch_controller(config: Config, request: admin.Upgrade | admin.Rollback, report: Callable[[str], None]) -> str:
    """Upgrade or roll back the local controller, pass its progress to `report`, and return the outcome.

    Raises ClickException. A timeout ends only the wait, not the change of release.
    """

    def poll() -> str | None:
        """Return the outcome so far, or None if the restart has interrupted the request."""
        with contextlib.suppress(NoResponseError, NoSocketError):
            return ask(config, admin.GetUpgradeOutcome())
        return None

    try:
        try:
            reply = ask(config, request)
        except NoResponseError as error:
            if not isinstance(error.__cause__, ConnectionError | ValueError):
                raise
            reply = f"{requests.IN_PROGRESS}the controller closed the connection; waiting for the outcome"
        return requests.await_outcome(reply, poll, report, request.timeout_s)
    except TimeoutError as error:
        raise click.ClickException(str(error)) from error
    except click.ClickException as error:
        if isinstance(error, NoResponseError) or error.message.startswith("no result in"):
            reason = error.message.removesuffix("; it was stopped")
            raise click.ClickException(f"{reason}; the release may still change: check `flurm versions`") from error
        raise
