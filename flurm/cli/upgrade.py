"""`flurm upgrade`: switch one or all controllers to another release without a restart."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from flurm.cli.common import NoResponseError, NotRunningError, evaluate, evaluate_and_print, read_config
from flurm.cli.group import config_option
from flurm.cli.rolling_upgrade import MemberError, OutcomeUnknownError, RollingUpgrade, RollingUpgradeError
from flurm.config import Config
from flurm.console.fleet import REJECTED
from flurm.console.refused import CallRefusedError
from flurm.console.releases import DIRECTORY

TIMEOUT_S = 60.0
TRANSFER_TIMEOUT_S = 40.0


@click.command(name="upgrade")
@config_option
@click.option(
    "--cluster", "whole_cluster", is_flag=True, help="Upgrade all controllers one at a time, the leader last."
)
@click.option("--rollback", is_flag=True, help="Roll back to the previous release.")
@click.option("--dry-run", is_flag=True, help="Check the upgrade and show the plan without changing anything.")
@click.argument("release", required=False)
def command(config_path: Path | None, whole_cluster: bool, rollback: bool, dry_run: bool, release: str | None) -> None:
    """Upgrade the running controller to RELEASE without restarting it.

    RELEASE is a directory prepared with `flurm release make`, or the version of a release in STATE_DIR/releases. With
    --cluster, the release must be at the same path on every controller.

    If any step of the upgrade fails, the controller keeps its current release and the exit status is 1. With --cluster,
    controllers that were already upgraded are rolled back.

    \b
    Examples:
      flurm upgrade --cluster /opt/flurm/1.2.0
      flurm upgrade --cluster --rollback
    """
    if rollback == (release is not None):
        raise click.UsageError("specify either RELEASE or --rollback")
    if rollback and dry_run:
        raise click.UsageError("--rollback has no --dry-run; run `flurm versions` to see the previous release")
    config = read_config(config_path)
    location = resolve_release(release or "", Path(config.state_dir) / DIRECTORY)
    if whole_cluster:
        _run_rolling_upgrade(RollingUpgrade(_ControlSocketClient(config), click.echo), location, rollback, dry_run)
    elif dry_run:
        evaluate_and_print(config, f"releases.plan({location!r})", False, timeout_s=TIMEOUT_S)
    else:
        _switch_local(config, "releases.rollback()" if rollback else f"releases.upgrade({location!r})")


def _switch_local(config: Config, expression: str) -> None:
    """Evaluate the upgrade or rollback call `expression` in the local controller; print the result.

    A timeout ends only the wait, not the change of release.
    """
    try:
        evaluate_and_print(config, expression, False, timeout_s=TIMEOUT_S)
    except click.ClickException as error:
        if isinstance(error, NoResponseError) or error.message.startswith("no result in"):
            reason = error.message.removesuffix("; it was stopped")
            raise click.ClickException(f"{reason}; the release may still change: check `flurm versions`") from error
        raise


def resolve_release(release: str, releases_dir: Path) -> str:
    """Resolve the RELEASE argument to an absolute directory, or leave it as a version name.

    A bare name is preferably a version, because another user could have created that name in the current directory.
    """
    path = Path(release)
    if not release or not path.exists():
        return release
    if path.name == release and ((releases_dir / release).exists() or path.stat().st_uid not in (0, os.geteuid())):
        return release
    return str(path.absolute())


def _run_rolling_upgrade(rolling: RollingUpgrade, location: str, rollback: bool, dry_run: bool) -> None:
    """Upgrade all controllers to the release at `location`, only check it, or roll them back.

    Raises ClickException on failure.
    """
    try:
        if rollback:
            rolling.rollback()
        elif dry_run:
            rolling.check(location)
        else:
            rolling.upgrade(location)
    except (RollingUpgradeError, MemberError) as error:
        raise click.ClickException(str(error)) from error


class _ControlSocketClient:
    """An `UpgradeClient` that works through the local controller's control socket."""

    def __init__(self, config: Config) -> None:
        """Keep the configuration that locates the local controller's socket, without connecting."""
        self._config = config

    def status(self) -> dict[str, Any]:
        """Return the data of `flurm cluster status --json`. Raises MemberError."""
        result: dict[str, Any] = self._evaluate("consensus.cluster_status()", TIMEOUT_S)
        return result

    def run(self, member: str, action: str, location: str = "") -> str:
        """Run an upgrade step on the controller `member` and return its reply.

        `action` is "check", "upgrade", "rollback" or "before", which returns the previous release. `location` says
        where the new release is. Raises MemberError for a rejection, and OutcomeUnknownError for any other failure.
        """
        try:
            return str(self._evaluate(f"fleet.run({member!r}, {action!r}, {location!r})", TIMEOUT_S))
        except MemberError as error:
            reason = str(error).removeprefix(f"{member}: ")
            error_class = MemberError if reason.startswith(REJECTED) else OutcomeUnknownError
            raise error_class(f"{member}: {reason.removeprefix(REJECTED)}") from None

    def transfer(self, to: str) -> str:
        """Transfer Raft leadership to the controller `to` and return the reply. Raises MemberError."""
        return str(self._evaluate(f"consensus.transfer_leadership({to!r})", TRANSFER_TIMEOUT_S))

    def _evaluate(self, source: str, timeout_s: float) -> Any:
        """Evaluate an expression in the controller and return its value. Raises MemberError."""
        try:
            response = evaluate(self._config, source, timeout_s=timeout_s, json=True)
        except NotRunningError as error:
            raise MemberError(error.message) from error
        if response["error"]:
            raise MemberError(response["error"].removeprefix(f"{CallRefusedError.__module__}.Refused: "))
        return response["value"]
