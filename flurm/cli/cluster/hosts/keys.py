"""The keys with which `flurm init` founds a cluster. A converted cluster keeps those that it already has."""

import contextlib
import time
from pathlib import Path

from flurm import tls
from flurm.config import Config, munge_key_path
from flurm.config.munge_key import KEY_FILE_NAME, create_key, load_or_create_munge_key
from flurm.controller.join.tokens import STANDALONE_TLS_DIRECTORY
from flurm.tls.files import CA, CA_KEY, CERTIFICATE, KEY, CertificateError
from flurm.tls.renewal import AUTHORITY_DAYS, renew_if_due


def prepare_munge_key(current: Config, converts: bool) -> str:
    """Return the path of the cluster's MUNGE key, creating it if necessary. Raises ConfigError.

    A new cluster does not take munged's key, which may belong to another cluster, because joining hosts receive it.
    """
    if converts or current.munge_key is not None:
        load_or_create_munge_key(current)
        return munge_key_path(current)
    create_key(path := f"{current.state_dir}/{KEY_FILE_NAME}", "munge_key")
    return path


def prepare_certificates(directory: Path, config: Config, converts: bool) -> None:
    """Store a CA key and the first controller's certificate in `directory`. Raises CertificateError or OSError.

    Existing join tokens pin the CA of the controller's present certificate, and the key of that CA is not available.
    The controller therefore keeps its certificate, and the cluster trusts both CAs.
    """
    bundle = _read_present_files(directory, config) if converts else {}
    if not (bundle and _has_authority(directory)):
        authority = tls.new_authority(config.cluster_name, now_s=time.time(), days=AUTHORITY_DAYS)
        bundle |= {CA: authority.certificate + bundle.get(CA, b""), CA_KEY: authority.key}
        tls.write_bundle(directory, tls.CertificateBundle(bundle), force=True)
    renew_if_due(directory, config.controller_name, time.time())


def _has_authority(directory: Path) -> bool:
    try:
        tls.read_authority(directory)
    except CertificateError:
        return False
    return True


def _read_present_files(directory: Path, config: Config) -> dict[str, bytes]:
    """Return the TLS files that the controller shows to joining nodes, or nothing if they have another name."""
    if not (directory / CERTIFICATE).exists():
        directory = Path(config.state_dir, STANDALONE_TLS_DIRECTORY)
    with contextlib.suppress(CertificateError, FileNotFoundError):
        info = tls.describe(directory / CERTIFICATE)
        if info.name == config.controller_name and tls.is_same_cluster(info.cluster, config.cluster_name):
            return {name: (directory / name).read_bytes() for name in (CA, KEY, CERTIFICATE)}
    return {}
