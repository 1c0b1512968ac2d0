"""Invalid arguments, files and directories produce a clear one-line error and no traceback."""

import subprocess
import sys
from pathlib import Path

import pytest

from flurm.cli import demo
from flurm.cli.main import main
from tests.support.controller.command_line import flurm
from tests.support.controller.in_process import write_config
from tests.thorough import thorough_only

FAILED, USAGE_ERROR = 1, 2
INVALID_COMMANDS = [
    ("start --config none", FAILED, "none: cannot read the file"),
    ("start --config noise", FAILED, "noise: not TOML"),
    ("foreground --config none", FAILED, "none: cannot read the file"),
    ("status --config none", FAILED, "none: cannot read the file"),
    ("simulate --plan noise", FAILED, "noise is not a valid fault plan"),
    ("simulate --plan empty", FAILED, "empty is not a valid fault plan"),
    ("simulate --plan directory", USAGE_ERROR, "directory"),
    ("simulate --minutes nan", USAGE_ERROR, "--minutes"),
    ("simulate --minutes -1", USAGE_ERROR, "--minutes"),
    ("simulate --seeds 0", USAGE_ERROR, "--seeds"),
    ("simulate --jobs 0", USAGE_ERROR, "--jobs"),
    ("simulate --minutes 0 --trace noise", FAILED, "noise: File exists"),
    ("storage check none", FAILED, "none contains no cluster state"),
    ("backup check noise", FAILED, "noise is damaged"),
    ("backup restore none", FAILED, "none: No such file"),
    ("cert show noise", FAILED, "noise does not contain a PEM certificate"),
    ("cert ca noise/x", FAILED, "noise/x"),
    ("install-links noise/x", FAILED, "Not a directory"),
    ("install-links --libexec directory directory/bin", FAILED, "would start themselves"),
    ("install-links --libexec environment sbin", FAILED, "environment that FLURM did not create"),
    ("import --from localhost -f none", FAILED, "none"),
    ("wire check directory", FAILED, "directory"),
    ("wire show NOPE", FAILED, "NOPE"),
]


@pytest.fixture
def workdir(tmp_path, monkeypatch):
    """Change into a directory with a binary file, an empty file, a subdirectory and a fake virtualenv."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONHASHSEED", "0")  # otherwise `flurm simulate` re-executes this process
    monkeypatch.setenv("FLURM_CONF", str(write_config(tmp_path)))
    Path("noise").write_bytes(bytes(range(256)))
    Path("empty").touch()
    Path("directory").mkdir()
    Path("environment").mkdir()
    Path("environment/pyvenv.cfg").touch()
    return tmp_path


@pytest.mark.parametrize(("command", "status", "message"), INVALID_COMMANDS)
def test_invalid_input_gives_one_line_error(workdir, capsys, command, status, message):
    assert main(command.split()) == status
    stderr = capsys.readouterr().err
    assert message in stderr.splitlines()[-1]
    assert stderr.splitlines()[-1].startswith("Error: ")
    assert len(stderr.splitlines()) == (1 if status == FAILED else 4)


@pytest.mark.parametrize(
    ("edited", "message"),
    [
        (
            '"faults": [{"at_s": 1, "kind": "powre", "target": "c1"}]',
            "unknown fault kind 'powre'; valid kinds are blackout,",
        ),
        ('"faults": [{"at_s": 1, "kind": "isolate", "target": "c4"}]', "isolate must be one of c1, c2, c3, not 'c4'"),
        ('"faults": [{"at_s": 1, "kind": "node_power"}]', "node_power must be one of n1, n2, n3, n4, not ''"),
        ('"controllers": 0', "0 controllers: expected 1 or more"),
    ],
)
def test_invalid_fault_plan_is_rejected_before_running(workdir, capsys, edited, message):
    Path("plan").write_text(f'{{"seed": 1, {edited}}}')
    assert main(["simulate", "--plan", "plan"]) == FAILED
    assert message in capsys.readouterr().err


@thorough_only
@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"state_dir": "noise"}, "noise is a file, not a directory"),
        ({"state_dir": "s" * 120}, "too long for the control socket; use at most 96 bytes"),
        ({"log_dir": "noise"}, "noise/flurm.log: Not a directory; set log_dir"),
        ({"slurmctld_host": "203.0.113.9"}, "set slurmctld_host to an address of this host"),
        ({"munge_key": "none"}, "munge_key"),
    ],
)
def test_start_failure_names_setting_to_change(workdir, settings, message):
    config = write_config(workdir, **{"log_dir": str(workdir / "log"), **settings})
    result = flurm("start", config=config)
    assert result.returncode == FAILED
    assert message in result.stderr
    assert len(result.stderr.splitlines()) == 1


@thorough_only
def test_start_fails_with_unusable_spool_directory(workdir):
    config = write_config(workdir, embedded_node=True)
    config.write_text(config.read_text() + '[flurm.slurmd]\nspool_dir = "noise"\n')
    result = flurm("start", config=config)
    assert result.returncode == FAILED
    assert f"slurmd.spool_dir = '{workdir}/noise': the node daemon cannot use this spool directory" in result.stderr


@pytest.mark.parametrize("command", ["client-config", "squeue --help", "squeue -V", "stop --help", "slurmctld -V"])
def test_full_stdout_is_reported(workdir, command, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    with Path("/dev/full").open("w") as full:
        program = [sys.executable, "-m", "flurm.cli.main", *command.split()]
        result = subprocess.run(program, stdout=full, stderr=subprocess.PIPE, text=True, timeout=60, check=False)
    assert result.returncode == FAILED
    assert result.stderr.endswith(": standard output: No space left on device\n") and result.stderr.count("\n") == 1


def test_full_stdout_and_stderr_exit_with_status_1(monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    with Path("/dev/full").open("w") as full:
        result = subprocess.run([sys.executable, "-m", "flurm.cli.main", "-h"], stdout=full, stderr=full, check=False)
    assert result.returncode == FAILED


def test_daemon_error_names_full_unusable_path(workdir):
    program = [sys.executable, "-m", "flurm.cli.flurmd", "-D", "--log-file", "noise/x/flurmd.log"]
    result = subprocess.run(program, capture_output=True, text=True, timeout=60, check=False)
    assert (result.returncode, result.stderr) == (FAILED, "flurmd: noise/x: Not a directory\n")


def test_demo_reports_conflicting_file(workdir):
    Path(".demo").write_text("user data")
    with pytest.raises(SystemExit, match=r"cannot recreate .*/\.demo \(.*Not a directory.*\); remove it"):
        demo.main([])
    assert Path(".demo").read_text() == "user data"


@thorough_only
def test_demo_stops_its_cluster_on_broken_pipe(workdir):
    script = f"{sys.executable} -m flurm.cli.demo | head -n 1"
    result = subprocess.run(["sh", "-c", script], capture_output=True, text=True, timeout=100, check=False)
    assert (result.stdout, result.stderr) == ("$ flurm start\n", "")
    assert flurm("status", config=workdir / ".demo" / "flurm.toml").returncode == FAILED
