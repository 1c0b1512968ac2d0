"""The batch environment, against what slurmd 22.05 gave to scripts of the same launches."""

import base64
import json
from pathlib import Path

import msgspec
import pytest

from flurm.node import environment
from flurm.node.from_wire import launch_spec
from flurm.node.spec import LaunchSpec
from protocol.codec import decode_body
from protocol.constants import MessageType
from protocol.messages.launch import BatchLaunch
from protocol.versions import Version

RECORDED = json.loads((Path(__file__).parent.parent / "data/node/batch_launches.json").read_text())["cases"]
WORKING_CLUSTER = "tb:ctl1:6817:9728:109"


def launch_of(case: dict) -> BatchLaunch:
    body = base64.b64decode(case["body"])
    message = decode_body(MessageType.REQUEST_BATCH_JOB_LAUNCH, body, Version.V22_05)
    assert isinstance(message, BatchLaunch)
    return message


@pytest.mark.parametrize("case", RECORDED, ids=lambda case: f"{case['job_id']} {case['options']}")
def test_a_script_sees_the_environment_that_slurmd_gives_it(case):
    spec = launch_spec(launch_of(case), cluster_name="tb")
    assert environment.batch_environment(spec, case["node"], WORKING_CLUSTER) == case["environment"]


def test_a_script_is_on_node_0_wherever_that_is_in_its_allocation():
    spec = launch_spec(launch_of(RECORDED[0]), node_index=1)
    assert environment.batch_environment(spec, "n2")["SLURM_NODEID"] == "0"


def test_the_daemons_slurm_conf_is_the_scripts_whatever_the_user_had():
    spec = launch_spec(launch_of(RECORDED[0]), cluster_name="tb")
    assert environment.batch_environment(spec, "n1", slurm_conf="/site/slurm.conf")["SLURM_CONF"] == "/site/slurm.conf"


def test_what_a_user_writes_into_the_carriers_of_limits_is_no_number_for_the_daemon_to_choke_on():
    odd = [
        "SLURM_RLIMIT_CORE=\u00b2",
        "SLURM_RLIMIT_CPU=" + "9" * 5000,
        "SLURM_UMASK=" + "7" * 5000,
        "SLURM_RLIMIT_AS=5",
    ]
    submitted = environment.read_submitted(odd)
    assert (submitted.limits, submitted.umask) == ({"AS": 5}, None)


def test_thousands_of_millions_of_tasks_are_spread_without_counting_them_one_by_one():
    spec = LaunchSpec(job_id=1, uid=1, gid=1, script=b"", ntasks=4_000_000_001, overcommit=True)
    assert environment.tasks_per_node(spec.ntasks, spec.cpus_per_task, [2, 1]) == [2_000_000_001, 2_000_000_000]


def test_aliases_of_nodes_are_told_where_there_are_any_and_their_absence_only_as_22_05_does():
    def aliases(**changes):
        spec = launch_spec(msgspec.structs.replace(launch_of(RECORDED[0]), **changes))
        return environment.batch_environment(spec, "n1").get("SLURM_NODE_ALIASES")

    assert aliases(alias_list="n1:[10.0.0.1]:n1") == "n1:[10.0.0.1]:n1"
    assert (aliases(), aliases(cred_version=Version.V24_11)) == ("(null)", None)


@pytest.mark.parametrize(
    ("listed", "told"), [("n[2,1,2]", "1,2"), ("n[2,3,2]", "2,1"), ("n[2,1]", "2,1"), ("n[", "2,1")]
)
def test_a_script_is_told_its_tasks_on_each_node_as_its_own_list_of_them_has_it(listed, told):
    size = {"node_list": "n[1-2]", "ntasks": 3, "cpus_per_task": 1, "cpus_per_node": (2,), "cpu_count_reps": (2,)}
    given = (f"SLURM_ARBITRARY_NODELIST={listed}",)
    spec = msgspec.structs.replace(launch_spec(launch_of(RECORDED[0])), environment=given, **size)
    assert environment.batch_variables(spec, "n1")["SLURM_TASKS_PER_NODE"] == told
