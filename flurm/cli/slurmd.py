"""`flurm slurmd`: run the node daemon with slurmd's command line and signals.

It finds slurm.conf as slurmd does or fetches it from a controller (`--conf-server`), selects its node by host name or
-N, and returns to the caller once it is serving. See docs/administration/migrating-from-slurm.md.
"""

import sys
from pathlib import Path

from flurm.cli.daemons import early_signals
from flurm.cli.daemons.options import (
    SLURMD,
    DaemonUsageError,
    SlurmdOptions,
    handle_help_and_version,
    parse_daemon_args,
    parse_int_option,
    report_usage_error,
)
from flurm.cli.daemons.startup_imports import importing_daemon_code

SHORT_OPTIONS = "bcCd:Df:GhL:Mn:N:svVZ"
"""In getopt(3) syntax."""
LONG_OPTIONS = (
    "authinfo=", "conf=", "conf-server=", "extra=", "instance-id=", "instance-type=", "parameters=", "systemd",
    "version",
)  # fmt: skip
_UNSUPPORTED = {
    "F": "-F is not supported; register a dynamic node with -Z, or run Slurm's slurmd on this node",
    "ca-cert-file": "--ca-cert-file is not supported, because FLURM does not support TLSType=tls/s2n",
}
_IGNORED = {
    "--authinfo": "FLURM signs its request for the configuration with this host's munge.key or slurm.key",
    "-c": "the jobs on this node keep running; end them with scancel --nodelist",
    "-d": "FLURM uses its own step daemon instead of slurmstepd",
    "-M": "the daemon's memory is not locked, so it can be swapped out",
}
_PARAMETERS = ("config_overrides", "shutdown_on_reboot")
"""The supported SlurmdParameters. Each has the name of its setting."""
USAGE = """\
Usage: slurmd [OPTIONS]
  --authinfo TEXT           Ignored with a warning: FLURM reads munge.key or slurm.key itself.
  -b                        Report that the node rebooted when this daemon started.
  -c                        Ignored with a warning: running jobs are kept.
  -C                        Print this machine's hardware as a slurm.conf line and exit.
  --conf LINE               Definition of the node, e.g. 'Feature=x Weight=7'. Only Topology works without -Z.
  --conf-server HOST[:PORT] Fetch the configuration from a controller; PORT may be a range. Separate several by commas.
  -d PROGRAM                Ignored with a warning: FLURM uses its own step daemon instead of slurmstepd.
  -D                        Stay in the foreground and log to standard error as well.
  -f FILE                   Read this slurm.conf instead of $SLURM_CONF or /etc/slurm/slurm.conf.
  -G                        Print this node's GRES and exit.
  -h, --help                Print this help and exit.
  --extra TEXT              Set the node's Extra at startup.
  --instance-id ID          Set the node's InstanceId at startup.
  --instance-type TYPE      Set the node's InstanceType at startup.
  -L FILE                   Log to this file instead of SlurmdLogFile.
  -M                        Ignored with a warning: memory is not locked.
  -n VALUE                  Run at this nice value.
  -N NODE                   Run as the node with this name in slurm.conf.
  --parameters LIST         Add to SlurmdParameters on this node.
  -s                        Use SlurmdSpoolDir as the working directory instead of the log directory.
  --systemd                 Stay in the foreground as a systemd Type=notify service, without a pid file.
  -v                        Log more; may be repeated.
  -V, --version             Print the version and exit.
  -Z                        Register as a dynamic node, which needs no entry in slurm.conf.

Example:
  flurm slurmd -D -N node01
"""


def main(argv: list[str] | None = None) -> int:
    """Run the node daemon. Return 0 after a requested shutdown, -h, -V, -C or -G, and 1 otherwise."""
    try:
        parsed = parse_daemon_args(sys.argv[1:] if argv is None else argv, SHORT_OPTIONS, LONG_OPTIONS, _UNSUPPORTED)
        options = _build_options(parsed)
    except DaemonUsageError as error:
        return report_usage_error(SLURMD, USAGE, error)
    if handle_help_and_version(parsed, USAGE):
        return 0
    _warn_about_ignored(dict(parsed))
    if ("-C", "") in parsed:
        _print_hardware()
        return 0
    if ("-G", "") in parsed:
        from flurm.cli.daemons.node import print_gres

        return print_gres(options)
    early_signals.defer_signals()
    with importing_daemon_code():
        from flurm.cli.daemons.node import run
        from flurm.upgrade import handover

    handover.record_invocation("slurmd", *(sys.argv[1:] if argv is None else argv))
    return run(options)


def _build_options(parsed: list[tuple[str, str]]) -> SlurmdOptions:
    """Convert getopt's (flag, value) pairs to slurmd's options. Raises DaemonUsageError."""
    flags, values = [flag for flag, _ in parsed], dict(parsed)
    if "--conf" in values:
        _validate_conf_option(values["--conf"], "-Z" in values)
    return SlurmdOptions(
        slurm_conf=values.get("-f"),
        conf_server=values.get("--conf-server"),
        node_name=values.get("-N"),
        foreground="-D" in values or "--systemd" in values,
        log_file=Path(values["-L"]).absolute() if "-L" in values else None,
        nice=parse_int_option("-n", values.get("-n", "0")),
        verbosity=flags.count("-v"),
        chdir_to_spool="-s" in values,
        is_dynamic="-Z" in values,
        dynamic_conf=values.get("--conf", ""),
        labels=(values.get("--extra", ""), values.get("--instance-id", ""), values.get("--instance-type", "")),
        reports_reboot="-b" in values,
        parameters=tuple(name for name in _split_parameters(values) if name in _PARAMETERS),
        systemd="--systemd" in values,
    )


def _split_parameters(values: dict[str, str]) -> list[str]:
    return values.get("--parameters", "").lower().replace(",", " ").split()


def _warn_about_ignored(values: dict[str, str]) -> None:
    """Print a warning for each given option or parameter that has no effect."""
    reasons = {option: reason for option, reason in _IGNORED.items() if option in values}
    for name in _split_parameters(values):
        if name not in _PARAMETERS:
            reasons[f"--parameters {name}"] = f"FLURM supports only {' and '.join(_PARAMETERS)}"
    for option, reason in reasons.items():
        print(f"{SLURMD}: warning: {option} is ignored: {reason}", file=sys.stderr)


def _validate_conf_option(line: str, is_dynamic: bool) -> None:
    """Validate --conf early, before the previous daemon is stopped. Raises `DaemonUsageError`."""
    from flurm.config import ConfigError
    from flurm.config.dynamic_node import parse_dynamic_node

    try:
        if parse_dynamic_node(line).keys - {"Topology"} and not is_dynamic:
            raise DaemonUsageError("--conf needs -Z, unless it sets only Topology")
    except ConfigError as error:
        raise DaemonUsageError(str(error)) from error


def _print_hardware() -> None:
    """Print this host's hardware as a slurm.conf line, and its uptime, as `slurmd -C` does."""
    from flurm.node import inventory

    machine, up_s = inventory.detect_hardware(), inventory.read_host_status().up_time_s
    print(
        f"NodeName={machine.hostname} CPUs={machine.cpus} Boards={machine.boards}"
        f" SocketsPerBoard={machine.sockets // machine.boards} CoresPerSocket={machine.cores_per_socket}"
        f" ThreadsPerCore={machine.threads_per_core} RealMemory={machine.real_memory_mib}"
    )
    hours, rest_s = divmod(up_s, 3600)
    print(f"UpTime={hours // 24}-{hours % 24:02}:{rest_s // 60:02}:{rest_s % 60:02}")


if __name__ == "__main__":
    sys.exit(main())
