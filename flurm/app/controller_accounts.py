"""A controller's own accounts in the user directory. It uses its state and proposals instead of RPCs."""

import time

from flurm.app.account_sync import AccountSync, SyncError
from flurm.bridge import host_accounts
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha import proposals
from flurm.core.effects import Rejected
from protocol.host_accounts import AccountReport


class ControllerAccounts:
    """The `AccountSync` of a controller's host, which includes its embedded node."""

    def __init__(self, system: ControllerSystem) -> None:
        """Attach to a controller."""
        self._system, self._published = system, system.env.published
        self._sync = AccountSync(
            system.env.config, lambda: host_accounts.list_users(self._published.cluster), self._send
        )

    def follow_state(self) -> None:
        """Act on the applied state, which must be current."""
        if (host := self._sync.host) is not None:
            self._sync.follow(host_accounts.status_for(self._published.cluster, host, is_controller=True))

    def _send(self, report: AccountReport) -> None:
        command = host_accounts.build_command(report, self._system.env.config, int(time.time()))
        try:
            reply = proposals.propose(self._system, command, lambda: self._published.is_alone)
        except proposals.UnconfirmedCommandError as error:
            raise SyncError(str(error)) from error
        if isinstance(reply, Rejected):
            raise SyncError(reply.text or reply.code.value)
