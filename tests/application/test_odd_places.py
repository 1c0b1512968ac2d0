"""A cluster of one machine in containers and CI, and with its files taken from under it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from flurm.cli.common import NotRunning, ask
from flurm.cli.mistakes import fault_in_words
from flurm.config import Config, load, render_slurm_conf
from flurm.node.identity import take_groups
from flurm.storage.layout import Store
from tests.application.controllers import running, write_config
from tests.thorough import thorough_only

TIMEOUT_S = 120
AS_ROOT_OF_ITS_OWN = ("unshare", "--user", "--map-root-user")


def shell(place: Path, words: str, *around: str) -> subprocess.CompletedProcess[str]:
    """Runs `words`, in which `flurm` means a cluster in `place`, and stops that."""
    config = write_config(place, embedded_node=True)
    script = f'flurm() {{ $BEFORE "$0" -m flurm.cli.main "$@"; }}; {words}; flurm stop >&2'
    return subprocess.run(
        [*around, "sh", "-c", script, sys.executable], cwd=place, env=os.environ | {"FLURM_CONF": str(config)},
        capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
    )  # fmt: skip


@thorough_only
def test_a_root_who_may_not_set_groups_runs_his_own_jobs(tmp_path):
    done = shell(tmp_path, "flurm start >&2; flurm run echo batch; flurm srun echo step", *AS_ROOT_OF_ITS_OWN)
    assert done.stdout == "batch\nstep\n", done.stderr


def test_nobody_but_root_keeps_the_groups_of_the_daemon(monkeypatch):
    def refuse(gids):
        raise PermissionError

    monkeypatch.setattr(os, "setgroups", refuse)
    take_groups([0], 0)
    with pytest.raises(PermissionError):
        take_groups([1000], 1000)


@thorough_only
def test_the_node_is_there_when_the_start_returns(tmp_path):
    done = shell(tmp_path, "flurm start >&2; flurm sinfo -h -o %t")
    assert done.stdout == "idle\n", done.stderr


@thorough_only
def test_too_little_address_space_is_refused_with_what_is_enough(tmp_path):
    words = "ulimit -s 8192; (ulimit -v 400000; flurm start); ulimit -v 524288; flurm start >&2; flurm run echo ran"
    done = shell(tmp_path, words)
    assert "raise `ulimit -v` to 524288 or more" in done.stderr
    assert done.stdout == "ran\n", done.stderr


def test_a_thread_that_the_system_refuses_is_no_fault_of_flurm():
    assert fault_in_words("can't start new thread", "Please report it").startswith("cannot start a new thread")


@thorough_only
def test_signals_that_the_caller_blocks_or_ignores_change_nothing(tmp_path):
    words = "BEFORE='env --block-signal --ignore-signal=CHLD'; flurm start >&2; flurm salloc false; echo $?"
    done = shell(tmp_path, f"{words}; grep SigBlk /proc/$(cat spool/slurmd/flurmd.pid)/status")
    assert done.stdout.split() == ["1", "SigBlk:", "0" * 16], done.stderr


@thorough_only
def test_a_controller_in_a_container_is_stopped_from_outside(tmp_path):
    inside = 'unshare --pid --fork --mount-proc --kill-child "$0" -m flurm.cli.main foreground'
    words = f"({inside} >&2 &); until flurm status >&2; do sleep 0.2; done; flurm stop"
    done = shell(tmp_path, words, *AS_ROOT_OF_ITS_OWN)
    assert done.stdout == "stopped\n", done.stderr


def test_a_controller_whose_socket_was_removed_is_named(tmp_path):
    config = load(write_config(tmp_path))
    store = Store(Path(config.state_dir))
    with pytest.raises(NotRunning, match=f"`kill {os.getpid()}`"):
        ask(config, "/api/status")
    store.close()
    with pytest.raises(NotRunning, match="no controller is running"):
        ask(config, "/api/status")


def test_a_state_directory_is_deleted_neither_by_moving_it_nor_with_its_lock(tmp_path):
    moved, cleaned = Store(tmp_path / "moved"), Store(tmp_path / "cleaned")
    moved.directory.rename(tmp_path / "elsewhere")
    (cleaned.directory / "lock").unlink()
    assert not (moved.is_deleted or cleaned.is_deleted)
    moved.close()
    cleaned.close()


@thorough_only
def test_a_controller_ends_whose_state_directory_is_deleted(tmp_path):
    with running(tmp_path) as controller:
        shutil.rmtree(controller.config.state_dir, ignore_errors=True)
        assert "was deleted" in controller.wait()
        assert controller.has_failed


@thorough_only
def test_a_spool_in_which_nothing_may_be_executed_is_refused(tmp_path):
    words = 'mkdir spool; mount -t tmpfs -o noexec none spool; flurm start; "$0" -m flurm.cli.flurmd --foreground'
    done = shell(tmp_path, f"{words}; flurm doctor", *AS_ROOT_OF_ITS_OWN, "--mount")
    assert "mounted noexec" in done.stdout
    assert done.stderr.count("mounted noexec") == 2, done.stderr


@thorough_only
def test_run_ends_as_its_job_has_though_that_has_removed_its_output(tmp_path):
    done = shell(tmp_path, 'flurm start >&2; for n in 0 3; do flurm run "rm slurm-*; exit $n"; echo $?; done')
    assert done.stdout == "0\n3\n", done.stderr
    assert "cannot read" in done.stderr and "or locally" in done.stderr


def test_the_backslash_of_a_domain_user_reaches_slurms_commands():
    assert r"SlurmUser=CORP\\ada" in render_slurm_conf(Config(slurm_user=r"CORP\ada")).splitlines()


@thorough_only
@pytest.mark.parametrize("hosts", ["", "::1 localhost"])
def test_localhost_need_not_be_in_etc_hosts(tmp_path, hosts):
    (tmp_path / "hosts").write_text(hosts)
    (tmp_path / "nsswitch.conf").write_text("hosts: files\n")
    words = (
        "ip link set lo up; for each in hosts nsswitch.conf; do mount --bind $each /etc/$each; done; "
        "sed -i /slurmctld_host/d flurm.toml; flurm start >&2 && flurm run echo ran"
    )
    done = shell(tmp_path, words, *AS_ROOT_OF_ITS_OWN, "--mount", "--net")
    assert done.stdout == "ran\n", done.stderr


@thorough_only
def test_a_start_says_so_where_the_state_directory_takes_no_socket(tmp_path):
    done = shell(tmp_path, "mkdir -p state/flurm.sock; flurm start")
    assert "cannot create its control socket" in done.stderr
