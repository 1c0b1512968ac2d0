"""A harness that connects the pure core to an accounting store, without processes or sockets."""

import pytest

from flurm.accounting import event_types
from flurm.accounting.backend import AccountingBackend
from flurm.accounting.events import events_for_change
from flurm.accounting.requests import handle_request
from flurm.accounting.session import ClientSession
from flurm.accounting.store import AccountingStore
from flurm.config import Config
from flurm.config.accounting import build_accounting_settings
from flurm.core import commands as c
from flurm.core.change_set import apply_tracked
from flurm.core.effects import Done
from flurm.net.persistent import PersistentRpcError
from protocol import messages as w
from protocol.codec import decode_body, encode_body
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import JobCondFlag
from protocol.versions import NEWEST
from tests.support.core.world import World
from tests.support.identities import SLURM_UID

UIDS = {"root": 0, "ann": 71001, "ben": 71002}
ANN, BEN = UIDS["ann"], UIDS["ben"]


def _uid_of(name):
    """Resolve a name or a number. If SlurmUser were unknown, the tests' user would be the administrator."""
    return int(name) if name.isdecimal() else UIDS.get(name)


def _name_of(uid):
    """Know only root, so that an account of this host is not taken for a test's user who has its UID."""
    return None if uid else "root"


class AccountingHarness(World, AccountingBackend):
    """An in-process cluster that records the accounting events of each command and serves slurmdbd requests."""

    config = None

    def __init__(self, directory, **slurm):
        self.config = Config(slurm=slurm, slurm_user=str(SLURM_UID))
        AccountingBackend.__init__(self, AccountingStore(directory, cluster="cluster"))
        World.__init__(self)

    def do(self, command):
        """Apply a command, queue its accounting events and return its reply."""
        if isinstance(command, c.Configure):
            command = command.with_(accounting=build_accounting_settings(self.config))
        self.log.append(command)
        change = apply_tracked(self.cluster, c.decode(c.encode(command)))
        self.queue_events(len(self.log), command.now_s, list(events_for_change(change, str.encode)))
        self.cluster, reply, self.effects = change.outcome
        return reply

    def registry(self):
        return self.cluster.registry

    def commit(self, base_version, rows, events):
        return (
            self.do(c.ChangeRegistry(base_version, rows, event_types.encode_events(events), now_s=self.now_s)) == Done()
        )

    def client(self, uid=0, full_reply=False, version=NEWEST, cluster=""):
        """Open a session as `uid` and return a function that sends slurmdbd requests on it.

        Calling the function without arguments commits. It returns the items of a list reply, unless `full_reply` is
        set.
        """
        session = ClientSession(self, uid, version, cluster)

        def request(msg_type=Dbd.DBD_FINI, record=None):
            """Send one request (by default a commit) and return the reply. Raise an exception on an error reply."""
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("flurm.slurm.name_service.uid_of", _uid_of)
                patch.setattr("flurm.slurm.name_service.user_name", _name_of)
                reply_type, body = handle_request(
                    msg_type, w.DbdFini(commit=1) if msg_type == Dbd.DBD_FINI else record, session
                )
            body = decode_body(
                reply_type,
                bytes(body) if isinstance(body, bytearray) else encode_body(reply_type, body, NEWEST),
                NEWEST,
            )
            if isinstance(body, w.PersistReply) and body.rc:
                raise PersistentRpcError(body.rc, body.comment)
            return body if full_reply else getattr(body, "items", body)

        return request

    def add(self, account, *users, parent=None, admin_level=0, as_uid=0):
        """Create `account` if it is missing, add `users` to it and commit."""
        request, cond = (
            self.client(as_uid),
            w.DbAddAssocCond([account], w.DbAssocMembers(parent_acct=parent), user_list=users),
        )
        if self.registry().association("cluster", account) is None:
            request(Dbd.DBD_ADD_ACCOUNTS_COND, w.DbdAddAccounts(cond))
        if users:
            request(Dbd.DBD_ADD_USERS_COND, w.DbdAddUsers(cond, w.DbUser(admin_level)))
        request()

    def add_coordinator(self, account, user):
        """Make `user` a coordinator of `account`."""
        request = self.client()
        request(Dbd.DBD_ADD_ACCOUNT_COORDS, w.DbdAccountCoords([account], user_filter(user)))
        request()

    def sacct(self, uid=0, **cond):
        """Return the job records that match `cond` and are visible to `uid`, including earlier runs."""
        flags = JobCondFlag.DUP | JobCondFlag.NO_TRUNC
        return self.client(uid)(Dbd.DBD_GET_JOBS_COND, w.DbJobCond(**{"flags": flags, "usage_start": 1} | cond))

    def run(self, seconds=10, **spec):
        """Run a batch job for `seconds` of virtual time and return its ID."""
        job = self.start(**{"digest": "script"} | spec)
        self.now_s += seconds
        self.end(job)
        return job


def user_filter(user):
    """Return a slurmdbd filter that matches one user."""
    return w.DbUserCond(assoc_cond=w.DbAssocCond(user_list=[user]))
