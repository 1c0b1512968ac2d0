"""Tests of running batch scripts as real processes: identity, I/O, signals, limits and cleanup."""

import os
import signal

import pytest

from flurm.node import processes
from flurm.node.launch.plan import LaunchRefusedError, StepdSettings
from flurm.node.step_events import StepEnded, StepFailedToStart, StepStarted
from flurm.slurm.launch.spec import OpenMode, SignalTarget
from tests.support.node.harness import USER, batch_spec, wait_until

requires_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to become another user")


def exit_code(ended: StepEnded) -> int:
    return os.waitstatus_to_exitcode(ended.wait_status)


def test_a_script_runs_in_its_directory_and_its_exit_code_is_reported(node):
    ended = node.run(1, "pwd; exit 3")
    assert (exit_code(ended), ended.slurm_rc, ended.lost) == (3, 0, False)
    assert node.output(1) == f"{node.work}\n"


def test_a_script_that_dies_by_a_signal_is_reported_with_that_signal(node):
    assert exit_code(node.run(1, "kill -SEGV $$")) == -signal.SIGSEGV


def test_arguments_reach_script_unchanged(node):
    node.run(1, 'printf "%s|" "$@"', argv=("job.sh", "a", "b c", ""))
    assert node.output(1) == "a|b c||"


def test_a_script_inherits_three_open_files_and_its_own_process_group(node):
    node.run(1, "ls /proc/$$/fd; cut -d' ' -f5 /proc/$$/stat; echo $$")
    *fds, group, pid = node.output(1).split()
    assert {int(fd) for fd in fds} - {10, 255} == {0, 1, 2}
    assert group == pid


def test_a_script_of_several_megabytes_runs(node):
    assert exit_code(node.run(1, "#" * (4 << 20) + "\nexit 9")) == 9


def test_an_environment_that_is_not_utf8_arrives_unchanged(node):
    node.run(1, 'printf %s "$ODD"', environment=("PATH=/usr/bin:/bin", os.fsdecode(b"ODD=\xff\xfe")))
    assert (node.work / "slurm-1.out").read_bytes() == b"\xff\xfe"


def test_the_script_runs_with_the_users_identity_and_no_other(node):
    node.run(1, "id -u; id -g; id -G")
    uid, gid, groups = node.output(1).splitlines()
    assert (int(uid), int(gid)) == (USER.pw_uid, USER.pw_gid)
    assert sorted(map(int, groups.split())) == sorted(set(os.getgrouplist(USER.pw_name, USER.pw_gid)))


def test_the_output_file_belongs_to_the_user_and_follows_the_submitters_umask(node):
    node.run(1, "umask", environment=("PATH=/usr/bin:/bin", "SLURM_UMASK=0027"))
    file_stat = (node.work / "slurm-1.out").stat()
    assert (file_stat.st_uid, file_stat.st_mode & 0o777) == (USER.pw_uid, 0o640)
    assert node.output(1) == "0027\n"


def test_submitted_soft_limits_apply_and_slurm_rlimit_variables_are_removed(node):
    environment = ("PATH=/usr/bin:/bin", "SLURM_RLIMIT_NOFILE=U77", "SLURM_RLIMIT_CORE=0")
    node.run(1, "ulimit -n; env | grep -c SLURM_RLIMIT", environment=environment)
    assert node.output(1) == "77\n0\n"


def test_the_script_is_bound_to_its_cpus(node):
    cpu = min(os.sched_getaffinity(0))
    node.run(1, "grep Cpus_allowed_list /proc/self/status", cpu_ids=(cpu,))
    assert node.output(1).split() == ["Cpus_allowed_list:", str(cpu)]


def test_stdin_is_empty_unless_a_file_is_named(node):
    (node.work / "in").write_text("from a file")
    node.run(1, "cat")
    node.run(2, "cat", std_in=str(node.work / "in"))
    assert (node.output(1), node.output(2)) == ("", "from a file")


def test_stderr_goes_to_separate_file_if_named(node):
    node.run(7, "echo out; echo err >&2", std_out="%j.out", std_err="%j.err")
    assert ((node.work / "7.out").read_text(), (node.work / "7.err").read_text()) == ("out\n", "err\n")


@pytest.mark.parametrize(("std_out", "std_err"), [("both", "/dev/stdout"), ("/dev/stderr", "both")])
def test_dev_stdout_or_dev_stderr_merges_streams(node, std_out, std_err):
    node.run(7, "echo out; echo err >&2", std_out=std_out, std_err=std_err)
    assert (node.work / "both").read_text() == "out\nerr\n"


def test_existing_output_is_truncated_unless_open_mode_is_append(node):
    for job_id, mode in ((1, OpenMode.DEFAULT), (2, OpenMode.TRUNCATE), (3, OpenMode.APPEND)):
        node.run(job_id, "echo $SLURM_JOB_ID", std_out="log", open_mode=mode)
    assert (node.work / "log").read_text() == "2\n3\n"


def test_work_dir_created_for_output_becomes_cwd(node):
    node.run(1, "pwd", work_dir=str(node.work / "new"))
    assert (node.work / "new" / "slurm-1.out").read_text() == f"{node.work}/new\n"


def test_missing_work_dir_falls_back_to_tmp_with_error(node):
    node.run(1, "pwd", work_dir=str(node.work / "gone"), std_out=str(node.work / "out"))
    reason = "No such file or directory: going to /tmp instead"
    message = f"slurmstepd: error: couldn't chdir to `{node.work}/gone': {reason}"
    assert (node.work / "out").read_text().splitlines() == [message, message, "/tmp"]


@pytest.mark.parametrize(("tmpdir", "requirement"), [("/bin/sh", "a directory"), ("/usr", "writeable")])
def test_unusable_tmpdir_falls_back_to_tmp(node, tmpdir, requirement):
    node.run(1, "echo $TMPDIR", environment=(f"TMPDIR={tmpdir}",))
    assert node.output(1).splitlines() == [
        f"slurmstepd: error: TMPDIR [{tmpdir}] is not {requirement}",
        "slurmstepd: error: Setting TMPDIR to /tmp",
        "/tmp",
    ]


def test_missing_tmpdir_is_created_or_falls_back_to_tmp(node):
    tmpdir = node.work / "mine"
    node.run(1, "echo $TMPDIR", environment=("PATH=/usr/bin:/bin", f"TMPDIR={tmpdir}"))
    node.run(2, "echo $TMPDIR", environment=("PATH=/usr/bin:/bin", "TMPDIR=/gone/mine"))
    assert (node.output(1), tmpdir.stat().st_mode & 0o777) == (f"{tmpdir}\n", 0o700)
    assert node.output(2).splitlines() == [
        "slurmstepd: error: Unable to create TMPDIR [/gone/mine]: No such file or directory",
        "slurmstepd: error: Setting TMPDIR to /tmp",
        "/tmp",
    ]


def test_output_directories_are_created_and_owned_by_user(node):
    node.launcher.launch(batch_spec(1, "echo here", node.work, std_out="logs/%j/out"))
    assert node.wait_for(StepEnded, 1).wait_status == 0
    assert (node.work / "logs").stat().st_uid == USER.pw_uid
    assert (node.work / "logs" / "1" / "out").read_text() == "here\n"


def test_output_that_cannot_be_opened_fails_the_step_as_slurmd_reports_it(node):
    (node.work / "gone").write_text("it is no folder")
    node.launcher.launch(batch_spec(1, "true", node.work, std_out="gone/x"))
    failed = node.wait_for(StepFailedToStart, 1)
    assert (failed.stage, failed.wait_status, failed.slurm_rc) == ("io", 4021, 0)
    assert failed.error == "Could not open stdout file gone/x: Not a directory"


@requires_root
def test_user_job_cannot_write_output_in_root_directory(node):
    (node.directory / "roots").mkdir(0o755)
    node.launcher.launch(batch_spec(1, "true", node.work, std_out=str(node.directory / "roots/out")))
    assert "Permission denied" in node.wait_for(StepFailedToStart, 1).error
    node.launcher.launch(batch_spec(2, "true", node.work, std_out=str(node.directory / "roots/logs/out")))
    assert "No such file" in node.wait_for(StepFailedToStart, 2).error
    assert not list((node.directory / "roots").iterdir())


@requires_root
def test_user_job_cannot_read_spool(node):
    node.run(1, f"cd {node.spool}; ls job00001.0.batch || cat job00001.0.batch/plan || ls outputs", std_err="/dev/null")
    assert node.output(1) == ""


def test_an_interpreter_that_does_not_exist_gives_exit_code_two_and_a_message(node):
    node.launcher.launch(batch_spec(1, "", node.work, script=b"#!/no/such/thing -x\n"))
    failed = node.wait_for(StepFailedToStart, 1)
    assert (failed.stage, failed.wait_status) == ("exec", 2 << 8)
    message = "slurmstepd: error: execve(): bad interpreter(/no/such/thing): No such file or directory\n"
    assert node.output(1) == message


def test_unexpected_error_at_the_start_of_a_task_is_named_in_its_output(node):
    node.launcher.launch(batch_spec(1, "true", node.work, argv=("job.sh", "a\0b")))
    assert node.wait_for(StepFailedToStart, 1).stage == "exec"
    assert node.output(1).startswith("slurmstepd: error: the task could not be started: ValueError('embedded null")


@pytest.mark.skipif(os.geteuid() == 0, reason="needs an unprivileged user")
def test_non_root_daemon_rejects_other_users_job_with_advice(node):
    with pytest.raises(LaunchRefusedError, match="start flurmd as root"):
        node.launcher.launch(batch_spec(1, "true", node.work, uid=os.geteuid() + 1))


@requires_root
def test_unknown_user_is_rejected(node):
    with pytest.raises(LaunchRefusedError, match="uid 987654 is unknown") as error:
        node.launcher.launch(batch_spec(1, "true", node.work, uid=987654, user_name=""))
    assert error.value.slurm_rc == 4005


def test_the_same_step_launched_twice_runs_once(node):
    spec = batch_spec(1, "echo ran", node.work, open_mode=OpenMode.APPEND)
    assert [node.launcher.launch(spec), node.launcher.launch(spec)] == [True, False]
    node.wait_for(StepEnded, 1)
    assert node.launcher.launch(spec) is False
    assert node.output(1) == "ran\n"


def test_a_requeued_job_runs_again(node):
    for count in (0, 1):
        ended = node.run(1, "echo ${SLURM_RESTART_COUNT:-first}", restart_count=count, open_mode=OpenMode.APPEND)
        assert ended.key.restart_count == count
    assert node.output(1) == "first\n1\n"


def test_forget_leaves_only_output_location_in_spool(node):
    node.run(1, "true")
    node.launcher.purge(1)
    assert {entry.name for entry in node.spool.iterdir()} - {"usage"} == {"outputs"}


def test_a_running_job_is_not_forgotten(node):
    node.launcher.launch(batch_spec(1, "sleep 1000", node.work))
    node.wait_for(StepStarted, 1)
    node.launcher.purge(1)
    assert [entry.name for entry in node.spool.glob("job*")] == ["job00001.0.batch"]


def test_leftover_processes_are_killed_including_daemons(node):
    script = "(setsid sh -c 'echo $$ > daemon; exec sleep 1000' > /dev/null 2>&1 &)\nsleep 1000 & echo $! > child\n"
    script += "while ! [ -s daemon ]; do :; done; exit 4"
    assert exit_code(node.run(1, script)) == 4
    leftover_pids = [int((node.work / name).read_text()) for name in ("daemon", "child")]
    assert [processes.start_time(pid) for pid in leftover_pids] == [None, None]


def test_terminate_sends_sigterm_and_writes_cancel_notice(node):
    ready = node.fifo("up")
    node.launcher.launch(
        batch_spec(1, f"trap 'echo bye; exit 6' TERM; echo > {ready}; while :; do sleep 0.05; done", node.work)
    )
    ready.read_text()
    assert node.launcher.terminate(1, 20, "DUE TO TIME LIMIT")
    assert exit_code(node.wait_for(StepEnded, 1)) == 6
    output = node.output(1)
    assert "slurmstepd: error: *** JOB 1 ON n1 CANCELLED AT " in output
    assert " DUE TO TIME LIMIT ***\n" in output
    assert output.endswith("bye\n")


def test_job_ignoring_sigterm_is_killed_after_grace_period(node):
    ready = node.fifo("up")
    node.launcher.launch(batch_spec(1, f"trap '' TERM; echo > {ready}; while :; do sleep 0.05; done", node.work))
    ready.read_text()
    node.launcher.terminate(1, 0.2)
    assert exit_code(node.wait_for(StepEnded, 1)) == -signal.SIGKILL


def test_a_job_can_be_terminated_before_it_has_started(node):
    node.launcher.launch(batch_spec(1, "sleep 1000", node.work))
    assert node.launcher.terminate(1, 5)
    assert exit_code(node.wait_for(StepEnded, 1)) == -signal.SIGTERM


def test_script_only_signal_does_not_reach_children(node):
    ready, signalled = node.fifo("up"), node.fifo("told")
    child = f"sh -c 'trap \"echo child\" USR1; echo > {ready}; while :; do sleep 0.05; done' &"
    loop = "while :; do wait; done"
    node.launcher.launch(batch_spec(1, f"trap 'echo script; echo > {signalled}' USR1; {child} {loop}", node.work))
    ready.read_text()
    assert node.launcher.signal(1, signal.SIGUSR1, SignalTarget.SCRIPT)
    signalled.read_text()
    assert node.output(1) == "script\n"


def test_terminating_signal_writes_exactly_one_cancel_notice(node):
    ready, signalled = node.fifo("up"), node.fifo("told")
    script = f"trap 'echo term; echo > {signalled}' TERM; echo > {ready}; while :; do sleep 0.05; done"
    node.launcher.launch(batch_spec(1, script, node.work))
    ready.read_text()
    node.launcher.signal(1, signal.SIGTERM, SignalTarget.SCRIPT)
    signalled.read_text()
    node.launcher.terminate(1, 0)
    node.wait_for(StepEnded, 1)
    notice, *rest = node.output(1).splitlines()
    assert notice.startswith("slurmstepd: error: *** JOB 1 ON n1 CANCELLED AT ")
    assert rest == ["term"]


def test_a_signal_for_all_reaches_script_and_children(node):
    ready, from_child, from_script = node.fifo("up"), node.fifo("from_child"), node.fifo("from_script")
    child = f"sh -c 'trap \"echo child > {from_child}\" USR1; echo > {ready}; while :; do sleep 0.05; done' &"
    script = f"trap 'echo script > {from_script}' USR1; {child} while :; do wait; done"
    node.launcher.launch(batch_spec(1, script, node.work))
    ready.read_text()
    node.launcher.signal(1, signal.SIGUSR1, SignalTarget.ALL)
    assert (from_child.read_text(), from_script.read_text()) == ("child\n", "script\n")


def test_signal_to_unknown_job_returns_false(node):
    assert node.launcher.signal(99, signal.SIGUSR1) is False


def test_suspend_stops_job_and_resume_continues_it(node):
    gate = node.fifo("gate")
    node.launcher.launch(batch_spec(1, f"read word < {gate}; exit 8", node.work))
    pid = node.wait_for(StepStarted, 1).pid
    node.launcher.suspend(1)
    wait_until(lambda: process_state(pid) == "T")
    node.launcher.resume(1)
    wait_until(lambda: process_state(pid) != "T")
    gate.write_text("go\n")
    assert exit_code(node.wait_for(StepEnded, 1)) == 8


@pytest.mark.parametrize("restarts", [False, True])
def test_job_suspended_during_prolog_stops_after_start(node, restarts):
    gate = node.fifo("gate")
    job = batch_spec(1, f"read word < {gate}; exit 8", node.work)
    node.launcher.launch(job, prolog={})
    assert node.launcher.suspend(1)
    if restarts:
        node.restart()
    node.launcher.start_waiting_step(job.key)
    pid = node.wait_for(StepStarted, 1).pid
    wait_until(lambda: process_state(pid) == "T")
    node.launcher.resume(1)
    gate.write_text("go\n")
    assert exit_code(node.wait_for(StepEnded, 1)) == 8


def test_kill_during_prolog_takes_effect_and_spares_other_steps(node):
    killed, other = batch_spec(1, "sleep 60", node.work), batch_spec(2, "sleep 0.1; exit 8", node.work)
    for job in (killed, other):
        node.launcher.launch(job, prolog={})
    assert node.launcher.signal(1, signal.SIGKILL)
    assert node.launcher.suspend(2) and node.launcher.resume(2)
    assert not node.launcher.signal(2, signal.SIGUSR1)
    for job in (killed, other):
        node.launcher.start_waiting_step(job.key)
    assert node.wait_for(StepEnded, 1).wait_status == signal.SIGKILL
    assert exit_code(node.wait_for(StepEnded, 2)) == 8


def test_resume_of_running_job_sends_no_sigcont(node):
    signal_log = node.work / "heard"
    traps = f"trap 'echo CONT >> {signal_log}' CONT; trap 'exit 8' WINCH; : > {signal_log}"
    node.launcher.launch(batch_spec(1, f"{traps}; while :; do sleep 0.02; done", node.work))
    wait_until(signal_log.exists)
    node.launcher.resume(1)
    node.launcher.signal(1, signal.SIGWINCH)
    assert (exit_code(node.wait_for(StepEnded, 1)), signal_log.read_text()) == (8, "")


def test_job_over_memory_limit_is_killed_and_reported_as_oom(node):
    hog = "exec python3 -c 'x = b\"x\" * (200 << 20); input()'"
    gate = node.fifo("gate")
    node.launcher.launch(batch_spec(1, f"exec 3<>{gate}; {hog} <&3", node.work, memory_mib=50))
    ended = node.wait_for(StepEnded, 1)
    assert ended.wait_status == 253
    assert "oom_kill" in node.output(1)


def test_memory_limit_is_not_enforced_if_disabled(node):
    hog = "exec python3 -c 'import time; x = b\"x\" * (20 << 20); time.sleep(1.5)'"
    node.launcher.launch(batch_spec(1, hog, node.work, memory_mib=1), StepdSettings(ram_percent=0))
    assert node.wait_for(StepEnded, 1).wait_status == 0


def test_usage_includes_cpu_time_of_child_processes(node):
    ended = node.run(1, "i=0; while [ $i -lt 60000 ]; do i=$((i+1)); done & wait")
    assert ended.usage.user_s + ended.usage.system_s > 0.01
    assert ended.usage.max_rss_kib > 0
    assert ended.usage.ended_s >= ended.usage.started_s


def test_get_user_env_loads_login_environment(node):
    environment = ("SLURM_GET_USER_ENV=1", "SLURM_EXPORT_ENV=NONE", "MARK=kept")
    shell = {"shell": "/bin/sh", "home": str(node.work)} if os.geteuid() else {"uid": 0, "gid": 0, "user_name": "root"}
    node.run(1, 'echo "${PATH:+path} ${LOGNAME:+name} $MARK"', environment=environment, **shell)
    assert node.output(1) == "path name kept\n"


def test_a_hundred_short_jobs_all_end(node):
    for job_id in range(1, 101):
        node.launcher.launch(batch_spec(job_id, "exit 0", node.work, std_out="/dev/null"))
    codes = [exit_code(node.wait_for(StepEnded, job_id)) for job_id in range(1, 101)]
    assert codes == [0] * 100
    assert node.launcher.running_steps() == []


def process_state(pid: int) -> str:
    """Return a process's state letter from /proc, such as "T" for stopped."""
    with open(f"/proc/{pid}/stat") as stream:
        return stream.read().rpartition(")")[2].split()[0]


@pytest.mark.parametrize("signum", [65, 0xFFFF, 1 << 33])
def test_invalid_signal_number_does_not_kill_job(node, signum):
    pipe = node.fifo("pipe")
    node.launcher.launch(batch_spec(1, f"read go < {pipe}; exit 3", node.work))
    node.wait_for(StepStarted, 1)
    node.launcher.signal(1, signum)
    node.launcher.notify(1, "still here")
    wait_until(lambda: "still here" in node.output(1))
    assert f"signal {signum} was not sent" in node.output(1)
    pipe.write_text("go\n")
    assert os.waitstatus_to_exitcode(node.wait_for(StepEnded, 1).wait_status) == 3


def test_job_terminated_while_suspended_is_killed_without_resuming(node):
    node.launcher.launch(batch_spec(1, "trap 'exit 0' TERM CONT; : > begun; sleep 600 & wait", node.work))
    pid = node.wait_for(StepStarted, 1).pid
    wait_until((node.work / "begun").exists)
    node.launcher.suspend(1)
    wait_until(lambda: process_state(pid) == "T")
    node.launcher.terminate(1, 600)
    assert exit_code(node.wait_for(StepEnded, 1)) == -signal.SIGKILL


def test_output_filter_can_flush_after_script_exits(node):
    node.run(1, "exec bash -c 'exec > >(sleep 0.05; cat); echo fatal'")
    assert node.output(1) == "fatal\n"


@pytest.mark.parametrize(("limit", "is_reported"), [("U9999999999", True), ("9999999999", False), ("U100", False)])
def test_unattainable_rlimit_is_reported_only_if_explicitly_requested(node, limit, is_reported):
    node.run(1, "true", environment=(f"SLURM_RLIMIT_NOFILE={limit}",))
    assert ("RLIMIT_NOFILE" in node.output(1)) == is_reported
