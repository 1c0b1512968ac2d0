"""Tests for EnforcePartLimits checks beyond time and size, on which Slurm 22.05, 24.11 and 26.05 agree."""

import pytest

from flurm.bridge.jobs.submission import build_batch_submit
from flurm.core.effects import Rejected
from flurm.core.jobs.validation import validate_submission
from flurm.core.policy.effective_limits import PART_MIN_NODE
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from tests.support.scheduling.site import ALICE, SchedulingSite

ONE_OR_TWO_NODES = {"min_nodes": 1, "max_nodes": 2}


def submit_error(enforced, rule, partition, **options):
    """Return a submission's error code, or None, on a cluster where `rule` defines partition `p`."""
    site = SchedulingSite(f"EnforcePartLimits={enforced}", f"PartitionName=p {rule}")
    site.add_qos("thin", PART_MIN_NODE)
    record = wire.JobDescription(
        user_id=ALICE, group_id=ALICE, partition=partition, script="#!/bin/sh\n", environment=["A=b"], **options
    )
    command = build_batch_submit(record, site.context(ALICE))
    rejection = command if isinstance(command, Rejected) else validate_submission(site.cluster, command)
    return rejection and rejection.code


@pytest.mark.parametrize("partitions", ["p,debug", "debug,p"])
@pytest.mark.parametrize(
    ("rule", "options", "code"),
    [
        ("Nodes=ALL RootOnly=YES", {}, Refusal.ACCESS_DENIED),
        ("Nodes=ALL AllowGroups=root", {}, Refusal.PARTITION_GROUP),
        ("Nodes=ALL ReqResv=YES", {}, Refusal.ACCESS_DENIED),
        ("Nodes=n1", {"req_nodes": "n2"}, Refusal.REQUESTED_NODES_NOT_IN_PARTITION),
        ("Nodes=ALL MinNodes=2", ONE_OR_TWO_NODES, Refusal.INVALID_NODE_COUNT),
    ],
)
def test_all_requires_every_partition_to_accept_job(rule, options, code, partitions):
    assert [submit_error(enforced, rule, partitions, **options) for enforced in ("ALL", "ANY", "NO")] == [
        code,
        None,
        None,
    ]


@pytest.mark.parametrize("enforced", ["ALL", "ANY"])
@pytest.mark.parametrize("held", [{}, {"priority": 0}])
def test_single_partition_rejects_foreign_node_and_too_few_nodes(enforced, held):
    assert submit_error(enforced, "Nodes=n1", "p", req_nodes="n2", **held) is Refusal.REQUESTED_NODES_NOT_IN_PARTITION
    assert submit_error(enforced, "Nodes=ALL MinNodes=2", "p", **ONE_OR_TWO_NODES, **held) is Refusal.INVALID_NODE_COUNT


@pytest.mark.parametrize(
    ("rule", "partitions", "options"),
    [
        ("Nodes=ALL State=DRAIN", "p,debug", {}),
        ("Nodes=n1", "p,debug", {"req_nodes": "n[1-2]", "min_nodes": 1, "max_nodes": 1}),
        ("Nodes=n1", "p,debug", {"exc_nodes": "n1"}),
        ("Nodes=ALL MinNodes=2", "p", {}),
        ("Nodes=ALL MinNodes=2", "p", ONE_OR_TWO_NODES | {"qos": "thin"}),
    ],
)
def test_job_within_limits_is_accepted(rule, partitions, options):
    assert submit_error("ALL", rule, partitions, **options) is None


@pytest.mark.parametrize("partitions", ["p,debug", "debug,p"])
@pytest.mark.parametrize(
    ("rule", "options", "code"),
    [
        ("Nodes=ALL MaxTime=5", {"time_limit": 10}, None),
        ("Nodes=n1", {"num_tasks": 3, "min_cpus": 3}, None),
        ("Nodes=ALL MaxNodes=1", ONE_OR_TWO_NODES, None),
        ("Nodes=ALL MaxNodes=1", {"min_nodes": 2}, Refusal.INVALID_NODE_COUNT),
        ("Nodes=ALL MinNodes=2", ONE_OR_TWO_NODES | {"max_nodes": 1}, Refusal.INVALID_NODE_COUNT),
        ("Nodes=n1", {"req_nodes": "n2"}, Refusal.REQUESTED_NODES_NOT_IN_PARTITION),
        ("Nodes=ALL MaxMemPerNode=200", {"pn_min_memory": 500}, Refusal.INVALID_TASK_MEMORY),
    ],
)
def test_time_and_cpu_limits_of_down_partition_do_not_block_others(rule, options, code, partitions):
    assert submit_error("ALL", f"{rule} State=DOWN", partitions, **options) is code
    assert submit_error("ALL", rule, partitions, **options) is not None
    assert submit_error("ALL", f"{rule} State=DOWN", "p", **options) is not None
