"""A single-host cluster in containers and CI, or whose files are removed while it runs."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from flurm.cli.common import NotRunningError, control_request
from flurm.cli.error_messages import format_internal_error
from flurm.config import Config, load, render_slurm_conf
from flurm.node.process_setup import set_supplementary_groups
from flurm.storage.layout import Store
from tests.support.controller.in_process import running_controller, write_config
from tests.thorough import thorough_only

TIMEOUT_S = 120
AS_NAMESPACE_ROOT = ("unshare", "--user", "--map-root-user")


def run_shell(directory: Path, commands: str, *prefix: str) -> subprocess.CompletedProcess[str]:
    """Run shell commands in which `flurm` targets a cluster in `directory`, then stop the cluster."""
    config = write_config(directory, embedded_node=True)
    script = f'flurm() {{ $BEFORE "$0" -m flurm.cli.main "$@"; }}; {commands}; flurm stop >&2'
    return subprocess.run(
        [*prefix, "sh", "-c", script, sys.executable], cwd=directory, env=os.environ | {"FLURM_CONF": str(config)},
        capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
    )  # fmt: skip


@thorough_only
def test_root_without_setgroups_can_run_own_jobs(tmp_path):
    result = run_shell(tmp_path, "flurm start >&2; flurm run echo batch; flurm srun echo step", *AS_NAMESPACE_ROOT)
    assert result.stdout == "batch\nstep\n", result.stderr


def test_setgroups_failure_is_tolerated_only_for_root(monkeypatch):
    def refuse(gids):
        raise PermissionError

    monkeypatch.setattr(os, "setgroups", refuse)
    set_supplementary_groups([0], 0)
    with pytest.raises(PermissionError):
        set_supplementary_groups([1000], 1000)


@thorough_only
def test_node_is_idle_when_start_returns(tmp_path):
    result = run_shell(tmp_path, "flurm start >&2; flurm sinfo -h -o %t")
    assert result.stdout == "idle\n", result.stderr


@thorough_only
def test_low_address_space_limit_error_gives_required_value(tmp_path):
    commands = "ulimit -s 8192; (ulimit -v 400000; flurm start); ulimit -v 524288; flurm start >&2; flurm run echo ran"
    result = run_shell(tmp_path, commands)
    assert "raise `ulimit -v` to 524288 or more" in result.stderr
    assert result.stdout == "ran\n", result.stderr


def test_thread_creation_failure_is_not_reported_as_bug():
    assert format_internal_error("can't start new thread", "Please report it").startswith("cannot start a new thread")


@thorough_only
def test_inherited_signal_mask_and_dispositions_have_no_effect(tmp_path):
    commands = "BEFORE='env --block-signal --ignore-signal=CHLD'; flurm start >&2; flurm salloc false; echo $?"
    result = run_shell(tmp_path, f"{commands}; grep SigBlk /proc/$(cat spool/slurmd/flurmd.pid)/status")
    assert result.stdout.split() == ["1", "SigBlk:", "0" * 16], result.stderr


@thorough_only
def test_controller_in_pid_namespace_can_be_stopped_from_outside(tmp_path):
    inside = 'unshare --pid --fork --mount-proc --kill-child "$0" -m flurm.cli.main foreground'
    commands = f"({inside} >&2 &); until flurm status >&2; do sleep 0.2; done; flurm stop"
    result = run_shell(tmp_path, commands, *AS_NAMESPACE_ROOT)
    assert result.stdout == "stopped\n", result.stderr


def test_error_gives_pid_of_controller_whose_socket_is_missing(tmp_path):
    config = load(write_config(tmp_path))
    store = Store(Path(config.state_dir))
    with pytest.raises(NotRunningError, match=f"`kill {os.getpid()}`"):
        control_request(config, "/api/status")
    store.close()
    with pytest.raises(NotRunningError, match="no controller is running"):
        control_request(config, "/api/status")


def test_moving_state_directory_or_removing_lock_is_not_deletion(tmp_path):
    moved, cleaned = Store(tmp_path / "moved"), Store(tmp_path / "cleaned")
    moved.directory.rename(tmp_path / "elsewhere")
    (cleaned.directory / "lock").unlink()
    assert not (moved.is_deleted or cleaned.is_deleted)
    moved.close()
    cleaned.close()


@thorough_only
def test_controller_exits_when_state_directory_is_deleted(tmp_path):
    with running_controller(tmp_path) as controller:
        shutil.rmtree(controller.config.state_dir, ignore_errors=True)
        assert "was deleted" in controller.wait()
        assert controller.has_failed


@thorough_only
def test_noexec_spool_is_rejected(tmp_path):
    commands = 'mkdir spool; mount -t tmpfs -o noexec none spool; flurm start; "$0" -m flurm.cli.flurmd --foreground'
    result = run_shell(tmp_path, f"{commands}; flurm doctor", *AS_NAMESPACE_ROOT, "--mount")
    assert "mounted noexec" in result.stdout
    assert result.stderr.count("mounted noexec") == 2, result.stderr


@thorough_only
def test_run_returns_job_status_even_if_output_was_removed(tmp_path):
    result = run_shell(tmp_path, 'flurm start >&2; for n in 0 3; do flurm run "rm slurm-*; exit $n"; echo $?; done')
    assert result.stdout == "0\n3\n", result.stderr
    assert "cannot read" in result.stderr and "or locally" in result.stderr


def test_backslash_in_slurm_user_is_escaped_in_slurm_conf():
    assert r"SlurmUser=CORP\\ada" in render_slurm_conf(Config(slurm_user=r"CORP\ada")).splitlines()


@thorough_only
@pytest.mark.parametrize("hosts", ["", "::1 localhost"])
def test_localhost_need_not_be_in_etc_hosts(tmp_path, hosts):
    (tmp_path / "hosts").write_text(hosts)
    (tmp_path / "nsswitch.conf").write_text("hosts: files\n")
    commands = (
        "ip link set lo up; for each in hosts nsswitch.conf; do mount --bind $each /etc/$each; done; "
        "sed -i /slurmctld_host/d flurm.toml; flurm start >&2 && flurm run echo ran"
    )
    result = run_shell(tmp_path, commands, *AS_NAMESPACE_ROOT, "--mount", "--net")
    assert result.stdout == "ran\n", result.stderr


@thorough_only
def test_start_reports_control_socket_creation_failure(tmp_path):
    result = run_shell(tmp_path, "mkdir -p state/flurm.sock; flurm start")
    assert "cannot create its control socket" in result.stderr
