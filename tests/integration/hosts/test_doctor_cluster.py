"""`flurm doctor --cluster` finds the differences between hosts, and leaves nothing behind."""

import contextlib
import json
import sys
from collections.abc import Iterator

import pytest

from tests.support.hosts.network import Host, Network, needs_hosts
from tests.support.transcripts import ROOT
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
HANGING_LS = "printf '#!/bin/sh\nexec sleep 999\n'"


@pytest.fixture(scope="module")
def site():
    with Network() as network:
        ctl, node1, node2 = map(network.add, ("ctl", "node1", "node2"))
        join = ctl.init().node
        ctl.check("flurm config set quarantine=true")
        node1.check(join)
        # The Python of node2 has a path that exists on no other host.
        node2.check(
            f"ln -s {sys.prefix} /run/venv; /run/venv/bin/python -m flurm.cli.main {join.removeprefix('flurm ')}"
        )
        yield ctl, node1, node2


@pytest.fixture(autouse=True)
def _leaves_nothing_behind(site):
    yield
    ctl = site[0]
    assert ctl.check("squeue -h -t pending,running; find /mnt/{alice,bob,root} /run -name '.flurm-doctor-*'") == ""
    assert {line.split()[1] for line in ctl.check("squeue -h -t all -o '%j %T'").splitlines()} <= {"CANCELLED"}
    ctl.check("until [ $(sinfo -hN -t idle -o %t | grep -cx idle) = 2 ]; do sleep 0.2; done")


def doctor(host: Host, options: str = "", user: str = "root") -> str:
    result = host.run(f"flurm doctor --cluster --json {options}", user)
    assert not result.stderr
    report = json.loads(result.stdout)
    assert result.exit == (not report["ok"])
    print(text := "".join("{level} {area} {text}\n".format(**finding) for finding in report["findings"]))
    return text


@contextlib.contextmanager
def replaced(host: Host, path: str, command: str) -> Iterator[None]:
    """Replace a file with the output of a command, on one host only."""
    host.check(f"f=$(mktemp -p /run); {command} > $f; chmod 755 $f; mount --bind -o ro $f {path}")
    try:
        yield
    finally:
        host.check(f"umount -l {path}")


def test_equal_hosts_have_no_differences(site):
    report = doctor(site[1], user="alice")
    assert "ok nodes a job ran on node[1-2]" in report and "ok shared /mnt/alice is shared with node2" in report
    assert all(text in report for text in ("ok users", "ok clocks no clock skew", "ok versions"))
    assert "ok steps the tasks of two-node steps reached each other by node name on node[1-2]" in report


@pytest.mark.parametrize(
    ("hosts", "problem"),
    [
        ("127.0.1.1 node1\\n10.0.0.3 node2", "resolves its own node's name to 127.0.1.1"),
        ("10.0.0.2 node1", "cannot resolve the name node2"),
        ("10.0.0.2 node1\\n10.0.0.1 node2", "cannot connect to node2 (10.0.0.1) on port"),
    ],
)
def test_names_that_would_break_torchrun_are_reported(site, hosts, problem):
    with replaced(site[1], "/etc/hosts", f"printf '127.0.0.1 localhost\\n{hosts}\\n'"):
        assert f"failure steps a task on node1 {problem}" in doctor(site[0], user="alice")


def test_differences_are_reported(site):
    ctl, node1, node2 = site
    for host in (ctl, node1):
        host.check("mkdir '/run/my $data'")
    node2.check("cp /usr/bin/date /run/date")  # Linux has no namespace for the real-time clock.
    with (
        replaced(node1, "/etc/passwd", "sed -E '/^alice/d; s/^bob:x:[0-9]+/bob:x:4242/' /etc/passwd"),
        replaced(node2, "/usr/bin/date", """printf '#!/bin/sh\nexec /run/date -d "1 hour ago" "$@"\n'"""),
        replaced(node2, f"{ROOT}/flurm/__init__.py", f"""sed '/^__version__/s/".*"/"9.9"/' {ROOT}/flurm/__init__.py"""),
    ):
        report = doctor(ctl, "--directory '/run/my $data' --directory /mnt/bob")
        as_missing_user = doctor(ctl, "--nodes node1", "alice")
        as_text = ctl.run("flurm doctor --cluster --nodes node1 --directory '/run/my $data'").stdout
    for expected in (
        "warning users there is no user alice on node1",
        "warning shared /run/my $data is a different directory on node1",
        "warning shared /run/my $data is missing or inaccessible on node2",
        "ok shared /mnt/bob appears to be shared with node[1-2]",
        "failure clocks the clock of node2 is at least",
        "warning versions FLURM is 9.9 on node2",
    ):
        assert expected in report
    assert "uid=4242" not in report
    assert "no user alice on node1" in as_missing_user
    assert "or submit jobs with --sync" in " ".join(as_text.split())


def test_busy_drained_and_down_nodes_are_not_checked(site):
    ctl = site[0]
    ctl.check("salloc --no-shell -w node1; scontrol update nodename=node2 state=down reason=test")
    report = doctor(ctl)
    ctl.check("scontrol update nodename=node2 state=drain reason=test")
    report += doctor(ctl)
    ctl.check("scancel -u root; scontrol update nodename=node2 state=resume")
    assert all(f"not checked: {text}" in report for text in ("node1 (busy)", "node2 (down)", "node2 (drained)"))
    assert "warning nodes no node was checked" in report


def test_node_that_hangs_does_not_hide_the_others(site):
    with replaced(site[1], "/usr/bin/ls", HANGING_LS):
        report = doctor(site[0], "--timeout 25", "alice")
    assert "/mnt/alice did not respond on node1" in report and "a job ran on node2" in report


def test_failed_step_is_reported(site):
    with replaced(site[1], "/usr/bin/ls", "printf '#!/bin/sh\nkill -KILL $SLURM_TASK_PID\n'"):
        assert "failure nodes the job did not finish on node1" in doctor(site[0], "--nodes node1", "alice")


def test_terminated_command_cleans_up(site):
    with replaced(site[2], "/usr/bin/ls", HANGING_LS):
        wait = "until squeue -hs -w node2 | grep -q .; do sleep 0.2; done"
        assert site[0].run(f"flurm doctor --cluster & {wait}; kill $!; wait $!", "alice").exit


def test_invalid_options_are_refused(site):
    assert "the cluster has no node node9" in doctor(site[0], "--nodes node9")
    for options in ("--nodes node1", "--cluster --nodes 'n[1'", "--cluster --nodes ''"):
        assert site[0].run(f"flurm doctor {options}").exit == 2
