"""A cluster with one user of each role, for tests of the web UI's administration forms."""

import contextlib
import shlex
from collections.abc import Iterator
from pathlib import Path

from flurm.client.sacctmgr.changes import request_change
from flurm.console.accounting import Accounting
from flurm.controller.ha.membership import Membership
from flurm.web.auth import HttpUser
from flurm.web.pages.registry import connect_as
from protocol import messages as wire
from protocol.auth import Identity
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import MessageType
from tests.support.controller.three_controllers import NAMES, ThreeControllers
from tests.support.waiting import wait_until
from tests.support.web.harness import WebClient, token_of

ADMINISTRATOR, OPERATOR, COORDINATOR, MEMBER = "daemon", "bin", "sys", "games"
"""Users that exist on every host. The last two belong to the account `lab`."""
SETTINGS = {"slurm.PrivateData": "accounts,users,reservations", "slurm.MaxNodeCount": 20, "owner_only": False}


class AdminSite:
    """A running controller to which nodes n1 to n4, two accounts and the users above have been added."""

    def __init__(self, application) -> None:
        self.system, self.port = application.system, application.config.http_port
        self.root = HttpUser(self.system, Identity(0, 0))
        self.root.ask(MessageType.REQUEST_CREATE_NODE, wire.NodeUpdate(extra="NodeName=n[1-4] State=CLOUD"))
        self.sacctmgr(
            "add account lab,staff description=confidential",
            f"add user {ADMINISTRATOR} account=staff adminlevel=administrator",
            f"add user {OPERATOR} account=staff adminlevel=operator",
            f"add user {COORDINATOR},{MEMBER} account=lab",
            f"add coordinator account=lab names={COORDINATOR}",
        )

    @property
    def cluster(self):
        return self.system.env.published.cluster

    def association(self, account: str, user: str = "", partition: str = ""):
        """Return an association that has not been deleted, or None."""
        rows = (row for row in self.cluster.registry.associations.values() if not row.deleted)
        key = self.cluster.settings.cluster_name, account, user, partition
        return next((row for row in rows if (row.cluster, row.account, row.user, row.partition) == key), None)

    def token(self, name: str) -> str:
        return token_of(self.system.env, name)

    def log_in(self, name: str) -> WebClient:
        return WebClient(self.port, self.token(name))

    def sacctmgr(self, *commands: str) -> None:
        """Run and commit sacctmgr commands as root."""
        for verb, *args in map(shlex.split, commands):
            with connect_as(self.root) as client:
                request_change(verb, args, client)
                client.call(Dbd.DBD_FINI, wire.DbdFini(commit=1))

    def audit(self, target: str) -> list[tuple[str, str]]:
        """Return the (user, action) of each successful change to `target` in `flurm audit`."""
        entries = Accounting(self.system).audit(target=target)
        return [(entry["user"], entry["action"]) for entry in entries if entry["outcome"] == "done"]

    def transactions_by(self, name: str) -> int:
        """Return the number of the user's entries in `sacctmgr list transactions`."""
        with connect_as(self.root) as client:
            return sum(item.actor_name == name for item in client.fetch_items(Dbd.DBD_GET_TXN, wire.DbTxnCond()))


@contextlib.contextmanager
def controllers_led_by_c2(directory: Path) -> Iterator[ThreeControllers]:
    """Yield three controllers of which c1, whose address browsers use, is a follower."""
    with ThreeControllers(directory, **SETTINGS) as cluster:
        Membership(cluster.controllers["c2"].system).take_over()
        wait_until(lambda: {cluster.leader(name) for name in NAMES} == {"c2"})
        yield cluster
