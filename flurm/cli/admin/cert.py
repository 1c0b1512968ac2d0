"""`flurm cert`: manage the TLS certificates that controllers use to authenticate each other.

The cluster's certificate authority (CA) is a directory that the administrator keeps. Each controller needs a directory
of three files, copied to its `<state_dir>/tls`.
"""

import json
import time
from datetime import UTC, datetime
from pathlib import Path

import click
import msgspec

from flurm import tls
from flurm.cli.common import DIRECTORY, read_config
from flurm.cli.group import config_option
from flurm.tls.files import CA, CA_KEY, CERTIFICATE, KEY, read_certificate, read_certificates
from flurm.tls.issuing import DAY_S, CertificateInfo

CA_DAYS, CERTIFICATE_DAYS, EXPIRY_WARNING_DAYS = 3650, 825, 30

days_option = click.option(
    "--days",
    type=click.IntRange(1, 36500),
    default=CERTIFICATE_DAYS,
    show_default=True,
    help="Validity period of the certificate, in days.",
)
force_option = click.option("--force", is_flag=True, help="Overwrite existing certificates and keys.")
cluster_option = click.option("--cluster", help="Cluster name (default: cluster_name from the configuration).")
ca_option = click.option(
    "--ca", "ca", type=DIRECTORY, required=True, help="Directory of the certificate authority (CA)."
)


@click.group(name="cert")
def command() -> None:
    """Manage the TLS certificates that controllers use to authenticate each other.

    \b
    Example:
      flurm cert bootstrap tls ctl1 ctl2 ctl3
    """


@command.command("ca")
@config_option
@cluster_option
@click.option(
    "--days",
    type=click.IntRange(1, 36500),
    default=CA_DAYS,
    show_default=True,
    help="Validity period of the certificate, in days.",
)
@force_option
@click.argument("directory", type=DIRECTORY)
def make_ca(config_path: Path | None, cluster: str | None, days: int, force: bool, directory: Path) -> None:
    """Create the cluster's certificate authority (CA) in DIRECTORY.

    Keep ca.key secret: anyone who has it can issue controller certificates.

    \b
    Example:
      flurm cert ca tls
    """
    _create_authority(directory, cluster or read_config(config_path).cluster_name, days, force)


@command.command("issue")
@ca_option
@click.option("--out", type=DIRECTORY, help="Output directory (default: the subdirectory NAME of the CA directory).")
@click.option(
    "--host",
    "hosts",
    multiple=True,
    help="Host name or address to add as a subject alternative name, for other TLS clients. May be repeated.",
)
@days_option
@force_option
@click.argument("name")
def issue(ca: Path, out: Path | None, hosts: tuple[str, ...], days: int, force: bool, name: str) -> None:
    """Issue a certificate for the controller NAME.

    NAME is the controller's name in the `controllers` setting, or its host:port if it has no name there.

    \b
    Example:
      flurm cert issue --ca tls ctl4
    """
    _issue_certificate(_load_authority(ca), name, hosts, days, out or ca / name, force)


@command.command("renew")
@config_option
@ca_option
@days_option
@click.argument("directory", type=DIRECTORY, required=False)
def renew(config_path: Path | None, ca: Path, days: int, directory: Path | None) -> None:
    """Renew the controller certificate in DIRECTORY, with a new private key.

    DIRECTORY defaults to the location of this controller's certificate. A running controller uses the renewed
    certificate for new connections without a restart.

    \b
    Example:
      flurm cert renew --ca tls
    """
    cert_dir = directory or Path(read_config(config_path).raft_certificate).parent
    authority = _load_authority(ca)
    try:
        old = read_certificate(cert_dir / CERTIFICATE)
        issued = tls.renew(authority, old, now_s=time.time(), days=days)
        files = dict(tls.CertificateBundle.for_controller(authority, issued).files)
        if (cert_dir / CA).exists():  # Keep this file: it holds two certificates during a CA rotation.
            if authority.certificate not in read_certificates(cert_dir / CA):
                raise ValueError(
                    f"{cert_dir / CA} does not contain the CA in {ca}, so the other controllers would reject the new "
                    "certificate. Pass their CA with --ca, or switch CAs with `flurm cert issue --force`"
                )
            del files[CA]
        tls.write_bundle(cert_dir, tls.CertificateBundle(files), force=True)
    except (tls.CertificateError, ValueError) as error:
        raise click.ClickException(f"{cert_dir / CERTIFICATE}: {error}") from error
    _print_certificate(cert_dir / CERTIFICATE)


@command.command("show")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path), required=False)
def show(config_path: Path | None, as_json: bool, file: Path | None) -> None:
    """Show the subject and validity period of a certificate.

    FILE defaults to this controller's certificate. The exit status is 1 if the certificate has expired or is not valid
    yet.

    \b
    Example:
      flurm cert show tls/ca.pem
    """
    path = file or Path(read_config(config_path).raft_certificate)
    info = _describe_certificate(path)
    if as_json:
        click.echo(json.dumps({"file": str(path), **msgspec.to_builtins(info)}, indent=2))
    else:
        _print_certificate(path)
    if not info.from_s <= time.time() < info.until_s:
        raise click.exceptions.Exit(1)


@command.command("bootstrap")
@config_option
@cluster_option
@days_option
@click.option("--force", is_flag=True, help="Create a new CA and overwrite the certificates. The old CA key is lost.")
@click.argument("directory", type=DIRECTORY)
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
def bootstrap(
    config_path: Path | None, cluster: str | None, days: int, force: bool, directory: Path, names: tuple[str, ...]
) -> None:
    """Create a certificate authority and a certificate for each controller.

    Copy DIRECTORY/NAME to STATE_DIR/tls on the controller NAME, and keep DIRECTORY/ca.key secret. An existing
    certificate authority in DIRECTORY is reused, so you can repeat the command for new controllers.

    \b
    Example:
      flurm cert bootstrap tls ctl1 ctl2 ctl3
    """
    for name in names:
        _check_controller_name(name)
        if not force and (directory / name / CERTIFICATE).exists():
            raise click.ClickException(
                f"{directory / name / CERTIFICATE} exists already: omit {name}, or replace only that certificate with "
                f"`flurm cert issue --force --ca {directory} {name}`. With bootstrap, --force would also replace the "
                "CA"
            )
    if force or not (directory / CA).exists():
        _create_authority(directory, cluster or read_config(config_path).cluster_name, CA_DAYS, force)
    authority = _load_authority(directory)
    if cluster is not None and not tls.is_same_cluster(authority.cluster, cluster):
        raise click.ClickException(f"{directory / CA} is the CA of cluster {authority.cluster}, not of {cluster}")
    for name in dict.fromkeys(names):
        _issue_certificate(authority, name, (), days, directory / name, force)


def _create_authority(directory: Path, cluster: str, days: int, force: bool) -> None:
    """Create a CA in `directory` and print its details."""
    issued = tls.new_authority(cluster, now_s=time.time(), days=days)
    _write_bundle(directory, tls.CertificateBundle.for_authority(issued), force)
    _print_certificate(directory / CA)
    click.echo(
        f"  keep {directory / CA_KEY} secret: anyone who has it can issue controller certificates for cluster {cluster}"
    )


def _check_controller_name(name: str) -> None:
    """Raise UsageError if `name` is empty, looks like a hostlist or is unsafe as a directory name."""
    if not name or "/" in name or "," in name or "[" in name[1:] or name.startswith("."):
        raise click.UsageError(f"expected the name of a controller, found {name!r}")


def _issue_certificate(
    authority: tls.CertificateAuthority, name: str, hosts: tuple[str, ...], days: int, cert_dir: Path, force: bool
) -> None:
    """Issue a controller certificate, write it to `cert_dir` and print how to install it."""
    _check_controller_name(name)
    try:
        issued = tls.issue(authority, name, hosts, now_s=time.time(), days=days)
    except ValueError as error:
        raise click.ClickException(f"cannot issue a certificate for {name}: {error}") from error
    _write_bundle(cert_dir, tls.CertificateBundle.for_controller(authority, issued), force)
    _print_certificate(cert_dir / CERTIFICATE)
    click.echo(f"  copy {CA}, {CERTIFICATE} and {KEY} from {cert_dir} to <state_dir>/tls of {name}")


def _load_authority(directory: Path) -> tls.CertificateAuthority:
    """Load the CA from `directory` and warn if it is invalid or about to expire."""
    try:
        authority = tls.read_authority(directory)
    except tls.CertificateError as error:
        raise click.ClickException(str(error)) from error
    _warn_about_validity(directory / CA, CertificateInfo.from_certificate(authority.certificate))
    return authority


def _write_bundle(directory: Path, bundle: tls.CertificateBundle, force: bool) -> None:
    """Write certificate and key files to `directory`, overwriting existing ones only with `force`.

    Raises ClickException on failure.
    """
    try:
        tls.write_bundle(directory, bundle, force=force)
    except tls.CertificateError as error:
        raise click.ClickException(str(error)) from error


def _describe_certificate(path: Path) -> CertificateInfo:
    """Read a certificate file's subject, issuer and validity period, or raise ClickException."""
    try:
        return tls.describe(path)
    except tls.CertificateError as error:
        raise click.ClickException(str(error)) from error


def _print_certificate(path: Path) -> None:
    """Print a certificate's subject, validity period, issuer, fingerprint and any expiry warning."""
    info = _describe_certificate(path)
    subject = {
        "authority": f"certificate authority of cluster {info.cluster}",
        "controller": f"controller {info.name} of cluster {info.cluster}",
    }.get(info.kind, "not a FLURM certificate")
    hosts = f", hosts {', '.join(info.hosts)}" if info.hosts else ""
    click.echo(f"{path}: {subject}{hosts}")
    click.echo(f"  valid from {_format_utc(info.from_s)} until {_format_utc(info.until_s)} UTC")
    click.echo(f"  issued by {info.issuer}, SHA-256 {info.fingerprint}")
    _warn_about_validity(path, info)


def _warn_about_validity(path: Path, info: CertificateInfo) -> None:
    """Print a warning if the certificate is not valid yet, has expired or expires soon."""
    remaining_s = info.until_s - time.time()
    advice = (
        "create a new CA with `flurm cert ca`"
        if info.kind == "authority"
        else f"renew it with `flurm cert renew --ca DIR {path.parent}`"
    )
    if info.from_s > time.time():
        click.echo(f"warning: {path} is not valid yet: is the clock right?", err=True)
    elif remaining_s <= 0:
        click.echo(f"warning: {path} expired on {_format_utc(info.until_s)}: {advice}", err=True)
    elif remaining_s < EXPIRY_WARNING_DAYS * DAY_S:
        click.echo(f"warning: {path} expires in {int(remaining_s // DAY_S)} days: {advice}", err=True)


def _format_utc(time_s: int) -> str:
    """Format a Unix time as YYYY-MM-DD HH:MM in UTC."""
    return datetime.fromtimestamp(time_s, UTC).strftime("%Y-%m-%d %H:%M")
