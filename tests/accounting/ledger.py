"""A cluster of pure rules with its books, and clients at its desks; no process and no socket."""

import pytest

from flurm.accounting import reports
from flurm.accounting.books import Books
from flurm.accounting.chronicle import reports_of
from flurm.accounting.desk import Desk
from flurm.accounting.keeper import Keeper
from flurm.accounting.requests import answer
from flurm.config import Config
from flurm.config.accounting import accounting_of
from flurm.core import commands as c
from flurm.core.effects import Done
from flurm.core.records.cluster import Cluster
from flurm.core.watching import watched
from flurm.net.persistent import TurnedDown
from protocol import messages as w
from protocol.codec import decode_body, encode_body
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import JobCondFlag
from protocol.versions import NEWEST
from tests.core.world import World

UIDS = {"root": 0, "ann": 71001, "ben": 71002}
ANN, BEN = UIDS["ann"], UIDS["ben"]


class Ledger(World, Keeper):
    config = None

    def __init__(self, directory, **slurm):
        self.config = Config(slurm=slurm)
        Keeper.__init__(self, Books(directory, cluster="cluster"))
        World.__init__(self, begin=Cluster(machine_version=2))

    def do(self, command):
        if isinstance(command, c.Configure):
            command = command.with_(accounting=accounting_of(self.config))
        self.log.append(command)
        change = watched(self.cluster, c.decode(c.encode(command)))
        self.note(len(self.log), command.now_s, list(reports_of(change, str.encode)))
        self.cluster, reply, self.effects = change.outcome
        return reply

    def registry(self):
        return self.cluster.registry

    def commit(self, based_on, rows, told):
        return self.do(c.ChangeRegistry(based_on, rows, reports.encode(told), now_s=self.now_s)) == Done()

    def client(self, uid=0, whole=False, version=NEWEST, cluster=""):
        """What asks in his name; `commit` is asked for with no words. Of a list he gets the items, unless `whole`."""
        desk = Desk(self, uid, version, cluster)

        def ask(number=Dbd.DBD_FINI, record=None):
            with pytest.MonkeyPatch.context() as host:
                host.setattr("flurm.bridge.users.uid_of", UIDS.get)
                kind, body = answer(number, w.DbdFini(commit=1) if number == Dbd.DBD_FINI else record, desk)
            body = decode_body(
                kind, bytes(body) if isinstance(body, bytearray) else encode_body(kind, body, NEWEST), NEWEST
            )
            if isinstance(body, w.PersistReply) and body.rc:
                raise TurnedDown(body.rc, body.comment)
            return body if whole else getattr(body, "items", body)

        return ask

    def add(self, account, *users, parent=None, level=0, by=0):
        ask, where = self.client(by), w.DbAddAssocCond([account], w.DbAssocMembers(parent_acct=parent), user_list=users)
        if self.registry().association("cluster", account) is None:
            ask(Dbd.DBD_ADD_ACCOUNTS_COND, w.DbdAddAccounts(where))
        if users:
            ask(Dbd.DBD_ADD_USERS_COND, w.DbdAddUsers(where, w.DbUser(level)))
        ask()

    def coordinate(self, account, user):
        ask = self.client()
        ask(Dbd.DBD_ADD_ACCOUNT_COORDS, w.DbdAccountCoords([account], named(user)))
        ask()

    def sacct(self, uid=0, **cond):
        flags = JobCondFlag.DUP | JobCondFlag.NO_TRUNC
        return self.client(uid)(Dbd.DBD_GET_JOBS_COND, w.DbJobCond(**{"flags": flags, "usage_start": 1} | cond))

    def run(self, seconds=10, **asked):
        job = self.start(**{"digest": "script"} | asked)
        self.now_s += seconds
        self.end(job)
        return job


def named(user):
    return w.DbUserCond(assoc_cond=w.DbAssocCond(user_list=[user]))
