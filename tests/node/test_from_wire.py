"""From launch requests, recorded ones and made ones, to what the node runs."""

import msgspec
import pytest

from flurm.node.from_wire import allocated_cpus, contradicts_credential, job_facts, launch_spec
from flurm.node.programs import prolog_environment
from flurm.node.spec import MEM_PER_CPU, OpenMode
from protocol.messages.common import UserIdentity
from protocol.messages.credentials import CredentialBody, LaunchCredential
from protocol.messages.launch import BatchLaunch
from protocol.versions import Version
from protocol.wire import Bits
from tests.node.test_environment import RECORDED, launch_of

FOUR_CORES = ((0, 4), (1, 5), (2, 6), (3, 7))


def recorded(job_id):
    return launch_of(next(case for case in RECORDED if case["job_id"] == job_id))


def credential(mask, nodes):
    return CredentialBody(
        job_core_bitmap=Bits(4 * nodes, mask), cores_per_socket=[2], sockets_per_node=[2], sock_core_rep_count=[nodes]
    )


def test_the_user_is_taken_from_the_credential_where_the_message_leaves_it_out():
    spec = launch_spec(recorded(68))
    assert (spec.uid, spec.user_name, spec.home) == (1001, "alice", "/home/alice")


def test_later_releases_carry_the_user_in_the_credentials_identity():
    identity = UserIdentity(uid=7, gid=8, pw_name="u", pw_dir="/h", pw_shell="/s", gids=[8, 9])
    spec = launch_spec(BatchLaunch(job_id=1, cred=LaunchCredential(credential=CredentialBody(id=identity))))
    assert (spec.uid, spec.gid, spec.gids, spec.user_name, spec.home, spec.shell) == (7, 8, (8, 9), "u", "/h", "/s")


def test_the_credential_says_who_the_job_runs_as_whatever_the_message_says():
    body = CredentialBody(uid=7, gid=8, pw_name="u", gids=[8, 9])
    message = BatchLaunch(job_id=1, uid=5, gid=5, user_name="root", gids=[0], cred=LaunchCredential(credential=body))
    spec = launch_spec(message)
    assert (spec.uid, spec.gid, spec.gids, spec.user_name) == (7, 8, (8, 9), "u")


def test_groups_that_the_credential_leaves_out_are_not_the_messages():
    body = CredentialBody(uid=7, gid=8, pw_name="u")
    assert launch_spec(BatchLaunch(job_id=1, gids=[0], cred=LaunchCredential(credential=body))).gids == ()


@pytest.mark.parametrize(("uid", "gid", "contradicts"), [(7, 8, False), (0, 8, True), (7, 0, True), (5, 8, True)])
def test_a_launch_for_another_user_or_group_than_its_credential_is_told(uid, gid, contradicts):
    message = BatchLaunch(job_id=1, uid=uid, gid=gid, cred=LaunchCredential(credential=CredentialBody(uid=7, gid=8)))
    assert contradicts_credential(message, Version.V22_05) is contradicts
    assert not contradicts_credential(message, Version.V23_11)


def test_the_jobs_name_is_taken_from_its_environment():
    assert launch_spec(recorded(79)).job_name == "myname"


def test_script_arguments_and_open_mode_are_taken_over():
    spec = launch_spec(recorded(79))
    assert spec.argv[1:] == ("a", "b c")
    assert spec.script.startswith(b"#!/bin/bash\n")
    assert launch_spec(recorded(85)).open_mode is OpenMode.APPEND


@pytest.mark.parametrize(("job_id", "memory_mib"), [(68, 2000), (72, 500), (73, 200)])
def test_the_memory_limit_is_what_the_credential_gives_this_node(job_id, memory_mib):
    assert launch_spec(recorded(job_id)).memory_mib == memory_mib


def test_memory_per_cpu_is_multiplied_where_the_credential_says_nothing():
    message = BatchLaunch(job_id=1, job_mem=100 | MEM_PER_CPU, cpus_per_node=[3], cpu_count_reps=[2])
    assert launch_spec(message).memory_mib == 300


def test_an_open_mode_that_does_not_exist_is_the_default():
    assert launch_spec(msgspec.structs.replace(recorded(68), open_mode=9)).open_mode is OpenMode.DEFAULT


def test_the_credentials_cores_are_translated_to_this_machines_processors():
    assert allocated_cpus(credential(0b0110, 1), 0, FOUR_CORES) == (1, 2, 5, 6)


def test_a_later_node_finds_its_own_part_of_the_bitmap():
    assert allocated_cpus(credential(0b1000_0001, 2), 1, FOUR_CORES) == (3, 7)


@pytest.mark.parametrize("cores", [(), FOUR_CORES[:2]])
def test_nothing_is_bound_where_the_machine_does_not_look_like_the_allocation(cores):
    assert allocated_cpus(credential(0b1, 1), 0, cores) == ()


@pytest.mark.parametrize(
    ("said", "told"),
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
def test_a_prolog_is_told_what_the_job_has_for_itself(said, told):
    environment = prolog_environment(job_facts(CredentialBody(job_start_time=1000, **said)), "n1", "testc", "")
    assert {name: environment.get(f"SLURM_JOB_{name}") for name in told} == told


@pytest.mark.parametrize(("exclusive", "told"), [(0, "NO"), (1, "NODE"), (2, "USER")])
def test_a_job_that_26_05_does_not_oversubscribe_need_not_be_exclusive(exclusive, told):
    said = CredentialBody(job_start_time=1000, job_oversubscribe=0, job_exclusive=exclusive)
    assert job_facts(said, version=Version.V26_05).exclusive == told
