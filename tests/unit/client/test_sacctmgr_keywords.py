"""Abbreviated and bare keywords of sacctmgr and sreport have Slurm's meaning or are rejected."""

from unittest.mock import Mock

import pytest

from flurm.client.sacctmgr import jobs, list_readonly, listing, raw_usage, resources
from flurm.client.sacctmgr.parser import ParsedCommand
from flurm.client.sreport.command import REPORTS
from flurm.client.sreport.query import ReportQuery
from protocol.versions import NEWEST


@pytest.fixture
def accounting():
    return Mock(
        cluster="tux", version=NEWEST, tres={1: "cpu"}, **{"fetch_items.return_value": [], "resolve_id.return_value": 1}
    )


def parse_sacctmgr(line, accounting):
    verb, *args = line.split()
    return ParsedCommand(verb, args, accounting)


@pytest.mark.parametrize("verb", ["add", "modify", "delete"])
def test_entity_c_is_ambiguous_in_modifying_commands(accounting, verb):
    with pytest.raises(ValueError, match="may be cluster or coordinator"):
        parse_sacctmgr(f"{verb} C alice", accounting)
    assert [parse_sacctmgr(f"{verb} {arg} x", accounting).kind for arg in ("cl", "co", "a")] == [
        "cluster",
        "coordinator",
        "account",
    ]


@pytest.mark.parametrize(
    ("kind", "key"),
    [
        *(("account", key) for key in ("c", "p", "g", "GRP", "m", "max")),
        *(("account", key) for key in ("grpc", "grpcpu", "grpt", "grptre", "maxc", "maxcpu", "maxt", "maxtre")),
        *(("qos", key) for key in ("min", "u", "usage", "pre", "maxcpu", "maxjobsa", "maxjobsaccrue")),
        *(("qos", key) for key in ("maxsubmitp", "MaxSubmitJobsPer", "maxjobsp", "maxtresp")),
        ("user", "d"),
        ("user", "default"),
        ("cluster", "fe"),
    ],
)
def test_ambiguous_key_prefix_is_rejected(accounting, kind, key):
    with pytest.raises(ValueError, match="is ambiguous"):
        parse_sacctmgr(f"modify {kind} x set {key}=1", accounting)


@pytest.mark.parametrize(
    ("kind", "short", "full"),
    [
        ("account", "d=1 f=1 pa=1 pr=1 co=1 maxj=1", "description=1 share=1 parent=1 priority=1 comment=1 maxjobs=1"),
        ("account", "grpj=1 maxjobsa=1 maxs=1", "grpjobs=1 maxjobsaccrue=1 maxsubmitjobs=1"),
        ("qos", "maxj=1 maxjobsaccruepa=2", "maxjobsperuser=1 maxjobsaccrueperaccount=2"),
        ("account", "maxtrespj=cpu=1 maxtrespn=cpu=2", "maxtres=cpu=1 maxtrespernode=cpu=2"),
        ("qos", "maxtresminspj=cpu=1 preempt=a", "maxtresminsperjob=cpu=1 preempt=a"),
        ("qos", "maxtresrunminsperacct=cpu=1", "maxtresrunminspa=cpu=1"),
    ],
)
def test_abbreviated_keys_equal_full_keys(accounting, kind, short, full):
    from_short, from_full = (parse_sacctmgr(f"modify {kind} x set {keys}", accounting) for keys in (short, full))
    assert (from_short.record, from_short.limits) == (from_full.record, from_full.limits)


@pytest.mark.parametrize("key", ["c", "serv"])
def test_abbreviated_resource_filter_after_set_is_rejected(accounting, key):
    with pytest.raises(ValueError, match="must come before `set`"):
        resources.modify(["matlab", "set", f"{key}=1"], accounting)


@pytest.mark.parametrize("line", ["user alice rawusage=0", "user set rawusage=0 where alice RawUsage=0"])
def test_rawusage_as_condition_is_rejected(accounting, line):
    with pytest.raises(ValueError, match="after `set`"):
        raw_usage.plan_resets(line.split(), accounting)


@pytest.mark.parametrize(
    ("key", "field"), [("DerivedExitString", "derived_es"), ("DerivedES", "derived_es"), ("DerivedEC", "derived_ec")]
)
def test_modify_job_accepts_legacy_keys(accounting, key, field):
    jobs.modify(["7", "set", f"{key}=3"], accounting)
    assert str(getattr(accounting.call.call_args.args[1].rec, field)) == "3"


def test_bare_number_is_association_id(accounting):
    cond = parse_sacctmgr("list assoc 7,8", accounting).cond()
    assert (cond.id_list, cond.acct_list) == (["7", "8"], None)
    assert parse_sacctmgr("list assoc lab account=9", accounting).cond().acct_list == ["lab", "9"]


def test_tree_is_not_parsed_as_federation_name(accounting):
    assert not parse_sacctmgr("list federation tree", accounting).filters


@pytest.mark.parametrize(
    ("entity", "arg", "field", "value"),
    [
        ("tres", "WithDeleted", "with_deleted", 1),
        ("wckey", "withd", "with_deleted", 1),
        ("transaction", "withassocinfo", "with_assoc_info", 1),
        ("transaction", "witha", "with_assoc_info", 1),
        ("event", "all_t", "period_start", 0),
    ],
)
def test_flag_is_not_parsed_as_name(accounting, entity, arg, field, value):
    expected = list_readonly.LIST_SPECS[entity].default_cond(accounting)
    setattr(expected, field, value)
    assert list_readonly.parse_list_args(list_readonly.LIST_SPECS[entity], [arg], accounting)[0] == expected


@pytest.mark.parametrize("args", [["start=2024-01-30", "all_time"], ["all_time", "start=2024-01-30"]])
def test_all_time_keeps_explicit_start(accounting, args):
    assert list_readonly.parse_list_args(list_readonly.LIST_SPECS["event"], args, accounting)[0].period_start


def test_reservations_span_all_clusters_with_default_start_only_if_unfiltered(accounting):
    bare, named = (
        list_readonly.parse_list_args(list_readonly.LIST_SPECS["reservation"], args, accounting)[0]
        for args in ([], ["name=old"])
    )
    assert (bool(bare.time_start), named.time_start, bare.cluster_list, named.cluster_list) == (True, 0, None, None)


def test_flag_is_not_parsed_as_resource_name(accounting):
    resources.show(["withdeleted"], accounting, {})
    cond = accounting.fetch_items.call_args.args[1]
    assert (cond.with_deleted, cond.name_list, cond.with_clusters) == (1, None, 0)


def test_column_names_can_be_abbreviated(accounting, capsys):
    listing.show(
        parse_sacctmgr("list user format=defaulta,fair,maxtrespj,coordinator,maxsubmitj", accounting),
        {"parsable2": None},
    )
    assert capsys.readouterr().out == "Def Acct|Share|MaxTRES|Coord Accounts|MaxSubmit\n"


@pytest.mark.parametrize("report", ["UserUtilizationByWCKey", "WCKeyUtilizationByUser"])
def test_bare_argument_of_wckey_report_is_a_wckey(accounting, report):
    query = ReportQuery(
        accounting, {}, ["red", "withdeleted", "u=alice"], REPORTS["cluster"][report].keywords.split(), None
    )
    assert (query.get_list("wckeys"), query.get_list("users")) == (["red"], ["alice"])


def test_all_is_not_parsed_as_user_in_report(accounting):
    query = ReportQuery(accounting, {}, ["all"], REPORTS["user"]["TopUsage"].keywords.split(), None)
    assert (query.clusters, query.get_list("users")) == (None, None)
