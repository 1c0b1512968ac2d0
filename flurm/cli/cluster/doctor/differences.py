"""Compares the reports of `flurm doctor --cluster` with this host's. Nodes that differ alike share one finding."""

from collections.abc import Iterable, Iterator, Mapping

from flurm.cli.cluster.doctor.clocks import MAX_SKEW_S, NTP_ADVICE
from flurm.cli.cluster.doctor.findings import Finding, abbreviate_names, failure, note, ok, warning
from flurm.cli.cluster.doctor.survey import Report, Survey
from flurm.config.named_users import directory_host_name
from flurm.config.records import Config
from flurm.node.tunnels import sshd
from flurm.util.terminal_text import sanitize_text
from protocol.hostlist import fold_sorted

Reports = Mapping[str, Report]
_USER_ADVICE = "give each user the same UID and groups on all hosts, for example with LDAP"
ADD_USER_ADVICE = "run `flurm users add NAME` as root; until then, their jobs keep off these nodes"
_MOUNT_ADVICE = (
    "mount the same file system at that path on all hosts, or submit jobs with --sync and fetch their results with "
    "`flurm cp`"
)
_VERSIONS = (
    ("flurm", "FLURM", warning, "install the same release on all hosts; see docs/administration/upgrading.md"),
    ("python", "Python", note, "functions submitted through the Python API need the same version on the nodes"),
    ("system", "the operating system", note, "programs built on this host may not run there"),
)


def compare(survey: Survey, local: Report, reports: Reports, config: Config) -> Iterator[tuple[str, Finding]]:
    """Yield (area, finding) for users, directories, clocks and versions."""
    complete = fold_sorted([name for name, report in reports.items() if "done" in report.values])
    by_name, users = directory_host_name(config) is not None, abbreviate_names(survey.users)
    same_users = f"the accounts of {users} exist" if by_name else f"the IDs of {users} match"
    other_hosts = {name: report for name, report in reports.items() if name != directory_host_name(config)}
    areas = (
        ("users", _compare_users(survey, local, reports, by_name=by_name), same_users),
        ("shared", _compare_directories(survey, local, other_hosts), ""),
        ("clocks", _compare_clocks(reports, config.munge_ttl), "no clock skew was found"),
        ("versions", _compare_versions(local, reports), "FLURM, Python and the operating system match"),
    )
    for area, findings, agreement in areas:
        passed = [ok(f"{agreement} on {complete}")] if agreement and complete else []
        yield from ((area, finding) for finding in list(findings) or passed)
    if lacking := fold_sorted([name for name, report in reports.items() if report.values.get("sshd") == ""]):
        yield (
            "nodes",
            note(f"there is no sshd on {lacking}, which `flurm ssh` and `flurm dev` need", sshd.INSTALL_ADVICE),
        )


def group_nodes(values: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Turn (node, value) pairs into a hostlist for each value."""
    groups: dict[str, list[str]] = {}
    for node, value in values:
        groups.setdefault(value, []).append(node)
    return {value: sanitize_text(fold_sorted(nodes)) for value, nodes in groups.items()}


def _group_different(key: str, local: Report, reports: Reports) -> dict[str, str]:
    expected = local.values.get(key)
    return group_nodes(
        (name, report.values[key])
        for name, report in reports.items()
        if expected and report.values.get(key, expected) != expected
    )


def _compare_users(survey: Survey, local: Report, reports: Reports, *, by_name: bool) -> Iterator[Finding]:
    missing: dict[str, list[str]] = {}
    for user in survey.users:
        here = local.values.get(f"user:{user}", "")
        for there, nodes in _group_different(f"user:{user}", local, reports).items():
            if there and not by_name:
                make_finding = warning if there.split()[0] == here.split()[0] else failure
                yield make_finding(f"{user} has {there} on {nodes}, but {here} on this host", _USER_ADVICE)
            elif not there:
                missing.setdefault(nodes, []).append(user)
    for nodes, users in missing.items():
        yield warning(
            f"there is no user {abbreviate_names(users)} on {nodes}", ADD_USER_ADVICE if by_name else _USER_ADVICE
        )


def _compare_directories(survey: Survey, local: Report, reports: Reports) -> Iterator[Finding]:
    for number, path in enumerate(map(sanitize_text, survey.directories)):
        if not local.values.get(f"inode:{number}"):
            yield note(f"{path} is not an accessible directory on this host", "choose others with --directory")
            continue
        states = ((name, _directory_state(number, local, report)) for name, report in reports.items())
        for state, nodes in group_nodes(pair for pair in states if pair[1]).items():
            text = f"{path} {state} {nodes}"
            yield ok(text) if state.endswith("shared with") else warning(text, _MOUNT_ADVICE)


def _directory_state(number: int, local: Report, report: Report) -> str:
    inode = report.values.get(f"inode:{number}")
    if inode is None:
        return "did not respond on" if report.values.get("reading") == str(number) else ""
    if not inode:
        return "is missing or inaccessible on"
    if f"marker:{number}" in local.values:
        return "is shared with" if f"marker:{number}" in report.values else "is a different directory on"
    is_same = inode == local.values[f"inode:{number}"]
    return "appears to be shared with" if is_same else "appears to be a different directory on"


def _compare_clocks(reports: Reports, ttl_s: int) -> Iterator[Finding]:
    for name, report in reports.items():
        if not (text := report.values.get("clock", "")).isdecimal():
            continue
        # Only the distance from the whole interval counts, so that a slow launch does not look like skew.
        clock_s = float(text)
        if (skew_s := max(clock_s - report.ended_s, report.started_s - clock_s - 1)) > MAX_SKEW_S:
            yield (failure if skew_s > ttl_s / 2 else warning)(
                f"the clock of {name} is at least {skew_s:.0f} s "
                f"{'ahead of' if clock_s > report.ended_s else 'behind'} "
                f"this host's clock; authentication fails at a difference of {ttl_s} s",
                NTP_ADVICE,
            )


def _compare_versions(local: Report, reports: Reports) -> Iterator[Finding]:
    for key, label, make_finding, advice in _VERSIONS:
        for version, nodes in _group_different(key, local, reports).items():
            if version:
                yield make_finding(f"{label} is {version} on {nodes}, but {local.values[key]} on this host", advice)
    if unknown := [
        name for name, report in reports.items() if "done" in report.values and not report.values.get("flurm")
    ]:
        yield note(
            f"the FLURM version of {fold_sorted(unknown)} is unknown",
            "this is expected with Slurm's slurmd; otherwise run `flurm versions --node` there",
        )
