"""A command in a warm process behaves like one in a fresh process, and the warm process stays out of the way."""

import os
import pty
import re
import select
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import flurm
from flurm.app import launchers as installed
from flurm.cli.warm import server, worker
from flurm.client import native_launcher
from protocol.constants import MessageType
from protocol.messages import SubmitResponse
from tests.support.client.command_comparison import QueryHarness
from tests.support.client.launchers import TIMEOUT_S, Launchers, needs_launcher
from tests.support.controller.in_process import running_controller
from tests.support.open_files import list_open_files
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = needs_launcher
SUBMITTED = "Submitted batch job 7\n"
SCRIPT = "#!/bin/sh\ntrue\n"
ONE_JOB = "squeue -h -j 70000 -o %i"
LONG_LISTING = "squeue -t all -o %9000i"
"""More output than a pipe holds."""
TRACE = """
import ctypes, os, sys
ptrace = ctypes.CDLL(None).ptrace
if not (pid := os.fork()):
    ptrace(0, 0, 0, 0)
    os.execvp(sys.argv[1], sys.argv[1:])
while os.WIFSTOPPED(os.waitpid(pid, 0)[1]):
    ptrace(7, pid, 0, 0)
"""
"""A debugger that only lets its program continue."""
SQUEUE_WITH_A_THREAD = """
import queue, subprocess, threading
from flurm.client import main
def run(*arguments, original=main.run):
    results = queue.SimpleQueue()
    threading.Thread(target=lambda: results.put(subprocess.run(["true"])), daemon=True).start()
    results.get()
    return original(*arguments)
main.run = run
"""


class Site(Launchers):
    """Launchers for a fake controller, which records submissions and can delay its replies to them."""

    def __init__(self, directory, flags="-EPXutf8"):
        super().__init__(directory, flags, SLURM_CONF=str(directory / "slurm.conf"))
        self.harness, self.jobs, self.may_reply = QueryHarness(directory), [], threading.Event()
        self._answer_query, self.harness.controller.responder = self.harness.controller.responder, self._respond
        self.may_reply.set()

    def __exit__(self, *_):
        self.may_reply.set()
        self.harness.__exit__()
        super().__exit__()

    def _respond(self, request):
        if request.msg_type != MessageType.REQUEST_SUBMIT_BATCH_JOB:
            return self._answer_query(request)
        self.jobs.append(request.record)
        self.may_reply.wait(TIMEOUT_S)
        return MessageType.RESPONSE_SUBMIT_BATCH_JOB, SubmitResponse(job_id=7)

    def compare(self, script, stdin="", *, fallbacks=0):
        """Run a script with fresh and with warm processes, and return its result, which must be the same."""
        fresh, before = self.run(f"export FLURM_WARM=0; {script}", stdin), self.fallbacks
        assert (self.run(script, stdin), self.fallbacks - before) == (fresh, fallbacks)
        return fresh

    def kill_worker_at(self, kind, script):
        """Kill the worker when a request arrives. Return the number of those requests, stderr and the status."""
        requests = []

        def respond(request):
            if request.msg_type == kind:
                requests.append(request)
                if len(requests) == 1:
                    wait_until(lambda: not self.send_signal(signal.SIGKILL))
            return self._respond(request)

        self.harness.controller.responder = respond
        _, error, status = self.run(script)
        return len(requests), error, status

    def start_stalled_submission(self):
        self.may_reply.clear()
        process = self.spawn("exec sbatch --wrap true")
        wait_until(lambda: self.jobs)
        return process


@pytest.fixture
def site(tmp_path):
    with Site(tmp_path) as site:
        yield site


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("warm")) as site:
        yield site


@thorough_only
def test_commands_share_one_worker_that_holds_nothing_of_its_callers(site):
    script = f"mkdir sub; cd sub; {ONE_JOB} 9>&1; sinfo >/dev/null; scontrol show node >/dev/null; sbatch --wrap true"
    assert site.check(script) == f"70000\n{SUBMITTED}"
    assert (site.fallbacks, len(site.servers()), len(site.workers())) == (0, 1, 1)
    for process in site.processes():
        assert (process.cwd(), process.terminal()) == ("/", None) and os.getsid(process.pid) != os.getsid(0)
    wait_until(lambda: {kind for p in site.processes() for kind in open_file_kinds(p.pid)} == {"/dev/null", "socket"})


def open_file_kinds(pid):
    return {target.partition(":")[0] for target in list_open_files(pid)}


@thorough_only
def test_job_inherits_what_it_would_from_a_fresh_process(site):
    site.check("OLD=1 TZ=Asia/Tokyo sbatch --wrap true; mkdir sub")
    prepare = r"cd sub; umask 027; export TZ=America/Lima ODD=$'\xff=\n'; f() { :; }; export -f f; unset LANG"
    for prefix in ("", "ulimit -Sn 123; ulimit -Ss 4321; nice -n 3"):
        submit = "sbatch --begin 2099-01-01 -J $'\\xfe ä' --wrap true"
        site.check(f"{prepare}; export FLURM_WARM=0; {prefix} {submit}; FLURM_WARM=60; {prefix} {submit}; true")
        fresh, warm = site.jobs[-2:]
        fresh.environment[fresh.environment.index("FLURM_WARM=0")] = "FLURM_WARM=60"
        assert warm == fresh
    assert {"SLURM_UMASK=0027", "SLURM_RLIMIT_NOFILE=123"} <= set(warm.environment) and warm.alloc_sid == os.getsid(0)
    assert site.fallbacks == 2


@thorough_only
def test_variables_directory_and_session_do_not_carry_over(shared_site):
    site = shared_site
    site.check("mkdir -p sub; cd sub; umask 077; OLD=1 TZ=Asia/Tokyo sbatch --begin 2099-01-01 --wrap true")
    session = site.check("setsid -w sh -c 'echo $$; umask 002; TZ=UTC sbatch -Q --begin 2099-01-01 --wrap true'")
    old, new = site.jobs[-2:]
    assert (new.begin_time - old.begin_time, new.alloc_sid) == (9 * 3600, int(session))
    assert "OLD=1" not in new.environment and "SLURM_UMASK=0002" in new.environment
    assert new.work_dir == str(site.directory)


@thorough_only
@pytest.mark.parametrize(
    ("script", "status"),
    [
        ("squeue --no-such-option", 1),
        ("sbatch -v --wrap true", 0),
        ("squeue -t all > /dev/full", 1),
        (f"{LONG_LISTING} | head -c 1; exit ${{PIPESTATUS[0]}}", 141),
        pytest.param("squeue --no-such-option 2> /dev/full", 1, marks=thorough_only),
        pytest.param(f"{ONE_JOB} -u nobody-at-all,root 2>&1", 0, marks=thorough_only),
        pytest.param("mkdir gone; cd gone; rmdir ../gone; sbatch --wrap true", 255, marks=thorough_only),
        pytest.param("SLURM_EXIT_ERROR=9 sbatch missing.sh", 9, marks=thorough_only),
        pytest.param("echo n1 n2 | scontrol show hostlist", 0, marks=thorough_only),
        pytest.param("SLURM_CONF=/missing sinfo", 1, marks=thorough_only),
    ],
)
def test_output_and_status_are_those_of_a_fresh_process(shared_site, script, status):
    assert shared_site.compare(script)[2] == status
    assert shared_site.check(ONE_JOB) == "70000\n"


@thorough_only
def test_full_nonblocking_pipe_loses_no_output(shared_site):
    reader, writer = os.pipe2(os.O_NONBLOCK)
    os.set_blocking(reader, True)
    process = shared_site.spawn(LONG_LISTING, stdout=writer)
    wait_until(lambda: not select.select([], [writer], [], 0)[1])
    os.close(writer)
    with open(reader) as file:
        assert (file.read(), process.communicate()[1]) == (shared_site.check(LONG_LISTING), "")


@thorough_only
def test_command_knows_that_it_writes_to_a_terminal(shared_site):
    primary, secondary = pty.openpty()
    shared_site.spawn("scontrol show nodse", stdout=secondary, stderr=secondary).communicate()
    assert b"Did you mean" in os.read(primary, 1000) and "Did you mean" not in shared_site.run("scontrol show nodse")[1]
    os.close(primary), os.close(secondary)


@thorough_only
@pytest.mark.parametrize(
    ("script", "fallbacks"),
    [
        ("sbatch", 0),
        ("sbatch <(cat)", 1),
        ("sed '1a#SBATCH --export-file=5' | sbatch -v 5< /dev/null 2> >(grep -c 'end of defined')", 1),
        pytest.param("sbatch /dev/stdin", 1, marks=thorough_only),
        pytest.param("ln -sf /dev/fd/77 link; sbatch link 77<&0", 1, marks=thorough_only),
        pytest.param("rm -f fifo; mkfifo fifo; cat <&0 > fifo & sbatch fifo", 1, marks=thorough_only),
    ],
)
def test_script_from_a_pipe_is_submitted_once_and_whole(shared_site, script, fallbacks):
    before = len(shared_site.jobs)
    assert SUBMITTED in shared_site.compare(f"({script}) | sort", SCRIPT, fallbacks=fallbacks)[0]
    fresh, warm = shared_site.jobs[before:]
    assert warm.script == fresh.script and warm.script.endswith("\ntrue\n")


@thorough_only
@pytest.mark.parametrize(
    "script",
    [
        f"SLURM_JOB_ID=5 {ONE_JOB}",
        *(
            pytest.param(script, marks=thorough_only)
            for script in (
                f"FLURM_WARM=0 {ONE_JOB}",
                f"FLURM_NATIVE=0 {ONE_JOB}",
                f"LD_PRELOAD= {ONE_JOB}",
                f"{ONE_JOB} <&-",
                f"ulimit -t 100; {ONE_JOB}",
                f"{sys.executable} -c '{TRACE}' {ONE_JOB}",
                f"setpriv --no-new-privs {ONE_JOB}",
                f"cp /bin/sh slurmstepd; ./slurmstepd -c '{ONE_JOB}; true'",
            )
        ),
    ],
)
def test_no_warm_process_starts_in_a_job_or_in_doubt(site, script):
    assert (site.check(script), site.fallbacks, site.processes()) == ("70000\n", 1, [])


@thorough_only
@pytest.mark.parametrize("command", ["squeue -i 100", "sinfo -i 100", "sbatch --wait --wrap true", "scontrol"])
def test_long_command_gets_its_own_process_under_its_name(tmp_path, command):
    name = command.split()[0]
    with Site(tmp_path) as site:
        (site.bin / name).write_bytes(installed.client_program(name, "-EPXutf8"))
        process = site.spawn(f"exec {command}")
        process.stdout.read(1)
        assert Path(f"/proc/{process.pid}/exe").samefile(sys.executable)
        assert Path(f"/proc/{process.pid}/comm").read_text() == f"{name}\n"
        process.kill()
        process.communicate()
        assert len(site.jobs) == (name == "sbatch")


@thorough_only
@pytest.mark.parametrize(
    ("command", "kind"),
    [
        ("scancel 70000", MessageType.REQUEST_KILL_JOB),
        ("scontrol hold 70005", MessageType.REQUEST_UPDATE_JOB),
        pytest.param("flurm cancel 70000", MessageType.REQUEST_KILL_JOB, marks=thorough_only),
        pytest.param("flurm submit true", MessageType.REQUEST_SUBMIT_BATCH_JOB, marks=thorough_only),
        pytest.param("flurm data rm corpus", MessageType.REQUEST_FORWARD_DATA, marks=thorough_only),
        pytest.param("scontrol requeue 70000", MessageType.REQUEST_JOB_REQUEUE, marks=thorough_only),
        pytest.param("scontrol reconfigure", MessageType.REQUEST_RECONFIGURE, marks=thorough_only),
    ],
)
def test_change_is_not_repeated_if_the_worker_dies(site, command, kind):
    requests, error, status = site.kill_worker_at(kind, command)
    assert (requests, status, site.fallbacks) == (1, 1, 0) and "check whether it took effect" in error


@thorough_only
def test_query_is_repeated_if_the_worker_dies(site):
    assert (site.kill_worker_at(MessageType.REQUEST_NODE_INFO, "sinfo"), site.fallbacks) == ((2, "", 0), 1)


@thorough_only
def test_query_moves_to_a_fresh_process_if_one_of_its_threads_must_leave(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(SQUEUE_WITH_A_THREAD)
    with Site(tmp_path, "-PXutf8") as site:
        assert site.compare(f"PYTHONPATH={tmp_path} {ONE_JOB}", fallbacks=1) == ("70000\n", "", 0)


@thorough_only
def test_site_plugin_runs_in_a_fresh_process(site):
    (site.directory / "plugstack.conf").write_text("# No plugin.\n")
    assert site.compare("sbatch --wrap true")[0] == SUBMITTED
    (site.directory / "plugstack.conf").write_text("misspelled\nrequired /missing.so\n")
    assert site.compare("sbatch --wrap true", fallbacks=1)[1].count("misspelled") == 1


@thorough_only
def test_cli_filter_runs_in_a_fresh_process(site):
    with (site.directory / "slurm.conf").open("a") as file:
        file.write("CliFilterPlugins=lua\n")
    hooks = ("setup_defaults", "pre_submit", "post_submit")
    (site.directory / "cli_filter.lua").write_text("".join(f"function slurm_cli_{h}() return 0 end\n" for h in hooks))
    assert site.compare("sbatch --wrap true", fallbacks=1)[0] == SUBMITTED


@thorough_only
def test_stalled_command_delays_no_other_and_ends_with_its_launcher(site):
    for signum, status in ((signal.SIGINT, 130), (signal.SIGKILL, -signal.SIGKILL)):
        site.jobs.clear()
        process = site.start_stalled_submission()
        assert (site.check(ONE_JOB), site.fallbacks, len(site.workers())) == ("70000\n", 0, 2)
        process.send_signal(signum)
        assert (process.communicate(), process.returncode) == (("", ""), status)
        wait_until(lambda: len(site.workers()) == 1)


@thorough_only
def test_commands_beyond_the_last_worker_use_fresh_processes(site):
    site.check(ONE_JOB)
    stalled = []
    for _ in range(server.MAX_WORKERS):
        stalled.append(site.spawn(f"exec {LONG_LISTING}"))
        stalled[-1].stdout.read(1)
    assert (site.fallbacks, site.check(ONE_JOB), site.fallbacks) == (0, "70000\n", 1)
    assert len({process.stdout.read() for process in stalled}) == 1
    assert {process.communicate()[1] or process.returncode for process in stalled} == {0}


@thorough_only
def test_submission_is_not_repeated_if_the_worker_dies(site):
    process = site.start_stalled_submission()
    site.send_signal(signal.SIGKILL)
    assert "check squeue before you submit the job again" in process.communicate()[1]
    assert (process.returncode, len(site.jobs), site.fallbacks) == (1, 1, 0)


@thorough_only
def test_script_is_submitted_once_if_the_worker_dies_before_sending_it(site):
    process = site.spawn("exec sbatch")
    wait_until(lambda: "/memfd" in open_file_kinds(process.pid))
    wait_until(lambda: not site.send_signal(signal.SIGKILL))
    assert process.communicate(SCRIPT) == (SUBMITTED, "")
    assert ([job.script for job in site.jobs], site.fallbacks) == ([SCRIPT], 1)


@thorough_only
def test_interrupted_sbatch_does_not_submit_half_a_script(site):
    process = site.spawn("(echo '#!/bin/sh'; exec sleep 100) | sbatch", start_new_session=True)
    wait_until(site.workers)
    os.killpg(process.pid, signal.SIGTERM)
    process.communicate()
    assert (site.check(ONE_JOB), site.jobs) == ("70000\n", [])


@thorough_only
@pytest.mark.parametrize("frozen", [Launchers.servers, Launchers.workers])
def test_frozen_process_is_bypassed_and_does_not_submit_later(site, frozen):
    site.check(ONE_JOB)
    (process,) = frozen(site)
    process.suspend()
    wait_until(lambda: process.status() == "stopped")
    assert (site.check("sbatch --wrap true"), site.fallbacks) == (SUBMITTED, 1)
    process.resume()
    assert (site.check(ONE_JOB), site.fallbacks) == ("70000\n", 1)
    wait_until(lambda: all(each.status() == "sleeping" for each in site.processes()))
    assert len(site.jobs) == 1


@thorough_only
def test_changed_configuration_applies_to_the_next_command(site):
    site.check(ONE_JOB)
    (site.directory / "slurm.conf").write_text("ClusterName=other\nSlurmctldPort=none\n")
    assert site.compare(ONE_JOB)[2] == 1


@thorough_only
@pytest.mark.parametrize("is_in_place", [False, True])
def test_new_release_replaces_the_warm_process(tmp_path, is_in_place):
    shutil.copytree(Path(flurm.__file__).parent, tmp_path / "release/flurm")
    version = tmp_path / "release/flurm/client/version.py"
    with Site(tmp_path, "-BPXutf8") as site:
        site.env["PYTHONPATH"] = str(tmp_path / "release")
        site.check("squeue -V")
        (old,) = site.servers()
        if not is_in_place:
            version.unlink()
        version.write_text("VERSION_TEXT = 'newer'\n")
        if is_in_place:
            wait_until(lambda: site.check("squeue -V") == "newer\n")
        assert site.check("squeue -V") == "newer\n"
        wait_until(lambda: old not in site.servers())
        assert (site.check("squeue -V"), site.fallbacks, len(site.servers())) == ("newer\n", 1, 1)


@thorough_only
def test_command_works_with_a_release_that_has_no_warm_process(tmp_path):
    shutil.copytree(Path(flurm.__file__).parent, tmp_path / "release/flurm")
    (tmp_path / "release/flurm/cli/warm/__main__.py").write_text("raise ImportError")
    with Site(tmp_path, "-BPXutf8") as site:
        assert (site.check(f"PYTHONPATH=$PWD/release {ONE_JOB}"), site.fallbacks) == ("70000\n", 1)


@thorough_only
def test_warm_process_exits_when_idle(site):
    assert (site.check(f"FLURM_WARM=1 {ONE_JOB}"), site.fallbacks) == ("70000\n", 0)
    wait_until(lambda: not site.processes())


@thorough_only
def test_user_has_a_limited_number_of_warm_processes(site):
    site.check("for n in {100..108}; do (ulimit -Sn $n; squeue -V); done")
    assert (len(site.servers()), site.fallbacks) == (8, 1)


@thorough_only
def test_simultaneous_first_commands_start_one_server_and_submit_once_each(site):
    assert site.check("for n in {1..6}; do sbatch -J $n --wrap true & done; wait") == SUBMITTED * 6
    assert (sorted(job.name for job in site.jobs), len(site.servers())) == (list("123456"), 1)


@thorough_only
def test_flurm_script_hands_queries_over(site):
    script = Path(sys.executable).with_name("flurm")
    assert site.check(f"{script} {ONE_JOB}; {script} queue -h -j 70000 -o %i") == "70000\n" * 2
    assert len(site.workers()) == 1
    site.check(f"unset LANG; {script} sbatch --wrap true")
    assert not [entry for entry in site.jobs[0].environment if entry.startswith("LC_CTYPE")]


def test_installed_launcher_is_recognized_and_needs_no_compiler(tmp_path, monkeypatch):
    (tmp_path / "squeue").write_bytes(program := installed.client_program("squeue", "-P"))
    assert program.startswith(b"\x7fELF") and not installed.is_foreign_program(tmp_path / "squeue")
    assert installed.client_program("srun", "-P").startswith(b"#!")
    with monkeypatch.context() as patch:
        patch.setattr(installed, "needed_library_path", lambda: ["/opt/python/lib"])
        assert installed.client_program("squeue", "-P").startswith(b"#!")
    monkeypatch.setattr(native_launcher, "PROGRAM", str(tmp_path / "missing"))
    assert installed.client_program("squeue", "-P").startswith(b"#!")


def test_commands_do_not_use_the_standard_descriptors_directly():
    direct_use = re.compile(r"\b(write_all|os\.(write|read|isatty|get_terminal_size))\(|\bsys\.__std")
    root = Path(flurm.__file__).with_name("client")
    users = {str(path.relative_to(root)) for path in root.rglob("*.py") if direct_use.search(path.read_text())}
    never_warm = (
        "salloc/",
        "srun_proxy.py",
        "sattach/",
        "srun/",
        "steps/streams.py",
        "steps/terminal.py",
        "sync/__main__.py",
    )
    assert {name for name in users if not name.startswith(never_warm)} == {"caller.py"}


LIST_STATE = """
import sys
from flurm.cli.group import group
from flurm.cli.main import dispatch
from flurm.client.native_launcher import COMMANDS
from flurm.cli.warm.worker import HOST_CACHES
def measure():
    return {
        f"{name}.{attribute}": value.cache_info().currsize if hasattr(value, "cache_info") else len(value)
        for name, module in list(sys.modules.items()) if name.startswith(("flurm", "protocol"))
        for attribute, value in vars(module).items()
        if type(value) in (dict, list, set) or getattr(value, "__module__", 0) == name and hasattr(value, "cache_info")
    }
for command in sys.argv[1:]:
    name = command.split()[0]
    __import__(f"flurm.client.{name}.command") if name in COMMANDS else group.get_command(None, name)
before = measure()
for command in sys.argv[1:]:
    dispatch(command.split())
print(*(name for name, size in measure().items() if size != before.get(name, size)))
"""
PURE_CACHES = (
    "protocol.",
    "flurm.slurm.sanitize.",
    "flurm.config.machine._topology_of",
    "flurm.net.gateway_client.trust_only",
    "flurm.slurm.state_names.",
)
"""These depend only on their keys."""


@thorough_only
def test_worker_clears_every_cache_that_depends_on_the_host(tmp_path):
    commands = [
        "sbatch -H --wrap true",
        "squeue --me -o %u%g",
        "sinfo",
        "scontrol show job",
        "sprio",
        "sshare",
        "sacct",
        "sacctmgr show user",
        *("submit --hold true", "show 1", "why 1", "logs 1", "history", "gpus", "status", "stats", "plan", "cancel 1"),
    ]
    with running_controller(tmp_path, embedded_node=True):
        env = os.environ | {"FLURM_CONF": str(tmp_path / "state/slurm.conf")}
        argv = [sys.executable, "-c", LIST_STATE, *commands]
        output = subprocess.run(argv, env=env, capture_output=True, text=True, check=True).stdout
    changed = {name for name in output.splitlines()[-1].split() if not name.startswith(PURE_CACHES)}
    assert "flurm.client.formatting.user_name" in changed
    assert changed <= {f"{module}.{name}" for module, names in worker.HOST_CACHES.items() for name in names}
