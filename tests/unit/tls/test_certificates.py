"""Tests of controller certificates: their identities, their files, and the `flurm cert` command."""

import errno
import json
import os
import stat
import time

import pytest
from click.testing import CliRunner
from cryptography import x509

from flurm import tls
from flurm.cli.admin.cert import command
from flurm.tls import CertificateError, controller_uri, parse_uri
from flurm.tls.files import read_certificate
from flurm.tls.issuing import DAY_S, CertificateInfo
from flurm.tls.names import cluster_uri

NOW_S = 1_800_000_000


def flurm_cert(*args):
    """Run `flurm cert` and return (exit status, stdout, stderr)."""
    result = CliRunner().invoke(command, [str(arg) for arg in args], prog_name="flurm cert")
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result.exit_code, result.stdout, result.stderr


@pytest.fixture
def ca_dir(tmp_path):
    """Return a directory with a CA for cluster "blue" and certificates for ctl1 and ctl2."""
    directory = tmp_path / "certificates"
    status, _, stderr = flurm_cert("bootstrap", "--cluster", "blue", directory, "ctl1", "ctl2")
    assert (status, stderr) == (0, "")
    return directory


@pytest.mark.parametrize("name", ["ctl1", "127.0.0.1:6817", "[::1]:6817", "Zürich/1 %"])
def test_any_name_round_trips_through_uri(name):
    uri = controller_uri("my cluster", name)
    assert uri.isascii()
    assert parse_uri(uri) == ("my cluster", "controller", name)


@pytest.mark.parametrize("uri", ["https://x/controller/a", "flurm://x/controller", "flurm://x/controller/a/b", ""])
def test_foreign_uri_has_no_identity(uri):
    assert parse_uri(uri) is None


def test_a_certificate_names_its_controller_its_cluster_and_its_hosts(tmp_path):
    authority = _make_ca(tmp_path, days=100)
    issued = tls.issue(authority, "ctl1", ["ctl1.example.org", "10.0.0.1"], now_s=NOW_S, days=30)
    info = CertificateInfo.from_certificate(x509.load_pem_x509_certificate(issued.certificate))
    assert (info.kind, info.cluster, info.name) == ("controller", "blue", "ctl1")
    assert info.hosts == ("ctl1.example.org", "10.0.0.1")
    assert info.until_s == NOW_S + 30 * DAY_S
    assert info.from_s < NOW_S


def test_no_certificate_outlives_its_authority(tmp_path):
    authority = _make_ca(tmp_path, days=10)
    issued = tls.issue(authority, "ctl1", now_s=NOW_S, days=30)
    info = CertificateInfo.from_certificate(x509.load_pem_x509_certificate(issued.certificate))
    assert info.until_s == NOW_S + 10 * DAY_S


def test_only_controller_certificates_of_same_cluster_are_renewed(tmp_path):
    blue, red = _make_ca(tmp_path / "1", "blue"), _make_ca(tmp_path / "2", "red")
    old = x509.load_pem_x509_certificate(tls.issue(red, "ctl1", now_s=NOW_S, days=30).certificate)
    for wrong in (old, blue.certificate):
        with pytest.raises(ValueError, match="expected the certificate of a controller of cluster blue"):
            tls.renew(blue, wrong, now_s=NOW_S, days=30)


def test_ca_with_mismatched_key_is_rejected(tmp_path):
    _make_ca(tmp_path / "1")
    _make_ca(tmp_path / "2")
    (tmp_path / "1" / "ca.key").write_bytes((tmp_path / "2" / "ca.key").read_bytes())
    with pytest.raises(CertificateError, match=r"ca\.key is not the key of .*ca\.pem"):
        tls.read_authority(tmp_path / "1")


def test_bootstrap_creates_all_controller_files(ca_dir):
    for name in ("ctl1", "ctl2"):
        info = tls.describe(ca_dir / name / "cert.pem")
        assert (info.kind, info.cluster, info.name) == ("controller", "blue", name)
        assert (ca_dir / name / "ca.pem").read_bytes() == (ca_dir / "ca.pem").read_bytes()
    assert parse_uri(cluster_uri("blue")) == ("blue", "", "")
    assert not (ca_dir / "ctl1" / "ca.key").exists()


def test_private_keys_are_readable_only_by_owner(ca_dir):
    for path in (ca_dir / "ca.key", ca_dir / "ctl1" / "key.pem"):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_bootstrap_again_adds_controllers_with_the_same_authority(ca_dir):
    before = (ca_dir / "ca.pem").read_bytes()
    assert flurm_cert("bootstrap", "--cluster", "blue", ca_dir, "ctl3")[0] == 0
    assert (ca_dir / "ca.pem").read_bytes() == before
    status, _, stderr = flurm_cert("bootstrap", "--cluster", "red", ca_dir, "ctl4")
    assert (status, "is the CA of cluster blue, not of red" in stderr) == (1, True)


@pytest.mark.parametrize(
    "arg_template",
    [
        ("issue", "ctl1", "--ca", "PLACE"),
        ("ca", "--cluster", "blue", "PLACE"),
    ],
)
def test_overwriting_requires_force(ca_dir, arg_template):
    args = [ca_dir if arg == "PLACE" else arg for arg in arg_template]
    before = _read_all_files(ca_dir)
    status, _, stderr = flurm_cert(*args)
    assert (status, "already exists; use --force to overwrite it" in stderr) == (1, True)
    assert _read_all_files(ca_dir) == before
    assert flurm_cert(*args, "--force")[0] == 0
    assert _read_all_files(ca_dir) != before


def test_repeated_bootstrap_advises_reissue_instead_of_replacing_ca(ca_dir):
    args, before = ("bootstrap", "--cluster", "blue", ca_dir, "ctl3", "ctl1"), _read_all_files(ca_dir)
    status, _, stderr = flurm_cert(*args)
    assert (status, _read_all_files(ca_dir)) == (1, before)
    assert "flurm cert issue --force" in stderr and "replace the CA" in stderr
    assert flurm_cert(*args, "--force")[0] == 0


def test_bootstrap_rejects_comma_list_and_accepts_duplicate_name(tmp_path):
    assert flurm_cert("bootstrap", "--cluster", "blue", tmp_path, "ctl1,ctl2")[0] == 2 and not _read_all_files(tmp_path)
    assert flurm_cert("bootstrap", "--cluster", "blue", tmp_path, "ctl1", "ctl1")[0] == 0


def test_a_renewed_certificate_is_for_the_same_controller_with_a_new_key(ca_dir):
    directory = ca_dir / "ctl1"
    flurm_cert("issue", "ctl1", "--ca", ca_dir, "--host", "10.0.0.1", "--force")
    old, old_key = read_certificate(directory / "cert.pem"), (directory / "key.pem").read_bytes()
    status, stdout, _ = flurm_cert("renew", "--ca", ca_dir, directory, "--days", "400")
    new = CertificateInfo.from_certificate(read_certificate(directory / "cert.pem"))
    assert (status, "controller ctl1 of cluster blue, hosts 10.0.0.1" in stdout) == (0, True)
    assert (new.name, new.hosts) == ("ctl1", ("10.0.0.1",))
    assert new.fingerprint != CertificateInfo.from_certificate(old).fingerprint
    assert (directory / "key.pem").read_bytes() != old_key


def test_renewal_requires_trusted_ca_and_keeps_ca_bundle(ca_dir, tmp_path):
    directory, other = ca_dir / "ctl1", tmp_path / "other"
    _make_ca(other)
    before = _read_all_files(directory)
    status, _, stderr = flurm_cert("renew", "--ca", other, directory)
    assert (status, "does not contain the CA" in stderr, _read_all_files(directory)) == (1, True, before)
    (directory / "ca.pem").write_bytes(both := (other / "ca.pem").read_bytes() + (directory / "ca.pem").read_bytes())
    assert (flurm_cert("renew", "--ca", other, directory)[0], (directory / "ca.pem").read_bytes()) == (0, both)


def test_cluster_name_is_case_insensitive(ca_dir):
    assert flurm_cert("bootstrap", "--cluster", "Blue", ca_dir, "ctl3")[0] == 0
    authority = tls.CertificateAuthority.from_issued(tls.new_authority("Blue", now_s=NOW_S, days=30))
    assert tls.renew(authority, read_certificate(ca_dir / "ctl1" / "cert.pem"), now_s=NOW_S, days=30)


def test_missing_ca_error_explains_how_to_create_one(tmp_path):
    status, _, stderr = flurm_cert("issue", "ctl1", "--ca", tmp_path)
    assert status == 1
    assert "No such file or directory; create a certificate authority with `flurm cert ca" in stderr


def test_name_with_path_traversal_is_rejected(ca_dir):
    assert flurm_cert("issue", "../ctl1", "--ca", ca_dir)[0] == 2


def test_show_prints_dates_and_warns_before_expiry(ca_dir):
    path = ca_dir / "ctl1" / "cert.pem"
    status, stdout, stderr = flurm_cert("show", path)
    assert (status, stderr) == (0, "")
    assert "controller ctl1 of cluster blue" in stdout
    assert "valid from" in stdout
    flurm_cert("renew", "--ca", ca_dir, ca_dir / "ctl1", "--days", "3")
    status, _, stderr = flurm_cert("show", path)
    assert (status, "expires in 2 days: renew it with `flurm cert renew --ca DIR" in stderr) == (0, True)


def test_show_fails_for_expired_certificate(ca_dir):
    authority = tls.read_authority(ca_dir)
    issued = tls.issue(authority, "ctl1", now_s=time.time() - 10 * DAY_S, days=3)
    tls.write_bundle(ca_dir / "ctl1", tls.CertificateBundle.for_controller(authority, issued), force=True)
    status, _, stderr = flurm_cert("show", ca_dir / "ctl1" / "cert.pem")
    assert (status, "expired on" in stderr) == (1, True)


def test_show_gives_json(ca_dir):
    status, stdout, _ = flurm_cert("show", "--json", ca_dir / "ctl2" / "cert.pem")
    info = json.loads(stdout)
    assert (status, info["cluster"], info["name"], info["kind"]) == (0, "blue", "ctl2", "controller")


def test_show_rejects_file_without_certificate(ca_dir):
    status, _, stderr = flurm_cert("show", ca_dir / "ctl1" / "key.pem")
    assert (status, "does not contain a PEM certificate" in stderr) == (1, True)


def _make_ca(directory, cluster="blue", days=100):
    tls.write_bundle(directory, tls.CertificateBundle.for_authority(tls.new_authority(cluster, now_s=NOW_S, days=days)))
    return tls.read_authority(directory)


def _read_all_files(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("error", [KeyboardInterrupt(), OSError(errno.ENOSPC, "No space left on device")])
def test_interrupted_renewal_leaves_files_unchanged(ca_dir, monkeypatch, error):
    directory, synced = ca_dir / "ctl1", []
    before = {path: path.read_bytes() for path in directory.iterdir()}

    def fail_after_first_fsync(fd):
        if synced:
            raise error
        synced.append(fd)

    monkeypatch.setattr(os, "fsync", fail_after_first_fsync)
    assert flurm_cert("renew", "--ca", ca_dir, directory)[0] == 1
    assert {path: path.read_bytes() for path in directory.iterdir()} == before
