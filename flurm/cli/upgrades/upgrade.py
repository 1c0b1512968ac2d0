"""`flurm upgrade`: switch one controller, all controllers or a node daemon to another release."""

import contextlib
import os
from pathlib import Path
from typing import Any

import click

from flurm.cli.common import SECONDS, ControlPermissionError, read_config
from flurm.cli.control import ask, ask_and_print
from flurm.cli.group import config_option
from flurm.cli.upgrades import rollout
from flurm.cli.upgrades.local_controller import switch_controller
from flurm.cli.upgrades.local_node import local_node, node_options
from flurm.cli.upgrades.rolling_upgrade import MemberError, OutcomeUnknownError, RollingUpgrade, RollingUpgradeError
from flurm.config import Config
from flurm.console.fleet import REJECTED
from flurm.console.formatting import format_value
from flurm.node import upgrade_requests as node_requests
from flurm.node.upgrade_requests import NodeRequest
from flurm.upgrade import requests
from flurm.upgrade.catalog import DIRECTORY
from protocol import admin_requests as admin


@click.command(name="upgrade")
@config_option
@click.option(
    "--cluster",
    "whole_cluster",
    is_flag=True,
    help="Upgrade all hosts with a package, or all controllers with a directory.",
)
@click.option("--rollback", is_flag=True, help="Roll back to the previous release.")
@click.option("--dry-run", is_flag=True, help="Check the upgrade and show the plan without changing anything.")
@click.option("--restart", is_flag=True, help="Restart in place even if a hot upgrade is possible.")
@click.option(
    "--timeout",
    "timeout_s",
    type=SECONDS,
    default=requests.TIMEOUT_S,
    help=f"Roll back if the release is not healthy after this many seconds (default: {requests.TIMEOUT_S:g}).",
)
@node_options
@click.argument("release", required=False)
def command(
    config_path: Path | None,
    whole_cluster: bool,
    rollback: bool,
    dry_run: bool,
    release: str | None,
    node: bool,
    spool_dir: Path | None,
    restart: bool,
    timeout_s: float,
) -> None:
    """Upgrade the cluster, its local controller or its local node daemon without interrupting jobs.

    With --cluster, RELEASE is a wheel or source distribution. Every host installs it, switches its daemons to it, and
    runs it from then on. A host that is off catches up when it returns.

    RELEASE can also be a directory prepared with `flurm release make`, or the version of a release in
    STATE_DIR/releases. That changes only running daemons, which load the new code if they can and otherwise restart in
    place. With --cluster, it must be at the same path on every controller, and nodes are not upgraded.

    If the new release fails or does not become healthy, the daemons return to their current release and the exit
    status is 1.

    \b
    Examples:
      flurm upgrade --cluster dist/flurm-1.2.0.tar.gz
      flurm upgrade --cluster --rollback
      flurm upgrade --node /opt/flurm/1.2.0
    """
    if rollback == (release is not None):
        raise click.UsageError("specify either RELEASE or --rollback")
    if rollback and dry_run:
        raise click.UsageError("--rollback has no --dry-run; run `flurm versions` to see the previous release")
    if whole_cluster and (node or spool_dir):
        raise click.UsageError("specify either --cluster or --node")
    if release and (Path(release).is_file() or release.endswith((".whl", ".tar.gz"))):
        if dry_run or not whole_cluster:
            raise click.UsageError("a package needs --cluster, and has no --dry-run because every host checks it first")
        rollout.upgrade(read_config(config_path), Path(release), timeout_s)
        return
    if whole_cluster and rollback and rollout.roll_back(read_config(config_path)):
        return
    if node or spool_dir:
        with local_node(config_path, spool_dir) as spool:
            action = "dry_run" if dry_run else "rollback" if rollback else "upgrade"
            _change_node(
                spool, NodeRequest(action, resolve_release(release or "", spool / DIRECTORY), restart, timeout_s)
            )
    else:
        config = read_config(config_path)
        location = resolve_release(release or "", Path(config.state_dir) / DIRECTORY)
        if whole_cluster:
            rolling = RollingUpgrade(_ControlSocketClient(config, restart, timeout_s), click.echo)
            _run_rolling_upgrade(rolling, location, rollback, dry_run)
        elif dry_run:
            ask_and_print(config, admin.PlanUpgrade(location, restart), formatter=_format_plan)
        elif rollback:
            click.echo(switch_controller(config, admin.Rollback(restart, timeout_s), click.echo))
        else:
            click.echo(switch_controller(config, admin.Upgrade(location, restart, timeout_s), click.echo))
    if not (dry_run or rollback):
        click.echo(
            "An ordinary restart runs the installed package, so install this release once you want to keep it.",
            err=True,
        )


def _format_plan(plan: dict[str, Any]) -> str:
    """Format the result of a dry run: the steps of a hot upgrade, if any, and the method."""
    return (f"{format_value(plan['steps'])}\n" if plan["steps"] else "") + f"method: {plan['method']}"


def _change_node(spool_dir: Path, request: NodeRequest) -> None:
    """Send a request to the local flurmd and print its progress and result."""
    if request.action == "dry_run":
        click.echo(_format_plan(node_requests.send_request(spool_dir, request)))
    else:
        click.echo(node_requests.change_release(spool_dir, request, click.echo))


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

    def __init__(self, config: Config, restart: bool = False, timeout_s: float = requests.TIMEOUT_S) -> None:
        """Keep the configuration that locates the local controller's socket, and the options of each step."""
        self._config, self._restart, self._timeout_s = config, restart, timeout_s

    def status(self) -> dict[str, Any]:
        """Return the data of `flurm cluster status --json`. Raises MemberError."""
        return self._ask(admin.GetClusterStatus())

    def run(self, member: str, action: str, location: str = "") -> str:
        """Run an upgrade step on the controller `member` and return its reply.

        `action` is "check", "upgrade", "rollback" or "before", which returns the previous release. `location` says
        where the new release is. Raises MemberError for a rejection, and OutcomeUnknownError for any other failure.
        """

        def poll() -> str | None:
            """Return the outcome so far, or None while the controller is restarting."""
            with contextlib.suppress(OutcomeUnknownError):
                return self._request(member, "outcome", "")
            return None

        reply = self._request(member, action, location)
        try:
            return requests.await_outcome(reply, poll, lambda text: click.echo(f"{member}: {text}"), self._timeout_s)
        except TimeoutError as error:
            raise OutcomeUnknownError(f"{member}: {error}") from error

    def _request(self, member: str, action: str, location: str) -> str:
        """Send one request to a controller and return its reply. Raises MemberError."""
        try:
            return self._ask(admin.RunUpgradeStep(member, action, location, self._restart, self._timeout_s))
        except MemberError as error:
            reason = str(error).removeprefix(f"{member}: ")
            error_class = MemberError if reason.startswith(REJECTED) else OutcomeUnknownError
            raise error_class(f"{member}: {reason.removeprefix(REJECTED)}") from None

    def transfer(self, to: str) -> str:
        """Transfer Raft leadership to the controller `to` and return the reply. Raises MemberError."""
        return self._ask(admin.TransferLeadership(to))

    def _ask[Reply](self, request: admin.AdminRequest[Reply]) -> Reply:
        """Send a request to the local controller and return its reply. Raises MemberError."""
        try:
            return ask(self._config, request)
        except ControlPermissionError:
            raise
        except click.ClickException as error:
            raise MemberError(error.message) from error
