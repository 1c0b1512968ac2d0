"""A site with thousands of accounts, each with a coordinator: what is asked of all grows with their number, and what is
asked of one does not go through the tree."""

from unittest.mock import Mock

import pytest
import sqlalchemy as sa

from flurm.accounting.history import listings
from flurm.accounting.history import schema as t
from flurm.accounting.registry.draft import Draft
from flurm.accounting.registry.shown import Shown
from flurm.bridge.context import Context
from flurm.bridge.shares import share_info
from flurm.bridge.shown.jobs import job_info
from flurm.cli.backup import CREATE_TIMEOUT_S
from flurm.client.sreport.question import Question
from flurm.client.sreport.usage import Usage
from flurm.console import evaluate
from flurm.core import commands as c
from flurm.core.records.registry import Account, Association, User
from flurm.core.records.scheduling import Ranking
from flurm.rest.operations.accounts import JOBS
from flurm.rest.scene import Scene
from flurm.sched.shares import ShareTree
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.versions import NEWEST
from tests.accounting.ledger import named
from tests.core.test_many_jobs import calls_of


def grow(ledger, first, last):
    rows = []
    for n in range(first, last):
        rows += Account(f"a{n}"), Association("cluster", f"a{n}", id=100 + 2 * n, parent="root")
        rows += [Association("cluster", f"a{n}", f"u{n}", id=101 + 2 * n)]
        rows += [User(f"u{n}", 5000 + n, default_accounts={"cluster": f"a{n}"}, coordinates=(f"a{n}",))]
    ledger.do(c.ChangeRegistry(ledger.registry().version, tuple(rows), now_s=ledger.now_s))


@pytest.mark.parametrize(
    "asked", [(Dbd.DBD_GET_USERS, w.DbUserCond()), (Dbd.DBD_GET_ACCOUNTS, w.DbAccountCond(with_coords=1))]
)
def test_listing_all_coordinators(ledger, asked):
    def calls(first, last):
        grow(ledger, first, last)
        return calls_of(lambda: ledger.client()(*asked))

    ledger.client()(*asked)
    assert 2.2 * calls(0, 50) > calls(50, 100)


def test_a_new_default_account_for_many_users(ledger):
    def calls(first, last):
        grow(ledger, first, last)
        names = [f"u{n}" for n in range(last)]
        ledger.add(f"all{last}", *names)
        whose = w.DbUserCond(assoc_cond=w.DbAssocCond(user_list=names))
        request = w.DbdModifyUsers(whose, w.DbUser(default_acct=f"all{last}"))
        return calls_of(lambda: ledger.client()(Dbd.DBD_MODIFY_USERS, request))

    assert 2.2 * calls(0, 50) > calls(50, 100)


def test_the_tree_is_numbered_once_for_all_who_ask_until_it_changes(ledger, monkeypatch):
    def right_of_root():
        return Shown(ledger.registry()).association(ledger.registry().association("cluster", "root")).rgt

    grow(ledger, 0, 3)
    before = right_of_root()
    with monkeypatch.context() as patched:
        patched.setattr(Shown, "place", placed := Mock(return_value=0))
        assert ledger.client()(Dbd.DBD_GET_ASSOCS, named("u1").assoc_cond)
        assert placed.call_count == 1
    grow(ledger, 3, 4)
    assert right_of_root() == before + 4


def _of(account, user=""):
    return w.DbAssocCond([account], ["cluster"], user_list=[user], partition_list=[""])


ABOUT_ONE = {
    "a limit": (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(_of("a1"), w.DbAssocMembers(max_jobs=5))),
    "a user's QOS": (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(_of("a1", "u1"), w.DbAssocMembers(qos_list=["1"]))),
    "an account's QOS": (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(_of("a1"), w.DbAssocMembers(qos_list=["1"]))),
    "an association": (Dbd.DBD_GET_ASSOCS, _of("a1", "u1")),
    "a user": (Dbd.DBD_GET_USERS, named("u1")),
    "coordinators": (Dbd.DBD_GET_ACCOUNTS, w.DbAccountCond(w.DbAssocCond(["a1"]), with_coords=1)),
}


@pytest.mark.parametrize("about", ABOUT_ONE)
def test_one_of_a_series_of_requests_hardly_looks_at_the_other_rows(ledger, about):
    def calls(first, last):
        grow(ledger, first, last)
        return calls_of(lambda: ledger.client()(*ABOUT_ONE[about]))

    calls(0, 2)
    assert calls(2, 50) + 250 > calls(50, 150)


def _context(ledger):
    cluster = ledger.cluster.with_(accounting=ledger.cluster.accounting.with_(is_named=True))
    return Context(cluster, NEWEST, 0, 0, ledger.now_s)


def test_sshare_for_many_accounts_by_name(ledger):
    def calls(first, last):
        grow(ledger, first, last)
        request = w.SharesRequest([f"a{n}" for n in range(last)], [f"u{n}" for n in range(last)])
        return calls_of(lambda: share_info(request, _context(ledger)))

    assert 2.1 * calls(0, 100) > calls(100, 200)


def test_sshare_does_not_rank_the_users_whom_the_last_reckoning_has_ranked(ledger, monkeypatch):
    grow(ledger, 0, 3)
    ledger.cluster = ledger.cluster.with_(ranking=Ranking(fair_shares={103: 0.25}))
    monkeypatch.setattr(ShareTree, "factors", factors := Mock(return_value={105: 0.5}))

    def told(user):
        _, answer = share_info(w.SharesRequest(None, [user]), _context(ledger))
        return [each.fs_factor for each in answer.assoc_shares_list if each.user]

    assert (told("u1"), factors.call_count) == ([0.25], 0)
    assert told("u2") == [0.5]


def test_a_job_of_the_history_is_told_in_json_without_all_associations(ledger):
    grow(ledger, 0, 5)
    ask, counts = ledger.client(), []

    def listed(number, cond):
        found = ask(number, cond)
        counts.extend([len(found)] * (number == Dbd.DBD_GET_ASSOCS))
        return found

    jobs = [w.DbJob(cluster="cluster", associd=number) for number in (103, 103, 105)]
    written = JOBS.rows[0].kind.write(jobs, Scene(44, listed))
    assert [each["association"]["user"] for each in written] == ["u1", "u1", "u2"]
    assert counts == [1, 1]
    counts.clear()
    JOBS.rows[0].kind.write([w.DbJob(cluster="cluster", associd=n) for n in range(1, 200)], Scene(44, listed))
    assert len(counts) < 30


def test_sacct_for_a_node_reads_no_job_of_other_nodes_whole(ledger):
    def calls(count):
        for _ in range(count):
            ledger.run(required_nodes="n1")
        ledger.sacct()
        return calls_of(lambda: ledger.sacct(used_nodes="n2"))

    calls(1)
    assert calls(10) + 15 * 30 > calls(30)


def test_the_jobs_of_all_reservations_are_found_in_one_search(ledger):
    days = [{"id": 1, "start": 100, "end": 200}, {"id": 1, "start": 200, "end": 300}, {"id": 2, "start": 1, "end": 900}]
    runs = [(1, 110, 120), (1, 190, 230), (2, 150, 151), (0, 100, 300), (1, 0, 150), (1, 300, 400)]
    jobs = [{"jobid": n, "resvid": where, "start": start, "end": end} for n, (where, start, end) in enumerate(runs)]
    searches = []
    with ledger.books.current().writing() as connection:
        connection.execute(t.reservations.insert().values(cluster="cluster", tres_str="1=4"), days)
        connection.execute(t.jobs.insert().values(cluster="cluster", submit=1, tres_alloc_str="1=2"), jobs)
        sa.event.listen(connection, "before_cursor_execute", lambda *told: searches.append("flurm_jobs" in told[2]))
        found = listings.reservations(w.DbReservationCond(), Draft(ledger.registry(), now_s=1000), connection).items
        assert sum(searches) == 1
    assert [each.tres_list[0].alloc_secs for each in found] == [40, 60, 2]


def test_sreport_adds_up_the_clusters_hours_once_for_all_its_lines():
    cpu = w.DbTresNoalloc(id=1, count=8)

    def calls(lines, hours):
        cluster = w.DbCluster(name="c", accounting_list=[w.DbClusterAccounting(tres_rec=cpu, idle_secs=1)] * hours)
        places = [
            w.DbAssocMembers(cluster="c", id=n + 1, accounting_list=[w.DbAccounting(5, cpu)]) for n in range(lines)
        ]
        told = {Dbd.DBD_GET_CLUSTERS: [cluster], Dbd.DBD_GET_ASSOCS: places}
        asked = Mock(cluster="c", tres={1: "cpu"}, items=lambda number, _: told[number], id_of=lambda *_: 1)
        return calls_of(Usage(Question(asked, {"unit": "percent"}, [], ["accounts"], None)).by_account)

    assert calls(50, 200) < 1.5 * calls(1, 200) + calls(50, 1)


def test_the_backup_of_a_long_history_has_hours(monkeypatch):
    monkeypatch.setattr(evaluate._Run, "wait", waits := Mock(return_value=True))
    evaluate.Evaluator(dict).evaluate("1", timeout_s=CREATE_TIMEOUT_S)
    assert waits.call_args.args[0] >= 4 * 3600


def test_a_listing_asks_the_directory_for_nobody_whose_name_his_job_has(ledger):
    number, directory = ledger.submit(user_name="ann"), Mock()
    assert job_info(ledger.cluster, ledger.cluster.jobs[number], NEWEST, 0, directory).mail_user == "ann"
    assert not directory.called
