"""`flurm upgrade`: another release in the running controller, or in all of the cluster, without stopping anything."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from flurm.cli.common import NoAnswer, NotRunning, evaluate, read_config, show_result
from flurm.cli.main import config_option
from flurm.cli.rolling import MemberFailed, OutcomeUnknown, Rolling, RollingFailed
from flurm.config import Config
from flurm.console.fleet import REJECTED
from flurm.console.refused import Refused
from flurm.console.releases import DIRECTORY

TIMEOUT_S = 60.0
TRANSFER_S = 40.0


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
    where = place_of(release or "", Path(config.state_dir) / DIRECTORY)
    if whole_cluster:
        _roll(Rolling(_Running(config), click.echo), where, rollback, dry_run)
    elif dry_run:
        show_result(config, f"releases.plan({where!r})", False, timeout_s=TIMEOUT_S)
    else:
        _switch_local(config, "releases.rollback()" if rollback else f"releases.upgrade({where!r})")


def _switch_local(config: Config, expression: str) -> None:
    """Change the release of the local controller. A timeout ends only the wait, not the change."""
    try:
        show_result(config, expression, False, timeout_s=TIMEOUT_S)
    except click.ClickException as error:
        if isinstance(error, NoAnswer) or error.message.startswith("no result in"):
            reason = error.message.removesuffix("; it was stopped")
            raise click.ClickException(f"{reason}; the release may still change: check `flurm versions`") from error
        raise


def place_of(release: str, ready: Path) -> str:
    """The directory that is meant, or the version of a release that lies ready.

    A bare word is a version first: in the current directory anybody may have put something of that name.
    """
    path = Path(release)
    if not release or not path.exists():
        return release
    if path.name == release and ((ready / release).exists() or path.stat().st_uid not in (0, os.geteuid())):
        return release
    return str(path.absolute())


def _roll(rolling: Rolling, where: str, rollback: bool, dry_run: bool) -> None:
    try:
        if rollback:
            rolling.rollback()
        elif dry_run:
            rolling.check(where)
        else:
            rolling.upgrade(where)
    except (RollingFailed, MemberFailed) as error:
        raise click.ClickException(str(error)) from error


class _Running:
    """The cluster of the controller that the configuration names."""

    def __init__(self, config: Config) -> None:
        self._config = config

    def status(self) -> dict[str, Any]:
        found: dict[str, Any] = self._ask("consensus.cluster_status()", TIMEOUT_S)
        return found

    def run(self, member: str, what: str, where: str = "") -> str:
        try:
            return str(self._ask(f"fleet.run({member!r}, {what!r}, {where!r})", TIMEOUT_S))
        except MemberFailed as error:
            reason = str(error).removeprefix(f"{member}: ")
            kind = MemberFailed if reason.startswith(REJECTED) else OutcomeUnknown
            raise kind(f"{member}: {reason.removeprefix(REJECTED)}") from None

    def transfer(self, to: str) -> str:
        return str(self._ask(f"consensus.transfer_leadership({to!r})", TRANSFER_S))

    def _ask(self, source: str, timeout_s: float) -> Any:
        try:
            answer = evaluate(self._config, source, timeout_s=timeout_s, json=True)
        except NotRunning as error:
            raise MemberFailed(error.message) from error
        if answer["error"]:
            raise MemberFailed(answer["error"].removeprefix(f"{Refused.__module__}.Refused: "))
        return answer["value"]
