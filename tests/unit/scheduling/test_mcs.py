"""MCS labels decide which jobs share a node and which jobs a user sees."""

import grp
import pwd
import random

import pytest

from flurm.bridge import authorization, configure
from flurm.config import ConfigError
from flurm.core import commands as c
from flurm.core.effects import Rejected
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Allocation, NodeShare
from flurm.core.records.registry import Association
from flurm.core.records.resources import Resources
from flurm.sched.diagnostics.will_run import will_run
from flurm.web.pages.job_groups import JobGroupCache
from protocol import messages as wire
from protocol.codec import decode_body
from protocol.constants import JobShared
from protocol.constants import MessageType as M
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import make_job_description
from tests.support.core.world import ALICE, BOB
from tests.support.scheduling.site import SchedulingSite, load_config, make_spec

MCS = {"exclusive": int(JobShared.MCS)}
RED, BLUE = {"mcs_label": "red"}, {"mcs_label": "blue"}
INVALID = "ESLURM_INVALID_MCS_LABEL"
DAEMON = pwd.getpwnam("daemon")
GROUP, ROOT_GROUP = grp.getgrgid(DAEMON.pw_gid).gr_name, grp.getgrgid(0).gr_name
PREEMPTION = "PreemptType=preempt/partition_prio", "PartitionName=urgent Nodes=ALL PriorityTier=5"


def site_with(plugin, parameters, *lines, nodes=1, cpus=4):
    return SchedulingSite(f"MCSPlugin=mcs/{plugin}", f"MCSParameters={parameters}", *lines, nodes=nodes, cpus=cpus)


def update(site, job_id, **changes):
    return site.execute(c.UpdateJob(now_s=site.now_s, user_id=ALICE, target=Target(job_id), spec_changes=changes))


def sbatch(site, uid, **fields):
    return site.send_rpc(M.REQUEST_SUBMIT_BATCH_JOB, make_job_description(user_id=uid, group_id=uid, **fields), uid)


def squeue(site, uid):
    return sorted(
        job.step_id.job_id
        for job in decode_body(*site.send_rpc(M.REQUEST_JOB_INFO, wire.JobInfoRequest(), uid), NEWEST).jobs
    )


@pytest.mark.parametrize(
    ("plugin", "parameters", "options", "expected"),
    [
        ("user", "enforced", {}, "alice"),
        ("user", "ondemand", {}, None),
        ("user", "ondemand", MCS, "alice"),
        ("user", "ondemand", {"mcs_label": "bob"}, INVALID),
        ("account", "enforced", {}, "physics"),
        ("account", "ondemand", {"mcs_label": "physics"}, "physics"),
        ("account", "enforced", {"mcs_label": "arts"}, INVALID),
        ("label", "enforced", {}, None),
        ("label", "ondemand", RED, "red"),
    ],
)
def test_a_job_gets_only_a_label_that_its_plugin_allows(plugin, parameters, options, expected):
    site = site_with(plugin, parameters)
    result = site.submit(**options)
    assert (result.value if isinstance(result, Refusal) else site.job(result).spec.mcs_label) == expected


@pytest.mark.parametrize(
    ("groups", "label", "expected"),
    [
        (f"{ROOT_GROUP}|{GROUP}", None, GROUP),
        (f"{ROOT_GROUP}|{GROUP}", ROOT_GROUP, INVALID),
        (ROOT_GROUP, GROUP, INVALID),
        (ROOT_GROUP, None, INVALID),
        ("", None, None),
    ],
)
def test_a_group_label_is_a_listed_group_of_the_user(groups, label, expected):
    site = site_with("group", f"enforced:{groups}")
    reply = sbatch(site, DAEMON.pw_uid, mcs_label=label)
    assert (reply.code.value if isinstance(reply, Rejected) else site.job(reply.job_id).spec.mcs_label) == expected


@pytest.mark.parametrize("label", [ROOT_GROUP, ""])
def test_an_update_cannot_take_a_foreign_group_label_or_drop_an_enforced_one(label):
    site = site_with("group", f"enforced:{ROOT_GROUP}|{GROUP}")
    job_id = sbatch(site, DAEMON.pw_uid).job_id
    reply = site.send_rpc(
        M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job_id), mcs_label=label), DAEMON.pw_uid
    )
    assert (reply.code.value, site.job(job_id).spec.mcs_label) == (INVALID, GROUP)


def test_an_account_label_changes_only_with_the_account():
    site = site_with("account", "enforced")
    site.put_rows(Association("here", "arts", "alice", id=7))
    job_id = site.submit()
    assert update(site, job_id, mcs_label="arts").code.value == INVALID
    update(site, job_id, account="arts")
    assert site.job(job_id).spec.mcs_label == "arts"


@pytest.mark.parametrize("in_one_cycle", [False, True])
@pytest.mark.parametrize(
    ("select", "first", "second", "shares"),
    [
        ("select", RED, RED, True),
        ("select", RED, BLUE, False),
        ("select", RED, {}, False),
        ("select", {}, RED, False),
        ("select", {}, {}, True),
        ("ondemandselect", RED, BLUE, True),
        ("ondemandselect", RED | MCS, RED | MCS, True),
        ("ondemandselect", RED | MCS, RED, False),
        ("ondemandselect", RED, RED | MCS, False),
        ("noselect", RED | MCS, BLUE | MCS, True),
    ],
)
@pytest.mark.keys("MCSPlugin", "MCSParameters")
def test_jobs_share_a_node_only_if_they_give_it_the_same_label(select, first, second, shares, in_one_cycle):
    site = site_with("label", select)
    jobs = (site.submit if in_one_cycle else site.run)(**first), site.run(user=BOB, **second)
    assert site.states(*jobs) == ("RUNNING RUNNING" if shares else "RUNNING PENDING")


def test_a_node_has_a_label_until_its_last_job_ends():
    site = site_with("user", "enforced,select")
    labels = []
    for job_id in site.run(), site.run(), site.run(user=BOB):
        site.cancel(job_id)
        labels.append(site.send_rpc(M.REQUEST_NODE_INFO, wire.NodeInfoRequest())[1].node_array[0].mcs_label)
    assert labels == ["alice", "bob", None]


@pytest.mark.parametrize(("running", "waiting"), [(RED, BLUE), (RED, {}), ({}, RED)])
def test_backfill_does_not_delay_a_job_that_waits_for_another_label_to_leave(running, waiting):
    site = site_with("label", "select")
    first, blocked = site.run(1, 10, **running), site.run(1, 10, **waiting)
    long, short = site.run(1, 60, **running), site.run(1, 5, **running)
    assert site.states(blocked, long, short) == "PENDING PENDING RUNNING"
    assert site.plan.verdicts[blocked].start_s == site.job(first).end_s
    assert "MCS label" in site.explain(blocked)


def test_a_will_run_test_waits_for_another_label_to_leave():
    site = site_with("label", "select")
    first = site.run(**RED)
    assert will_run(site.cluster, make_spec(**BLUE), site.now_s).start_s == site.job(first).end_s


@pytest.mark.parametrize("mode", ["CANCEL", "SUSPEND,GANG"])
@pytest.mark.parametrize(("label", "state"), [(RED, "RUNNING"), (BLUE, "PENDING")])
def test_a_job_preempts_only_within_its_label(mode, label, state):
    site = site_with("label", "select", *PREEMPTION, f"PreemptMode={mode}")
    victims = site.run(2, **RED), site.run(2, **RED)
    urgent = site.run(2, partition="urgent", **label)
    site.wait(5)
    assert site.states(urgent) == state
    assert site.states(*victims, urgent).count("RUNNING") == 2


def test_components_of_a_heterogeneous_job_with_different_labels_do_not_share_a_node():
    site = site_with("label", "select")
    site.execute(
        c.SubmitJob(
            make_spec(**RED), other_components=(c.SubmitJob(make_spec(**BLUE), now_s=site.now_s),), now_s=site.now_s
        )
    )
    site.wait()
    assert site.states(1, 2) == "PENDING PENDING"


@pytest.mark.parametrize(("label", "state"), [(RED, "RUNNING"), (BLUE, "PENDING")])
def test_an_outdated_plan_cannot_mix_labels(label, state):
    site = site_with("label", "select")
    site.run(**RED)
    start = c.StartDecision(site.submit(**label), Allocation((NodeShare(0, 0b1000, Resources(1, 100)),)), "debug")
    site.execute(c.ApplyPlan(starts=(start,), now_s=site.now_s))
    assert site.states(start.job_id) == state


@pytest.mark.parametrize("mode", ["CANCEL", "SUSPEND,GANG"])
def test_a_random_workload_finishes_without_mixing_labels(mode):
    site, rng = site_with("label", "select", *PREEMPTION, f"PreemptMode={mode}", nodes=3), random.Random(1)
    for _ in range(60):
        partition, label = rng.choice(["debug", "debug", "urgent"]), rng.choice([RED, BLUE, {}])
        site.submit(rng.randint(1, 5), rng.randint(1, 6), partition=partition, **label)
        site.wait(rng.choice([0, 90]))
        for node in site.cluster.nodes.values():
            assert len({site.job(job_id).spec.mcs_label for job_id in node.jobs}) <= 1
    site.wait(6 * 3600)
    assert not site.cluster.pending


def test_existing_jobs_are_isolated_when_mcs_is_switched_on():
    site = SchedulingSite(nodes=1)
    running, forged = site.run(), site.submit(user=BOB, mcs_label="alice")
    config = load_config("MCSPlugin=mcs/user", "MCSParameters=enforced,select", nodes=1)
    site.execute(configure.build_configure_command(config, now_s=site.now_s, keep_changes=False))
    site.wait()
    assert [site.job(job_id).spec.mcs_label for job_id in (running, forged)] == ["alice", "bob"]
    assert site.states(running, forged) == "RUNNING PENDING"


@pytest.mark.parametrize(
    ("parameters", "uid", "visible"),
    [("privatedata", BOB, [2, 3]), ("privatedata", 4711, [3]), ("privatedata", 0xFFFFFFFF, []), ("select", BOB, [])],
)
def test_privatedata_shows_jobs_with_the_users_labels_or_without_a_label(parameters, uid, visible):
    site = site_with("account", parameters, "PrivateData=jobs")
    site.put_rows(Association("here", "arts", "alice", id=7))
    jobs = site.submit(mcs_label="physics"), site.submit(account="arts", mcs_label="arts"), site.submit()
    assert squeue(site, uid) == visible
    assert [job_id for job_id in jobs if authorization.may_see_job(site.context(uid), site.job(job_id))] == visible
    assert sorted(job.id for kind in JobGroupCache().visible_groups(site.context(uid)) for job in kind.jobs) == visible


def test_privatedata_hides_the_jobs_of_another_group():
    site = site_with("group", f"privatedata:{ROOT_GROUP}|{GROUP}", "PrivateData=jobs")
    shared, _ = site.submit(mcs_label=GROUP), site.submit(mcs_label=ROOT_GROUP)
    assert squeue(site, DAEMON.pw_uid) == [shared]


def test_an_unknown_plugin_is_refused():
    with pytest.raises(ConfigError, match="expected mcs/account"):
        load_config("MCSPlugin=mcs/acount")


@pytest.mark.parametrize(
    ("plugin", "parameters", "warning"),
    [
        ("user", "selct", "unknown option selct"),
        ("group", "enforced", "lists no groups"),
        ("account", "enforced", "claim any account"),
        ("user", "privatedata", "without PrivateData=jobs"),
    ],
)
def test_settings_that_do_not_isolate_cause_a_warning(plugin, parameters, warning):
    assert warning in " ".join(load_config(f"MCSPlugin=mcs/{plugin}", f"MCSParameters={parameters}").warnings)
