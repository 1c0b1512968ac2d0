"""The process that carries out `flurm upgrade --cluster PACKAGE` on one host. The host's daemon starts it.

It keeps reporting to the leader while a thread installs the release or switches the daemons, so that the leader can
tell a slow host from one that is off. Every step can be repeated. `flurm.core.nodes.rollout` describes the stages.
"""

import hashlib
import os
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import click
import psutil
import structlog

from flurm.app import key_installation
from flurm.cli.control import ask
from flurm.cli.daemons import logs
from flurm.cli.upgrades.local_controller import switch_controller
from flurm.config import Config, load
from flurm.config.roles import ConfigRole
from flurm.controller.join.credential import HostCredential
from flurm.controller.join.messages import JoinResponse, Step, UpgradeOrder, UpgradeReport
from flurm.core.records.rollout import HostProgress, Package, Stage
from flurm.node import upgrade_requests
from flurm.node.daemon_startup import SpoolLock, local_spool_dir
from flurm.node.upgrade_requests import NodeRequest
from flurm.otp.code import CodeError
from flurm.otp.release import read_release
from flurm.otp.upgrade import UpgradeError
from flurm.storage.lock import local_holder_pid
from flurm.upgrade.installation import Installation
from protocol import admin_requests as admin

LEADER_TIMEOUT_S = 300.0
_ERRORS = (UpgradeError, CodeError, click.ClickException, *key_installation.ERRORS)

log = structlog.get_logger(__name__)


class Updater:
    """The upgrade of the host that has the configuration file `config_path`."""

    def __init__(self, config_path: str) -> None:
        """Prepare to follow the leader's orders."""
        self._config_path, self._leader = config_path, ""

    def run(self) -> bool:
        """Follow the orders until none is left. Return False if the installation should be tried again later."""
        report = UpgradeReport()
        step: Future[UpgradeReport] | None = None
        with ThreadPoolExecutor(1) as executor:
            while order := self._call(report).upgrade:
                if step is not None:
                    if step.done():
                        report, step = step.result(), None
                        continue
                elif order.progress.is_finished:
                    if order.is_done:
                        return order.progress.stage is not Stage.INSTALLING
                elif order.progress.stage is Stage.INSTALLING:
                    step = executor.submit(_attempt, self._install, order, Stage.INSTALLED)
                elif order.progress.stage is Stage.SWITCHING:
                    step = executor.submit(_attempt, self._switch, order, Stage.RUNNING)
                time.sleep(order.interval_s)
        return True

    def _read_config(self) -> Config:
        """Read the configuration again, because the controllers and this host's part among them can change."""
        return load(self._config_path, role=ConfigRole.NODE)

    def _call(self, report: UpgradeReport) -> JoinResponse:
        config = self._read_config()
        if (credential := HostCredential.load(config.state_dir)) is None:
            raise UpgradeError("this host has no credential; run `flurm join` here with a new token")
        answer = key_installation.call_as_host(
            config, credential, Step.UPGRADE, LEADER_TIMEOUT_S, self._leader, upgrade=report
        )
        self._leader = answer.address
        return answer.response

    def _install(self, order: UpgradeOrder) -> None:
        """Put the release on this host, without changing what it runs."""
        installation = Installation()
        if order.package is None:
            return
        if not installation.has(release := order.package.release):
            with tempfile.TemporaryDirectory() as directory:
                (path := Path(directory, order.package.filename)).write_bytes(self._download(order.package))
                installation.install(release, path)
        elif order.undoes:
            return
        installation.remember_previous(release)

    def _download(self, package: Package) -> bytes:
        content = b"".join(self._call(UpgradeReport(chunk=chunk)).chunk for chunk in package.chunks)
        if hashlib.sha256(content).hexdigest() != package.digest:
            raise UpgradeError(f"the download of {package.filename} does not match its checksum")
        return content

    def _switch(self, order: UpgradeOrder) -> None:
        """Make the daemons run the release, and then select it for all new processes."""
        installation, daemons = Installation(), _find_daemons(self._read_config())
        if order.package is not None:
            release = order.package.release
        elif order.undoes in (installation.selected(), *(daemon.version() for daemon in daemons)):
            release = installation.previous(order.undoes)
        else:
            return
        directory = installation.releases / (release or installation.copy_original())
        version = read_release(directory).version
        for daemon in daemons:
            if daemon.version() != version:
                log.info("upgrade of this host", outcome=daemon.switch(str(directory), order.timeout_s))
        installation.select(release)
        installation.delete_unused(psutil.boot_time())


def _attempt(step: Callable[[UpgradeOrder], None], order: UpgradeOrder, next_stage: Stage) -> UpgradeReport:
    """Run a step, and return the report of its success or failure."""
    try:
        step(order)
    except Exception as error:  # A mistake in this code must roll the cluster back too.
        log.error("the upgrade of this host failed", reason=str(error), exc_info=not isinstance(error, _ERRORS))
        return UpgradeReport(order.rollout_id, order.progress.with_(error=str(error) or repr(error)))
    return UpgradeReport(order.rollout_id, HostProgress(next_stage))


class _Controller:
    """This host's controller, which also switches its embedded node daemon."""

    def __init__(self, config: Config) -> None:
        self._config = config

    def version(self) -> str:
        return str(ask(self._config, admin.ListReleases())[0]["version"])

    def switch(self, directory: str, timeout_s: float) -> str:
        return switch_controller(self._config, admin.Upgrade(directory, True, timeout_s), _log_progress)


class _NodeDaemon:
    """This host's flurmd."""

    def __init__(self, spool_dir: Path) -> None:
        self._spool_dir = spool_dir

    def version(self) -> str:
        return str(upgrade_requests.send_request(self._spool_dir, NodeRequest("versions"))[0]["version"])

    def switch(self, directory: str, timeout_s: float) -> str:
        request = NodeRequest("upgrade", directory, True, timeout_s)
        return upgrade_requests.change_release(self._spool_dir, request, _log_progress)


def _find_daemons(config: Config) -> list[_Controller | _NodeDaemon]:
    """Return the running daemons that restart in place. That of a login host follows the selected release itself."""
    daemons: list[_Controller | _NodeDaemon] = []
    if local_holder_pid(Path(config.state_dir)):
        daemons.append(_Controller(config))
    if config.host_role != "login" and SpoolLock(spool_dir := local_spool_dir(config)).is_held():
        daemons.append(_NodeDaemon(spool_dir))
    return daemons


def _log_progress(text: str) -> None:
    log.info("upgrade of this host", progress=text)


def main(config_path: str, rollout_id: str, lock_fd: str) -> None:
    """Run the updater, and record in the inherited lock file that it has finished the rollout."""
    if os.fork():  # A daemon that has restarted in place would not reap this process.
        return
    logs.start_logging("info", None)
    try:
        if Updater(config_path).run():
            os.ftruncate(int(lock_fd), 0)
            os.pwrite(int(lock_fd), rollout_id.encode(), 0)
    except _ERRORS as error:
        log.error("cannot follow the upgrade of the cluster; will retry", reason=str(error))


if __name__ == "__main__":
    main(*sys.argv[1:])
