"""Automatic renewal of a controller's certificate and of the CA."""

import shutil
import ssl
import time

import pytest

from flurm import tls
from flurm.config import TlsFiles
from flurm.controller.peers.identity import TlsIdentity
from flurm.tls.files import CA, CERTIFICATE, KEY
from flurm.tls.issuing import DAY_S
from flurm.tls.renewal import AUTHORITY_DAYS, renew_if_due

NOW_S = time.time()


def create(directory, authority_age_days=0, age_days=0):
    authority = tls.new_authority("lab", now_s=NOW_S - authority_age_days * DAY_S, days=AUTHORITY_DAYS)
    tls.write_bundle(directory, tls.CertificateBundle.for_authority(authority))
    renew_if_due(directory, "c1", NOW_S - age_days * DAY_S)


def renewed_files(directory):
    return {path.name for path in renew_if_due(directory, "c1", NOW_S)}


def contexts(directory):
    return TlsIdentity(TlsFiles(*(str(directory / name) for name in (CA, CERTIFICATE, KEY))), "lab", "c1").contexts()


@pytest.mark.parametrize(("age_days", "is_due"), [(0, False), (240, False), (245, True), (400, True), (-2, True)])
def test_certificate_is_renewed_once_when_due(tmp_path, age_days, is_due):
    create(tmp_path, 500, age_days)
    assert renewed_files(tmp_path) == ({CERTIFICATE, KEY} if is_due else set())
    assert not renewed_files(tmp_path)


def test_renewal_that_was_cut_short_is_repeated(tmp_path):
    create(tmp_path, 500, 300)
    old_key = (tmp_path / KEY).read_bytes()
    renewed_files(tmp_path)
    (tmp_path / KEY).write_bytes(old_key)
    assert renewed_files(tmp_path) == {CERTIFICATE, KEY}


def test_controllers_with_the_old_and_the_renewed_ca_accept_each_other(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    create(old, 2600, 300)
    shutil.copytree(old, new)
    assert renewed_files(new) == {CA, CERTIFICATE, KEY}
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = contexts(old).client.wrap_bio(to_client, to_server)
    server = contexts(new).server.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    server.do_handshake()
