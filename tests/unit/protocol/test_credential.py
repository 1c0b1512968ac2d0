"""Tests of signing and verifying launch, sbcast and network credentials."""

import socket

import pytest

from protocol.auth import (
    ExpiredCredential,
    ForgedCredential,
    MalformedCredential,
    RestrictedCredential,
    Signer,
    TokenSigner,
)
from protocol.auth.tokens import read_unverified_payload, sign_jwt
from protocol.codec import decode_body, pack, unpack
from protocol.constants import NO_VAL, MessageType
from protocol.credential import (
    NodeCores,
    get_io_key,
    make_credential_body,
    make_job_credential,
    make_unsigned_credential,
    sign_launch_credential,
    sign_net_credential,
    sign_sbcast_credential,
    verify_launch_credential,
    verify_launch_signature,
    verify_net_credential,
    verify_sbcast_credential,
    verify_sbcast_signature,
)
from protocol.errors import EncodeError
from protocol.frame import decode_frame
from protocol.hostlist import expand
from protocol.messages import CredentialBody, LaunchCredential, NodeAliasAddrs, SbcastCredential, StepId, UserIdentity
from protocol.versions import Version
from protocol.wire import Address, Bits
from tests.support.protocol.wire_data import KEY, TOKEN_KEY, recorded_frames

MUNGE_SIGNER = Signer(KEY, 64030, 64030)
TOKEN_SIGNER = TokenSigner(TOKEN_KEY, 64030, 64030, "cluster1", "ctl1")
TOKEN_VERSIONS = [each for each in Version if each >= Version.V23_11]
ALICE = UserIdentity(1001, 1001, "alice", "", "/home/alice", "/bin/sh", [1001], [])


def make_body(**overrides) -> CredentialBody:
    cores = [NodeCores(1, 4, 0b0001, 0b0001, 1, 50, 50), NodeCores(1, 4, 0b0001, 0b0001, 1, 50, 50)]
    defaults = {
        "step_id": StepId(job_id=34, step_id=0, step_het_comp=NO_VAL),
        "identity": ALICE,
        "job_nodes": "n[1-2]",
        "step_nodes": "n[1-2]",
        "cores": cores,
        "ctime_s": 1795347638,
        "ntasks": 2,
        "account": "proj1",
        "partition": "debug",
    }
    return make_credential_body(**{**defaults, **overrides})


def test_credential_body_matches_slurmctld():
    recorded = next(
        record.cred.credential
        for record in (
            decode_body(frame.msg_type, frame.body, frame.version)
            for frame in map(decode_frame, recorded_frames("22.05"))
            if frame.msg_type == MessageType.REQUEST_LAUNCH_TASKS and frame.version == Version.V22_05
        )
        if record.cred.credential.job_hostlist == "n[1-2]" and record.cred.credential.step_hostlist == "n[1-2]"
    )
    actual = make_body(
        step_id=recorded.step_id,
        ctime_s=recorded.ctime,
        ntasks=recorded.job_ntasks,
        cores=[
            NodeCores(1, 4, mask, mask, recorded.cpu_array[0], recorded.job_mem_alloc[0], recorded.step_mem_alloc[0])
            for mask in (recorded.job_core_bitmap.mask & 15, recorded.job_core_bitmap.mask >> 4)
        ],
    )
    assert pack(actual, Version.V22_05) == pack(recorded, Version.V22_05)


@pytest.mark.parametrize("version", tuple(Version))
def test_signed_credential_verifies_after_round_trip(version):
    credential = sign_launch_credential(make_body(), version, MUNGE_SIGNER, 1000)
    decoded = unpack(LaunchCredential, pack(credential, version), version)
    assert verify_launch_signature(decoded, version, KEY, 1000).uid == 64030
    decoded.credential.uid = decoded.credential.id.uid = 0
    with pytest.raises(ForgedCredential):
        verify_launch_signature(decoded, version, KEY, 1000)


@pytest.mark.parametrize("version", tuple(Version))
def test_unsigned_credential_round_trips_but_fails_verification(version):
    decoded = unpack(LaunchCredential, pack(make_unsigned_credential(make_body(), version), version), version)
    with pytest.raises(MalformedCredential):
        verify_launch_signature(decoded, version, KEY, 1000)


def test_core_bitmaps_of_different_nodes_are_concatenated():
    cores = [NodeCores(2, 4, 0xFF, 0x0F, 8, 100), NodeCores(2, 4, 0x0F, 0x0F, 4, 50), NodeCores(1, 4, 1, 1, 1, 50)]
    mixed = make_body(cores=cores)
    assert mixed.job_core_bitmap == Bits(20, 0x1_0F_FF)
    assert (mixed.cores_per_socket, mixed.sockets_per_node, mixed.sock_core_rep_count) == ([4, 4], [2, 1], [2, 1])
    assert (mixed.cpu_array, mixed.cpu_array_reps) == ([8, 4, 1], [1, 1, 1])
    assert (mixed.job_mem_alloc, mixed.job_mem_alloc_rep_count) == ([100, 50], [1, 2])
    assert mixed.step_mem_alloc_size == 0


@pytest.mark.parametrize("version", tuple(Version))
def test_sbcast_signature_covers_all_fields_but_itself(version):
    blank = SbcastCredential(ctime=1000, expiration=2000, job_id=5, nodes="n[1-2]", uid=1001, id=ALICE)
    signed = sign_sbcast_credential(blank, version, MUNGE_SIGNER, 1000)
    decoded = unpack(SbcastCredential, pack(signed, version), version)
    assert verify_sbcast_signature(decoded, version, KEY, 1000).uid == 64030
    decoded.nodes = "n[1-9]"
    with pytest.raises(ForgedCredential):
        verify_sbcast_signature(decoded, version, KEY, 1000)


@pytest.mark.parametrize("version", tuple(Version))
def test_io_key_is_credential_signature(version):
    signed = sign_launch_credential(make_body(), version, MUNGE_SIGNER, 1000)
    assert get_io_key(signed) == signed.signature
    assert isinstance(get_io_key(signed), bytes if version <= Version.V23_02 else str)


@pytest.mark.parametrize("version", TOKEN_VERSIONS)
def test_launch_token_verifies_after_round_trip(version):
    credential = sign_launch_credential(make_body(), version, TOKEN_SIGNER, 1000, restrict_uid=0)
    decoded = unpack(LaunchCredential, pack(credential, version), version)
    opened = verify_launch_credential(decoded, version, TOKEN_KEY, 1000, reader_uids=(0,))
    assert pack(opened, version) == pack(make_body(), version)
    assert opened.id == ALICE
    with pytest.raises(ExpiredCredential):
        verify_launch_credential(decoded, version, TOKEN_KEY, 1060)
    with pytest.raises(RestrictedCredential):
        verify_launch_credential(decoded, version, TOKEN_KEY, 1000, reader_uids=(1001,))


def test_a_launch_credential_of_the_other_plugin_is_refused():
    version = Version.V24_11
    token, signed = (
        sign_launch_credential(make_body(), version, signer, 1000) for signer in (TOKEN_SIGNER, MUNGE_SIGNER)
    )
    assert verify_launch_credential(signed, version, KEY, 1000) == signed.credential
    with pytest.raises(MalformedCredential):
        verify_launch_credential(token, version, KEY, 1000)
    with pytest.raises(MalformedCredential):
        verify_launch_credential(signed, version, TOKEN_KEY, 1000)
    with pytest.raises(MalformedCredential):
        verify_sbcast_credential(SbcastCredential(token=token.token), version, KEY, 1000)


def test_token_is_rejected_outside_its_context():
    frame_token = TOKEN_SIGNER.auth_section(MessageType.REQUEST_PING, b"", 1000).token
    with pytest.raises(RestrictedCredential):
        verify_launch_credential(LaunchCredential(token=frame_token), Version.V24_11, TOKEN_KEY, 1000)
    launch = sign_launch_credential(make_body(), Version.V24_11, TOKEN_SIGNER, 1000)
    with pytest.raises(RestrictedCredential):
        verify_sbcast_credential(SbcastCredential(token=launch.token), Version.V24_11, TOKEN_KEY, 1000)


def test_a_launch_token_that_names_two_users_is_forged():
    payload = pack(make_body(), Version.V24_11)
    token = TOKEN_SIGNER.issue_token("launch", payload, Version.V24_11, 1000, uid=0, gid=0)
    with pytest.raises(ForgedCredential, match="two different users"):
        verify_launch_credential(LaunchCredential(token=token), Version.V24_11, TOKEN_KEY, 1000)


@pytest.mark.parametrize("ver", [0x2600 - 0x100, 0x7F00, Version.V24_11])
def test_a_launch_token_whose_payload_cannot_be_read_is_refused(ver):
    token = TOKEN_SIGNER.issue_token("launch", b"short", ver, 1000, uid=1001, gid=1001)
    with pytest.raises(MalformedCredential):
        verify_launch_credential(LaunchCredential(token=token), Version.V24_11, TOKEN_KEY, 1000)


def test_releases_before_23_11_have_no_launch_tokens():
    with pytest.raises(EncodeError, match=r"23\.11 or newer"):
        sign_launch_credential(make_body(), Version.V23_02, TOKEN_SIGNER, 1000)


def test_a_batch_launch_has_a_token_where_tokens_are_used_and_no_signature_elsewhere():
    assert make_job_credential(make_body(), Version.V24_11, TOKEN_SIGNER, 1000).token is not None
    assert make_job_credential(make_body(), Version.V24_11, MUNGE_SIGNER, 1000) == make_unsigned_credential(
        make_body(), Version.V24_11
    )


@pytest.mark.parametrize("version", TOKEN_VERSIONS)
@pytest.mark.parametrize("job_id", [5, 0])
def test_sbcast_token_round_trips_with_and_without_job(version, job_id):
    step = StepId(sluid=0xA696880C99DC7C00, job_id=job_id, step_id=3, step_het_comp=NO_VAL)
    blank = SbcastCredential(step=step, job_id=job_id, step_id=3, nodes="n[1-2]", id=ALICE)
    signed = unpack(
        SbcastCredential, pack(sign_sbcast_credential(blank, version, TOKEN_SIGNER, 1000), version), version
    )
    opened = verify_sbcast_credential(signed, version, TOKEN_KEY, 1000)
    assert (opened.job_id, opened.step_id, opened.nodes, opened.id, opened.expiration) == (
        job_id,
        3,
        "n[1-2]",
        ALICE,
        1060,
    )
    assert opened.step.sluid == (step.sluid if version >= Version.V25_11 else 0)


@pytest.mark.parametrize(("signer", "key"), [(MUNGE_SIGNER, KEY), (TOKEN_SIGNER, TOKEN_KEY)])
def test_net_credential_is_accepted_only_from_trusted_signer(signer, key):
    addresses = NodeAliasAddrs(node_addrs=[Address("10.0.0.11", 6818)], node_cnt=1, node_list="n1")
    text = sign_net_credential(addresses, Version.V24_11, signer, 1000)
    assert verify_net_credential(text, Version.V24_11, key, 1000, signer_uids=(0, 64030)) == addresses
    with pytest.raises(ForgedCredential):
        verify_net_credential(text, Version.V24_11, key, 1000, signer_uids=(0,))


ADDRESSES = NodeAliasAddrs([Address("10.0.0.11", 6818), Address(), Address("fd00::3", 7000)], 3, "n[1-3]")


def test_net_token_has_the_claims_that_slurm_reads():
    claims = read_unverified_payload(sign_net_credential(ADDRESSES, Version.V24_11, TOKEN_SIGNER, 1000))
    assert claims["netcred"]["addrs"] == [
        {"name": "n1", "ip": "10.0.0.11", "port": 6818},
        {"name": "n2", "ip": "0.0.0.0", "port": 0},
        {"name": "n3", "ip": "fd00::3", "port": 7000},
    ]
    assert claims["net"]["addrs"] == {"10.0.0.11": socket.htons(6818), "0.0.0.0": 0, "fd00::3": socket.htons(7000)}


@pytest.mark.parametrize("form", ["netcred", "net", "payload"])
def test_net_token_is_read_in_each_of_its_forms(form):
    claims = read_unverified_payload(sign_net_credential(ADDRESSES, Version.V24_11, TOKEN_SIGNER, 1000))
    others = {"netcred", "net", "payload"} - {form}
    token = sign_jwt(TOKEN_KEY, {name: value for name, value in claims.items() if name not in others})
    opened = verify_net_credential(token, Version.V24_11, TOKEN_KEY, 1000, signer_uids=(64030,))
    assert dict(zip(expand(opened.node_list), opened.node_addrs, strict=True)) == dict(
        zip(("n1", "n2", "n3"), ADDRESSES.node_addrs, strict=True)
    )


def test_net_credential_for_another_uid_is_refused():
    payload = pack(ADDRESSES, Version.V24_11)
    token = TOKEN_SIGNER.issue_token("net", payload, Version.V24_11, 1000, restrict_uid=1001)
    for text, key in ((MUNGE_SIGNER.seal(payload, 1000, 1001), KEY), (token, TOKEN_KEY)):
        with pytest.raises(RestrictedCredential):
            verify_net_credential(text, Version.V24_11, key, 1000, signer_uids=(64030,), reader_uids=(0,))
