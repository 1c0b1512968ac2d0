"""Shortened and bare words of sacctmgr and sreport: they mean what they do to Slurm, or are refused."""

from unittest.mock import Mock

import pytest

from flurm.client.sacctmgr import books, jobs, listing, resources, usage
from flurm.client.sacctmgr.sentence import Sentence
from flurm.client.sreport.command import REPORTS
from flurm.client.sreport.question import Question
from protocol.versions import NEWEST


@pytest.fixture
def asked():
    return Mock(cluster="tux", version=NEWEST, tres={1: "cpu"}, **{"items.return_value": [], "id_of.return_value": 1})


def said(line, asked):
    verb, *words = line.split()
    return Sentence(verb, words, asked)


@pytest.mark.parametrize("verb", ["add", "modify", "delete"])
def test_c_is_no_cluster_to_change(asked, verb):
    with pytest.raises(ValueError, match="may be cluster or coordinator"):
        said(f"{verb} C alice", asked)
    assert [said(f"{verb} {word} x", asked).kind for word in ("cl", "co", "a")] == ["cluster", "coordinator", "account"]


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
def test_nothing_is_set_by_what_several_keys_begin_with(asked, kind, key):
    with pytest.raises(ValueError, match="is ambiguous"):
        said(f"modify {kind} x set {key}=1", asked)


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
def test_short_keys_of_slurm_set_the_same(asked, kind, short, full):
    one, other = (said(f"modify {kind} x set {keys}", asked) for keys in (short, full))
    assert (one.record, one.limits) == (other.record, other.limits)


@pytest.mark.parametrize("key", ["c", "serv"])
def test_a_shortened_filter_of_resources_sets_nothing(asked, key):
    with pytest.raises(ValueError, match="must come before `set`"):
        resources.modify(["matlab", "set", f"{key}=1"], asked)


@pytest.mark.parametrize("line", ["user alice rawusage=0", "user set rawusage=0 where alice RawUsage=0"])
def test_usage_is_not_wiped_by_a_condition(asked, line):
    with pytest.raises(ValueError, match="after `set`"):
        usage.wipes(line.split(), asked)


@pytest.mark.parametrize(
    ("key", "field"), [("DerivedExitString", "derived_es"), ("DerivedES", "derived_es"), ("DerivedEC", "derived_ec")]
)
def test_the_older_keys_of_a_job_are_taken(asked, key, field):
    jobs.modify(["7", "set", f"{key}=3"], asked)
    assert str(getattr(asked.ask.call_args.args[1].rec, field)) == "3"


def test_a_bare_number_is_an_associations_id(asked):
    cond = said("list assoc 7,8", asked).cond()
    assert (cond.id_list, cond.acct_list) == (["7", "8"], None)
    assert said("list assoc lab account=9", asked).cond().acct_list == ["lab", "9"]


def test_tree_is_no_federation(asked):
    assert not said("list federation tree", asked).which


@pytest.mark.parametrize(
    ("book", "word", "field", "value"),
    [
        ("tres", "WithDeleted", "with_deleted", 1),
        ("wckey", "withd", "with_deleted", 1),
        ("transaction", "withassocinfo", "with_assoc_info", 1),
        ("transaction", "witha", "with_assoc_info", 1),
        ("event", "all_t", "period_start", 0),
    ],
)
def test_a_switch_is_no_name(asked, book, word, field, value):
    wanted = books.BOOKS[book].begin(asked)
    setattr(wanted, field, value)
    assert books.read(books.BOOKS[book], [word], asked)[0] == wanted


@pytest.mark.parametrize("words", [["start=2024-01-30", "all_time"], ["all_time", "start=2024-01-30"]])
def test_all_time_takes_no_start_away(asked, words):
    assert books.read(books.BOOKS["event"], words, asked)[0].period_start


def test_reservations_are_of_all_clusters_and_only_the_bare_list_begins_yesterday(asked):
    bare, named = (books.read(books.BOOKS["reservation"], words, asked)[0] for words in ([], ["name=old"]))
    assert (bool(bare.time_start), named.time_start, bare.cluster_list, named.cluster_list) == (True, 0, None, None)


def test_nor_is_it_that_of_a_resource(asked):
    resources.show(["withdeleted"], asked, {})
    cond = asked.items.call_args.args[1]
    assert (cond.with_deleted, cond.name_list, cond.with_clusters) == (1, None, 0)


def test_the_long_name_of_a_column_may_be_shortened(asked, capsys):
    listing.show(said("list user format=defaulta,fair,maxtrespj,coordinator,maxsubmitj", asked), {"parsable2": None})
    assert capsys.readouterr().out == "Def Acct|Share|MaxTRES|Coord Accounts|MaxSubmit\n"


@pytest.mark.parametrize("report", ["UserUtilizationByWCKey", "WCKeyUtilizationByUser"])
def test_a_bare_word_of_a_report_on_wckeys_is_a_wckey(asked, report):
    question = Question(asked, {}, ["red", "withdeleted", "u=alice"], REPORTS["cluster"][report].words.split(), None)
    assert (question.listed("wckeys"), question.listed("users")) == (["red"], ["alice"])


def test_all_is_no_user_of_a_report(asked):
    question = Question(asked, {}, ["all"], REPORTS["user"]["TopUsage"].words.split(), None)
    assert (question.clusters, question.listed("users")) == (None, None)
