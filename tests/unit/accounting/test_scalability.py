"""Scalability tests for a site with thousands of accounts, each with a coordinator.

A request for all accounts must take linear time. A request for one account must not walk the tree.
"""

from unittest.mock import Mock

import pytest
import sqlalchemy as sa

from flurm.accounting.history import listings
from flurm.accounting.history import schema as t
from flurm.accounting.registry.transaction import RegistryTransaction
from flurm.bridge.accounting.to_wire import RegistryView
from flurm.bridge.context import Context
from flurm.bridge.info.jobs import job_info
from flurm.bridge.shares import share_info
from flurm.client.sreport.query import ReportQuery
from flurm.client.sreport.usage import UsageReports
from flurm.console import evaluate
from flurm.core import commands as c
from flurm.core.records.registry import Account, Association, User
from flurm.core.records.scheduling import PriorityState
from flurm.rest.operations.accounting_queries import JOBS
from flurm.rest.request_context import RequestContext
from flurm.sched.priority.fair_tree import ShareTree
from protocol import messages as w
from protocol.admin_requests import CreateBackup
from protocol.constants import DbdMessageType as Dbd
from protocol.versions import NEWEST
from tests.support.accounting.harness import user_filter
from tests.support.call_count import count_calls


def add_accounts(harness, first, last):
    """Add the accounts numbered `first` to `last - 1`, each with one user who coordinates it."""
    rows = []
    for n in range(first, last):
        rows += Account(f"a{n}"), Association("cluster", f"a{n}", id=100 + 2 * n, parent="root")
        rows += [Association("cluster", f"a{n}", f"u{n}", id=101 + 2 * n)]
        rows += [User(f"u{n}", 5000 + n, default_accounts={"cluster": f"a{n}"}, coordinates=(f"a{n}",))]
    harness.do(c.ChangeRegistry(harness.registry().version, tuple(rows), now_s=harness.now_s))


@pytest.mark.parametrize(
    "query", [(Dbd.DBD_GET_USERS, w.DbUserCond()), (Dbd.DBD_GET_ACCOUNTS, w.DbAccountCond(with_coords=1))]
)
def test_listing_all_coordinators_is_linear(harness, query):
    def count_calls_with(first, last):
        add_accounts(harness, first, last)
        return count_calls(lambda: harness.client()(*query))

    harness.client()(*query)
    assert 2.2 * count_calls_with(0, 50) > count_calls_with(50, 100)


def test_changing_default_account_of_many_users_is_linear(harness):
    def count_calls_with(first, last):
        add_accounts(harness, first, last)
        names = [f"u{n}" for n in range(last)]
        harness.add(f"all{last}", *names)
        cond = w.DbUserCond(assoc_cond=w.DbAssocCond(user_list=names))
        request = w.DbdModifyUsers(cond, w.DbUser(default_acct=f"all{last}"))
        return count_calls(lambda: harness.client()(Dbd.DBD_MODIFY_USERS, request))

    assert 2.2 * count_calls_with(0, 50) > count_calls_with(50, 100)


def test_tree_numbering_is_cached_until_registry_changes(harness, monkeypatch):
    def root_rgt():
        return RegistryView(harness.registry()).association(harness.registry().association("cluster", "root")).rgt

    add_accounts(harness, 0, 3)
    before = root_rgt()
    with monkeypatch.context() as patched:
        patched.setattr(RegistryView, "sort_key", spy := Mock(return_value=0))
        assert harness.client()(Dbd.DBD_GET_ASSOCS, user_filter("u1").assoc_cond)
        assert spy.call_count == 1
    add_accounts(harness, 3, 4)
    assert root_rgt() == before + 4


def _assoc_filter(account, user=""):
    return w.DbAssocCond([account], ["cluster"], user_list=[user], partition_list=[""])


SINGLE_ROW_REQUESTS = {
    "a limit": (Dbd.DBD_MODIFY_ASSOCS, w.DbdModifyAssocs(_assoc_filter("a1"), w.DbAssocMembers(max_jobs=5))),
    "a user's QOS": (
        Dbd.DBD_MODIFY_ASSOCS,
        w.DbdModifyAssocs(_assoc_filter("a1", "u1"), w.DbAssocMembers(qos_list=["1"])),
    ),
    "an account's QOS": (
        Dbd.DBD_MODIFY_ASSOCS,
        w.DbdModifyAssocs(_assoc_filter("a1"), w.DbAssocMembers(qos_list=["1"])),
    ),
    "an association": (Dbd.DBD_GET_ASSOCS, _assoc_filter("a1", "u1")),
    "a user": (Dbd.DBD_GET_USERS, user_filter("u1")),
    "coordinators": (Dbd.DBD_GET_ACCOUNTS, w.DbAccountCond(w.DbAssocCond(["a1"]), with_coords=1)),
}


@pytest.mark.parametrize("subject", SINGLE_ROW_REQUESTS)
def test_single_row_request_cost_barely_grows_with_registry(harness, subject):
    def count_calls_with(first, last):
        add_accounts(harness, first, last)
        return count_calls(lambda: harness.client()(*SINGLE_ROW_REQUESTS[subject]))

    count_calls_with(0, 2)
    assert count_calls_with(2, 50) + 250 > count_calls_with(50, 150)


def _context(harness):
    cluster = harness.cluster.with_(accounting=harness.cluster.accounting.with_(is_configured=True))
    return Context(cluster, NEWEST, 0, 0, harness.now_s)


def test_sshare_with_many_named_accounts_is_linear(harness):
    def count_calls_with(first, last):
        add_accounts(harness, first, last)
        request = w.SharesRequest([f"a{n}" for n in range(last)], [f"u{n}" for n in range(last)])
        return count_calls(lambda: share_info(request, _context(harness)))

    assert 2.1 * count_calls_with(0, 100) > count_calls_with(100, 200)


def test_sshare_reuses_factors_from_last_priority_update(harness, monkeypatch):
    add_accounts(harness, 0, 3)
    harness.cluster = harness.cluster.with_(priority_state=PriorityState(fair_shares={103: 0.25}))
    monkeypatch.setattr(ShareTree, "factors", factors := Mock(return_value={105: 0.5}))

    def fair_share_factors(user):
        _, response = share_info(w.SharesRequest(None, [user]), _context(harness))
        return [row.fs_factor for row in response.assoc_shares_list if row.user]

    assert (fair_share_factors("u1"), factors.call_count) == ([0.25], 0)
    assert fair_share_factors("u2") == [0.5]


def test_job_json_does_not_load_all_associations(harness):
    add_accounts(harness, 0, 5)
    client, counts = harness.client(), []

    def counting_query(msg_type, cond):
        results = client(msg_type, cond)
        counts.extend([len(results)] * (msg_type == Dbd.DBD_GET_ASSOCS))
        return results

    jobs = [w.DbJob(cluster="cluster", associd=number) for number in (103, 103, 105)]
    written = JOBS.rows[0].codec.write(jobs, RequestContext(44, counting_query))
    assert [row["association"]["user"] for row in written] == ["u1", "u1", "u2"]
    assert counts == [1, 1]
    counts.clear()
    JOBS.rows[0].codec.write(
        [w.DbJob(cluster="cluster", associd=n) for n in range(1, 200)], RequestContext(44, counting_query)
    )
    assert len(counts) < 30


def test_sacct_by_node_does_not_fully_load_other_jobs(harness):
    def count_calls_with(count):
        for _ in range(count):
            harness.run(required_nodes="n1")
        harness.sacct()
        return count_calls(lambda: harness.sacct(used_nodes="n2"))

    count_calls_with(1)
    assert count_calls_with(10) + 15 * 30 > count_calls_with(30)


def test_all_batches_of_sacct_share_one_statement_per_table(harness, monkeypatch):
    """The driver caches every distinct statement, so inlined job IDs would fill the cache of each connection."""
    monkeypatch.setattr("flurm.accounting.history.jobs.FETCH_BATCH_SIZE", 2)
    job_ids, statements = [harness.run() for _ in range(5)], []
    engine = harness.store.flushed_database()._engine
    sa.event.listen(engine, "before_cursor_execute", lambda *args: statements.append(args[2]))
    assert [job.jobid for job in harness.sacct()] == job_ids
    step_queries = [sql for sql in statements if f"FROM {t.steps.name}" in sql]
    assert (len(step_queries), len(set(step_queries))) == (3, 1)


def test_jobs_of_all_reservations_are_read_in_one_query(harness):
    periods = [
        {"id": 1, "start": 100, "end": 200},
        {"id": 1, "start": 200, "end": 300},
        {"id": 2, "start": 1, "end": 900},
    ]
    runs = [(1, 110, 120), (1, 190, 230), (2, 150, 151), (0, 100, 300), (1, 0, 150), (1, 300, 400)]
    jobs = [{"jobid": n, "resvid": resv_id, "start": start, "end": end} for n, (resv_id, start, end) in enumerate(runs)]
    queries = []
    with harness.store.flushed_database().writing() as connection:
        connection.execute(t.reservations.insert().values(cluster="cluster", tres_str="1=4"), periods)
        connection.execute(t.jobs.insert().values(cluster="cluster", submit=1, tres_alloc_str="1=2"), jobs)
        sa.event.listen(connection, "before_cursor_execute", lambda *args: queries.append("flurm_jobs" in args[2]))
        results = listings.get_reservations(
            w.DbReservationCond(), RegistryTransaction(harness.registry(), now_s=1000), connection
        ).items
        assert sum(queries) == 1
    assert [row.tres_list[0].alloc_secs for row in results] == [40, 60, 2]


def test_sreport_sums_cluster_hours_once_for_all_lines():
    cpu = w.DbTresNoalloc(id=1, count=8)

    def count_calls_with(lines, hours):
        cluster = w.DbCluster(name="c", accounting_list=[w.DbClusterAccounting(tres_rec=cpu, idle_secs=1)] * hours)
        assocs = [
            w.DbAssocMembers(cluster="c", id=n + 1, accounting_list=[w.DbAccounting(5, cpu)]) for n in range(lines)
        ]
        replies = {Dbd.DBD_GET_CLUSTERS: [cluster], Dbd.DBD_GET_ASSOCS: assocs}
        client = Mock(
            cluster="c", tres={1: "cpu"}, fetch_items=lambda number, _: replies[number], resolve_id=lambda *_: 1
        )
        return count_calls(UsageReports(ReportQuery(client, {"unit": "percent"}, [], ["accounts"], None)).by_account)

    assert count_calls_with(50, 200) < 1.5 * count_calls_with(1, 200) + count_calls_with(50, 1)


def test_backup_timeout_allows_hours_for_long_history(monkeypatch):
    monkeypatch.setattr(evaluate._Evaluation, "wait", waits := Mock(return_value=True))
    evaluate.Evaluator(dict).evaluate("1", timeout_s=CreateBackup.time_limit_s)
    assert waits.call_args.args[0] >= 4 * 3600


def test_job_listing_skips_user_lookup_if_job_has_user_name(harness):
    job_id, lookup = harness.submit(user_name="ann"), Mock()
    assert job_info(harness.cluster, harness.cluster.jobs[job_id], NEWEST, 0, lookup).mail_user == "ann"
    assert not lookup.called
