"""Tests of converting recorded and synthetic launch requests to launch specifications."""

import msgspec
import pytest

from flurm.node.launch.from_wire import allocated_cpus, contradicts_credential, job_info_from_credential, launch_spec
from flurm.node.prolog_epilog import prolog_environment
from flurm.slurm.launch.spec import MEM_PER_CPU, OpenMode
from protocol.messages.common import UserIdentity
from protocol.messages.credentials import CredentialBody, LaunchCredential
from protocol.messages.launch import BatchLaunch
from protocol.versions import Version
from protocol.wire import Bits
from tests.support.node.recorded_launches import RECORDED_LAUNCHES, decode_launch

FOUR_CORES = ((0, 4), (1, 5), (2, 6), (3, 7))


def recorded_launch(job_id):
    return decode_launch(next(case for case in RECORDED_LAUNCHES if case["job_id"] == job_id))


def make_credential(mask, nodes):
    """Return a credential that allocates the cores in `mask` on `nodes` four-core nodes."""
    return CredentialBody(
        job_core_bitmap=Bits(4 * nodes, mask), cores_per_socket=[2], sockets_per_node=[2], sock_core_rep_count=[nodes]
    )


def test_user_comes_from_credential_if_message_omits_it():
    spec = launch_spec(recorded_launch(68))
    assert (spec.uid, spec.user_name, spec.home) == (1001, "alice", "/home/alice")


def test_later_releases_carry_the_user_in_the_credentials_identity():
    identity = UserIdentity(uid=7, gid=8, pw_name="u", pw_dir="/h", pw_shell="/s", gids=[8, 9])
    spec = launch_spec(BatchLaunch(job_id=1, cred=LaunchCredential(credential=CredentialBody(id=identity))))
    assert (spec.uid, spec.gid, spec.gids, spec.user_name, spec.home, spec.shell) == (7, 8, (8, 9), "u", "/h", "/s")


def test_credential_identity_overrides_message():
    body = CredentialBody(uid=7, gid=8, pw_name="u", gids=[8, 9])
    message = BatchLaunch(job_id=1, uid=5, gid=5, user_name="root", gids=[0], cred=LaunchCredential(credential=body))
    spec = launch_spec(message)
    assert (spec.uid, spec.gid, spec.gids, spec.user_name) == (7, 8, (8, 9), "u")


def test_message_groups_are_ignored_if_credential_has_none():
    body = CredentialBody(uid=7, gid=8, pw_name="u")
    assert launch_spec(BatchLaunch(job_id=1, gids=[0], cred=LaunchCredential(credential=body))).gids == ()


@pytest.mark.parametrize(("uid", "gid", "contradicts"), [(7, 8, False), (0, 8, True), (7, 0, True), (5, 8, True)])
def test_uid_or_gid_mismatch_with_credential_is_detected(uid, gid, contradicts):
    message = BatchLaunch(job_id=1, uid=uid, gid=gid, cred=LaunchCredential(credential=CredentialBody(uid=7, gid=8)))
    assert contradicts_credential(message, Version.V22_05) is contradicts
    assert not contradicts_credential(message, Version.V23_11)


def test_the_jobs_name_is_taken_from_its_environment():
    assert launch_spec(recorded_launch(79)).job_name == "myname"


def test_script_arguments_and_open_mode_are_preserved():
    spec = launch_spec(recorded_launch(79))
    assert spec.argv[1:] == ("a", "b c")
    assert spec.script.startswith(b"#!/bin/bash\n")
    assert launch_spec(recorded_launch(85)).open_mode is OpenMode.APPEND


@pytest.mark.parametrize(("job_id", "memory_mib"), [(68, 2000), (72, 500), (73, 200)])
def test_memory_limit_comes_from_credential(job_id, memory_mib):
    assert launch_spec(recorded_launch(job_id)).memory_mib == memory_mib


def test_memory_per_cpu_is_multiplied_if_credential_has_no_limit():
    message = BatchLaunch(job_id=1, job_mem=100 | MEM_PER_CPU, cpus_per_node=[3], cpu_count_reps=[2])
    assert launch_spec(message).memory_mib == 300


def test_unknown_open_mode_falls_back_to_default():
    assert launch_spec(msgspec.structs.replace(recorded_launch(68), open_mode=9)).open_mode is OpenMode.DEFAULT


def test_credential_cores_map_to_local_cpus():
    assert allocated_cpus(make_credential(0b0110, 1), 0, FOUR_CORES) == (1, 2, 5, 6)


def test_second_node_uses_its_slice_of_core_bitmap():
    assert allocated_cpus(make_credential(0b1000_0001, 2), 1, FOUR_CORES) == (3, 7)


@pytest.mark.parametrize("cores", [(), FOUR_CORES[:2]])
def test_no_cpus_are_bound_if_topology_differs_from_allocation(cores):
    assert allocated_cpus(make_credential(0b1, 1), 0, cores) == ()


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"job_core_spec": 0xFFFE}, {"CORE_SPEC_COUNT": "0", "CORE_SPEC_TYPE": "cores"}),
        ({"job_core_spec": 2}, {"CORE_SPEC_COUNT": "2", "CORE_SPEC_TYPE": "cores"}),
        ({"job_core_spec": 0x8001}, {"CORE_SPEC_COUNT": "1", "CORE_SPEC_TYPE": "threads"}),
        ({"job_oversubscribe": 0}, {"OVERSUBSCRIBE": "NO", "EXCLUSIVE": "NODE"}),
        ({"job_oversubscribe": 1}, {"OVERSUBSCRIBE": "YES", "EXCLUSIVE": "NO"}),
        ({"job_oversubscribe": 3}, {"OVERSUBSCRIBE": "MCS", "EXCLUSIVE": "MCS"}),
        ({"job_oversubscribe": 4}, {"OVERSUBSCRIBE": "TOPO", "EXCLUSIVE": "TOPO"}),
        ({"job_oversubscribe": 0xFFFE}, {"OVERSUBSCRIBE": "OK", "EXCLUSIVE": "NO"}),
    ],
)
def test_prolog_environment_has_core_spec_and_exclusivity(fields, expected):
    environment = prolog_environment(
        job_info_from_credential(CredentialBody(job_start_time=1000, **fields)), "n1", "testc", ""
    )
    assert {name: environment.get(f"SLURM_JOB_{name}") for name in expected} == expected


@pytest.mark.parametrize(("exclusive", "expected"), [(0, "NO"), (1, "NODE"), (2, "USER")])
def test_26_05_exclusivity_is_independent_of_oversubscribe(exclusive, expected):
    body = CredentialBody(job_start_time=1000, job_oversubscribe=0, job_exclusive=exclusive)
    assert job_info_from_credential(body, version=Version.V26_05).exclusive == expected
