"""Compares a batch script's environment with the one that slurmd 22.05 set for the same launch."""

import msgspec
import pytest

from flurm.node.launch.from_wire import launch_spec
from flurm.slurm.launch import environment
from flurm.slurm.launch.spec import LaunchSpec
from protocol.versions import Version
from tests.support.node.recorded_launches import RECORDED_LAUNCHES, decode_launch

WORKING_CLUSTER = "tb:ctl1:6817:9728:109"


@pytest.mark.parametrize("case", RECORDED_LAUNCHES, ids=lambda case: f"{case['job_id']} {case['options']}")
def test_batch_environment_matches_slurmd(case):
    spec = launch_spec(decode_launch(case), cluster_name="tb")
    assert environment.batch_environment(spec, case["node"], WORKING_CLUSTER) == case["environment"]


def test_batch_script_always_has_node_id_0():
    spec = launch_spec(decode_launch(RECORDED_LAUNCHES[0]), node_index=1)
    assert environment.batch_environment(spec, "n2")["SLURM_NODEID"] == "0"


def test_daemon_slurm_conf_overrides_submitted_value():
    spec = launch_spec(decode_launch(RECORDED_LAUNCHES[0]), cluster_name="tb")
    assert environment.batch_environment(spec, "n1", slurm_conf="/site/slurm.conf")["SLURM_CONF"] == "/site/slurm.conf"


def test_malformed_rlimit_and_umask_variables_are_ignored():
    variables = [
        "SLURM_RLIMIT_CORE=\u00b2",
        "SLURM_RLIMIT_CPU=" + "9" * 5000,
        "SLURM_UMASK=" + "7" * 5000,
        "SLURM_RLIMIT_AS=5",
    ]
    submitted = environment.parse_submitted_environment(variables)
    assert (submitted.limits, submitted.umask) == ({"AS": 5}, None)


def test_billions_of_tasks_are_distributed_without_iteration():
    spec = LaunchSpec(job_id=1, uid=1, gid=1, script=b"", ntasks=4_000_000_001, overcommit=True)
    assert environment.tasks_per_node(spec.ntasks, spec.cpus_per_task, [2, 1]) == [2_000_000_001, 2_000_000_000]


def test_node_aliases_are_exported_with_null_placeholder_for_22_05():
    def aliases(**changes):
        spec = launch_spec(msgspec.structs.replace(decode_launch(RECORDED_LAUNCHES[0]), **changes))
        return environment.batch_environment(spec, "n1").get("SLURM_NODE_ALIASES")

    assert aliases(alias_list="n1:[10.0.0.1]:n1") == "n1:[10.0.0.1]:n1"
    assert (aliases(), aliases(cred_version=Version.V24_11)) == ("(null)", None)


@pytest.mark.parametrize(
    ("node_list", "expected"), [("n[2,1,2]", "1,2"), ("n[2,3,2]", "2,1"), ("n[2,1]", "2,1"), ("n[", "2,1")]
)
def test_tasks_per_node_follows_arbitrary_nodelist(node_list, expected):
    size = {"node_list": "n[1-2]", "ntasks": 3, "cpus_per_task": 1, "cpus_per_node": (2,), "cpu_count_reps": (2,)}
    variables = (f"SLURM_ARBITRARY_NODELIST={node_list}",)
    spec = msgspec.structs.replace(launch_spec(decode_launch(RECORDED_LAUNCHES[0])), environment=variables, **size)
    assert environment.batch_variables(spec, "n1")["SLURM_TASKS_PER_NODE"] == expected
