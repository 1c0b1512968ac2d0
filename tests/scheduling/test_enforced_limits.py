"""What EnforcePartLimits refuses at submission, beside times and amounts. Slurm 22.05, 24.11 and 26.05 agree in it."""

import pytest

from flurm.bridge.jobs.submission import command_of
from flurm.core.effects import Rejected
from flurm.core.jobs.acceptance import check
from flurm.core.policy.terms import PART_MIN_NODE
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from tests.scheduling.site import ALICE, Site

ONE_OR_TWO = {"min_nodes": 1, "max_nodes": 2}


def refusal(enforced, rule, partition, **asked):
    site = Site(f"EnforcePartLimits={enforced}", f"PartitionName=p {rule}")
    site.qos("thin", PART_MIN_NODE)
    record = wire.JobDescription(
        user_id=ALICE, group_id=ALICE, partition=partition, script="#!/bin/sh\n", environment=["A=b"], **asked
    )
    command = command_of(record, site.context(ALICE))
    found = command if isinstance(command, Rejected) else check(site.cluster, command)
    return found and found.code


@pytest.mark.parametrize("named", ["p,debug", "debug,p"])
@pytest.mark.parametrize(
    ("rule", "asked", "code"),
    [
        ("Nodes=ALL RootOnly=YES", {}, Refusal.ACCESS_DENIED),
        ("Nodes=ALL AllowGroups=root", {}, Refusal.PARTITION_GROUP),
        ("Nodes=ALL ReqResv=YES", {}, Refusal.ACCESS_DENIED),
        ("Nodes=n1", {"req_nodes": "n2"}, Refusal.REQUESTED_NODES_NOT_IN_PARTITION),
        ("Nodes=ALL MinNodes=2", ONE_OR_TWO, Refusal.INVALID_NODE_COUNT),
    ],
)
def test_all_wants_every_partition_to_take_the_job(rule, asked, code, named):
    assert [refusal(enforced, rule, named, **asked) for enforced in ("ALL", "ANY", "NO")] == [code, None, None]


@pytest.mark.parametrize("enforced", ["ALL", "ANY"])
@pytest.mark.parametrize("held", [{}, {"priority": 0}])
def test_a_job_is_told_that_its_one_partition_lacks_its_node_or_wants_more(enforced, held):
    assert refusal(enforced, "Nodes=n1", "p", req_nodes="n2", **held) is Refusal.REQUESTED_NODES_NOT_IN_PARTITION
    assert refusal(enforced, "Nodes=ALL MinNodes=2", "p", **ONE_OR_TWO, **held) is Refusal.INVALID_NODE_COUNT


@pytest.mark.parametrize(
    ("rule", "named", "asked"),
    [
        ("Nodes=ALL State=DRAIN", "p,debug", {}),
        ("Nodes=n1", "p,debug", {"req_nodes": "n[1-2]", "min_nodes": 1, "max_nodes": 1}),
        ("Nodes=n1", "p,debug", {"exc_nodes": "n1"}),
        ("Nodes=ALL MinNodes=2", "p", {}),
        ("Nodes=ALL MinNodes=2", "p", ONE_OR_TWO | {"qos": "thin"}),
    ],
)
def test_what_breaks_no_limit_is_taken(rule, named, asked):
    assert refusal("ALL", rule, named, **asked) is None


@pytest.mark.parametrize("named", ["p,debug", "debug,p"])
@pytest.mark.parametrize(
    ("rule", "asked", "code"),
    [
        ("Nodes=ALL MaxTime=5", {"time_limit": 10}, None),
        ("Nodes=n1", {"num_tasks": 3, "min_cpus": 3}, None),
        ("Nodes=ALL MaxNodes=1", ONE_OR_TWO, None),
        ("Nodes=ALL MaxNodes=1", {"min_nodes": 2}, Refusal.INVALID_NODE_COUNT),
        ("Nodes=ALL MinNodes=2", ONE_OR_TWO | {"max_nodes": 1}, Refusal.INVALID_NODE_COUNT),
        ("Nodes=n1", {"req_nodes": "n2"}, Refusal.REQUESTED_NODES_NOT_IN_PARTITION),
        ("Nodes=ALL MaxMemPerNode=200", {"pn_min_memory": 500}, Refusal.INVALID_TASK_MEMORY),
    ],
)
def test_time_and_cpus_of_a_partition_that_is_down_keep_no_job_from_the_others(rule, asked, code, named):
    assert refusal("ALL", f"{rule} State=DOWN", named, **asked) is code
    assert refusal("ALL", rule, named, **asked) is not None
    assert refusal("ALL", f"{rule} State=DOWN", "p", **asked) is not None
