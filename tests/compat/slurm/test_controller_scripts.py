"""Controller prologs, epilogs, mail, triggers and reboots, with Debian's clients and slurmd.

The expected environments and mail subjects were observed with slurmctld 22.05, and for three variables with 24.11.
"""

import re
import shutil
import time
from collections.abc import Iterator

import pytest

from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmDaemons, spawn_daemon, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import (
    kill_slurmd,
    start_real_slurmd,
    submit,
    wait_for_file_text,
    wait_for_job_state,
    wait_for_node_state,
)
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

OUT = f"{CLUSTER_DIR}/out"
PROGRAM = """\
#!/bin/bash
kind=$(basename $0 .sh)
{{ for word in "$@"; do echo "arg=$word"; done; env; }} > {out}/new.$$
mv {out}/new.$$ {out}/$kind.${{SLURM_JOB_ID:-none}}.$(date +%s%N)
while [ -e {out}/hold-$kind ]; do echo $$ > {out}/held-$kind; sleep 0.05; done
[ ! -e {out}/fail-$kind ]
"""
CONF = slurm_conf().replace(
    "MailProg=/bin/true",
    "".join(
        f"{line}\n"
        for line in (
            f"MailProg={CLUSTER_DIR}/mail.sh",
            "MailDomain=example.org",
            f"PrologSlurmctld={CLUSTER_DIR}/prolog.sh",
            f"EpilogSlurmctld={CLUSTER_DIR}/epilog.sh",
            f"RebootProgram={CLUSTER_DIR}/reboot.sh",
        )
    ),
)
JOB_ENV = {
    "SLURM_CLUSTER_NAME": "testc", "SLURM_JOB_ACCOUNT": "acc", "SLURM_JOB_COMMENT": "a comment",
    "SLURM_JOB_CONSTRAINTS": "fast", "SLURM_JOB_CPUS_PER_NODE": "2", "SLURM_JOB_GID": "1001",
    "SLURM_JOB_GROUP": "alice", "SLURM_JOB_NAME": "hello", "SLURM_JOB_NODELIST": "n1", "SLURM_JOB_NUM_NODES": "1",
    "SLURM_JOB_OVERSUBSCRIBE": "OK", "SLURM_JOB_PARTITION": "debug", "SLURM_JOB_RESTART_COUNT": "0",
    "SLURM_JOB_STDIN": "/dev/null", "SLURM_JOB_UID": "1001", "SLURM_JOB_USER": "alice",
    "SLURM_JOB_WORK_DIR": "/mnt/alice", "SLURM_JOB_EXCLUSIVE": "NO",
}  # fmt: skip
JOB_END_ENV = {"SLURM_JOB_DERIVED_EC": "0", "SLURM_JOB_EXIT_CODE": "768", "SLURM_JOB_EXIT_CODE2": "3:0"}
HELLO_OPTIONS = "-J hello --comment='a comment' -C fast -A acc -n2"


@pytest.fixture(scope="module")
def flurm() -> Iterator[tuple[Sandbox, FlurmDaemons]]:
    """Start a FLURM controller with flurmd on n1 and n2 and a real slurmd on n3."""
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    with Sandbox() as box:
        box.run(f"mkdir -m 777 {OUT}")
        for name in ("mail", "prolog", "epilog", "reboot", "trigger"):
            box.write(f"{CLUSTER_DIR}/{name}.sh", PROGRAM.format(out=OUT), mode=0o755)
        daemons = start_flurm(box, CONF, nodes=("n1", "n2"))
        start_real_slurmd(box, "n3", CONF)
        for node in ("n1", "n2", "n3"):
            wait_for_node_state(box, node)
        yield box, daemons


@pytest.fixture
def sandbox(flurm: tuple[Sandbox, FlurmDaemons]) -> Iterator[Sandbox]:
    yield flurm[0]
    flurm[0].run(f"rm -f {OUT}/*")


def wait_for_calls(sandbox: Sandbox, kind: str, count: int = 1) -> list[tuple[list[str], dict[str, str]]]:
    """Wait until a script has run `count` times; return the arguments and SLURM_ variables of each run."""
    deadline = time.monotonic() + 20
    while len(names := sandbox.run(f"cd {OUT}; ls | grep '^{kind}\\.'").stdout.split()) < count:
        assert time.monotonic() < deadline, (kind, names, sandbox.run(f"ls {OUT}").stdout)
        time.sleep(0.05)
    invocations = []
    for name in sorted(names, key=lambda name: name.rpartition(".")[2]):
        pairs = [line.partition("=") for line in sandbox.read(f"{OUT}/{name}").splitlines()]
        args = [value for key, _, value in pairs if key == "arg"]
        variables = {key: value for key, _, value in pairs if key.startswith("SLURM_")}
        if "SLURM_JOB_ID" in variables:
            start_s, end_s = (int(variables.pop(f"SLURM_JOB_{which}_TIME")) for which in ("START", "END"))
            assert start_s <= end_s
        invocations.append((args, variables))
    return invocations


@pytest.mark.keys("PrologSlurmctld", "EpilogSlurmctld")
def test_job_is_configuring_during_prolog_and_completing_during_epilog(sandbox: Sandbox) -> None:
    sandbox.run(f"touch {OUT}/hold-prolog {OUT}/hold-epilog")
    job = submit(sandbox, HELLO_OPTIONS, "exit 3")
    wait_for_job_state(sandbox, job, "CONFIGURING")
    ids = {"SLURM_JOB_ID": job, "SLURM_JOBID": job}
    (prolog,) = wait_for_calls(sandbox, "prolog")
    assert prolog == ([], {**JOB_ENV, **ids, "SLURM_SCRIPT_CONTEXT": "prolog_slurmctld"})
    sandbox.run(f"rm {OUT}/hold-prolog")
    wait_for_job_state(sandbox, job, "COMPLETING")
    wait_for_node_state(sandbox, "n1")
    (epilog,) = wait_for_calls(sandbox, "epilog")
    assert epilog == ([], {**JOB_ENV, **ids, **JOB_END_ENV, "SLURM_SCRIPT_CONTEXT": "epilog_slurmctld"})
    sandbox.run(f"rm {OUT}/hold-epilog")
    wait_for_job_state(sandbox, job, "FAILED")


def test_failed_prolog_requeues_job_or_cancels_no_requeue_job(sandbox: Sandbox) -> None:
    sandbox.run(f"touch {OUT}/fail-prolog")
    job = submit(sandbox, "-w n3", "true")
    no_requeue_job = submit(sandbox, "--no-requeue", "true")
    wait_for_job_state(sandbox, no_requeue_job, "CANCELLED")
    deadline = time.monotonic() + 20
    while "Reason=BeginTime" not in (output := sandbox.run(f"scontrol show job {job}").stdout):
        assert time.monotonic() < deadline, output
        time.sleep(0.05)
    assert "Restarts=1" in output
    assert sandbox.run(f"scancel {job}").exit == 0


def test_cancelling_job_kills_its_prolog(sandbox: Sandbox) -> None:
    sandbox.run(f"touch {OUT}/hold-prolog")
    job = submit(sandbox, "-w n3", "true")
    pid = wait_for_file_text(sandbox, f"{OUT}/held-prolog", "\n").strip()
    assert sandbox.run(f"scancel {job}", "alice").exit == 0
    wait_for_job_state(sandbox, job, "CANCELLED")
    deadline = time.monotonic() + 10
    while sandbox.run(f"kill -0 {pid}").exit == 0:
        assert time.monotonic() < deadline
        time.sleep(0.05)
    wait_for_node_state(sandbox, "n3")


@pytest.mark.keys("MailProg", "MailDomain")
def test_mail_subject_and_environment_match_slurm(sandbox: Sandbox) -> None:
    job = submit(sandbox, f"{HELLO_OPTIONS} --mail-type=ALL", "exit 3")
    wait_for_job_state(sandbox, job, "FAILED")
    (begin_args, begin_env), (end_args, end_env) = wait_for_calls(sandbox, "mail", 2)
    ids = {"SLURM_JOB_ID": job, "SLURM_JOBID": job}
    queued = begin_env["SLURM_JOB_QUEUED_TIME"]
    assert begin_args == ["-s", f"Slurm Job_id={job} Name=hello Began, Queued time {queued}", "alice@example.org"]
    mail_env = {"SLURM_JOB_MAIL_TYPE": "Began", "SLURM_JOB_STATE": "RUNNING", "SLURM_JOB_QUEUED_TIME": queued}
    assert begin_env == {**JOB_ENV, **ids, **mail_env}
    run = end_env["SLURM_JOB_RUN_TIME"]
    assert end_args[1] == f"Slurm Job_id={job} Name=hello Failed, Run time {run}, FAILED, ExitCode 3"
    mail_env = {"SLURM_JOB_MAIL_TYPE": "Failed", "SLURM_JOB_STATE": "FAILED", "SLURM_JOB_RUN_TIME": run}
    assert end_env == {**JOB_ENV, **ids, **JOB_END_ENV, **mail_env, "SLURM_JOB_EXIT_CODE_MAX": "3"}
    assert (
        "MailUser=alice@example.org MailType=INVALID_DEPEND,BEGIN,END" in sandbox.run(f"scontrol show job {job}").stdout
    )


def test_command_or_file_as_mail_recipient_is_rejected_and_logged(sandbox: Sandbox) -> None:
    for recipient in ("|touch /tmp/x", "/etc/motd", "$'bob\\n-x'"):
        quoted = recipient if recipient.startswith("$") else f"'{recipient}'"
        wait_for_job_state(sandbox, submit(sandbox, f"--mail-type=END --mail-user={quoted}", "true"), "COMPLETED")
    job = submit(sandbox, "-J $'a\\nBcc: alice' --mail-type=END --mail-user=bob", "true")
    ((args, _),) = wait_for_calls(sandbox, "mail")
    assert args[1].startswith(f"Slurm Job_id={job} Name=a Bcc: alice Ended") and args[2] == "bob"
    assert "'|touch /tmp/x' is neither a user name nor an email address" in sandbox.read("/mnt/cluster/flurm.out.log")


def test_array_sends_one_mail_and_prologs_get_task_ids(sandbox: Sandbox) -> None:
    array = submit(sandbox, "-J arr -a 1-2 --mail-type=END,FAIL --mail-user=bob@x.org", "exit 1")
    wait_for_job_state(sandbox, array, "FAILED\nFAILED")
    ((args, _),) = wait_for_calls(sandbox, "mail")
    subject = f"Slurm Array Summary Job_id={array}_* ({array}) Name=arr Failed, FAILED, ExitCode [1-1]"
    assert args == ["-s", subject, "bob@x.org"]
    tasks = sorted(variables["SLURM_ARRAY_TASK_ID"] for _, variables in wait_for_calls(sandbox, "prolog", 2))
    assert tasks == ["1", "2"]


def strigger(sandbox: Sandbox, options: str, user: str = "root") -> str:
    result = sandbox.run(f"strigger {options}", user)
    return result.stdout + result.stderr


def test_triggers_are_set_listed_cleared_and_fired(sandbox: Sandbox) -> None:
    program = f"--set --program='{CLUSTER_DIR}/trigger.sh an argument'"
    assert strigger(sandbox, f"{program} --node --down", "alice") == "slurm_set_trigger: Access/permission denied\n"
    assert strigger(sandbox, f"{program} --node=nope --down") == "slurm_set_trigger: Invalid node name specified\n"
    assert strigger(sandbox, f"{program} --jobid=9 --fini") == "slurm_set_trigger: Invalid job id specified\n"
    assert strigger(sandbox, f"{program} --node=n1,n2 --down") == ""
    assert strigger(sandbox, f"{program} --node=n1,n2 --down") == "slurm_set_trigger: Duplicate event trigger\n"
    assert strigger(sandbox, f"{program} --node --idle --offset=3600 --flags=PERM") == ""
    header, first, second = strigger(sandbox, "--get").splitlines()
    assert header.split()[0] == "TRIG_ID"
    expected = ["node", "n1,n2", "down", "0", "root", f"{CLUSTER_DIR}/trigger.sh", "an", "argument"]
    assert first.split()[1:] == expected
    assert second.split()[1:7] == ["node", "*", "idle", "3600", "root", "PERM"]
    trigger_id = second.split()[0]
    assert strigger(sandbox, f"--clear --id={trigger_id}", "alice") == "slurm_clear_trigger: Access/permission denied\n"
    assert strigger(sandbox, f"--clear --id={trigger_id}") == ""
    assert strigger(sandbox, f"--clear --id={trigger_id}") == "slurm_clear_trigger: No such process\n"
    for node in ("n3", "n1", "n2"):
        sandbox.run(f"scontrol update nodename={node} state=down reason=x")
    ((args, _),) = wait_for_calls(sandbox, "trigger")
    assert args == ["an", "argument", "n[1-2]"]
    assert strigger(sandbox, "--get") == ""
    sandbox.run("scontrol update nodename=n[1-3] state=resume")
    for node in ("n1", "n2", "n3"):
        wait_for_node_state(sandbox, node)


def test_flurm_scontrol_requests_and_cancels_reboot(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-w n2", "sleep 600")
    wait_for_job_state(sandbox, job, "RUNNING")
    scontrol = f"FLURM_CONF={CLUSTER_DIR}/flurm.toml {PROGRAMS}/flurm scontrol"
    result = sandbox.run(f"{scontrol} reboot ASAP nextstate=down reason=Fans n2 && scontrol show node n2")
    assert all(text in result.stdout for text in ("DRAIN+REBOOT_REQUESTED", "NextState=DOWN", "Reason=Fans")), result
    assert "State=MIXED " in sandbox.run(f"{scontrol} cancel_reboot n2; scontrol show node n2; scancel {job}").stdout
    wait_for_node_state(sandbox, "n2")


@pytest.mark.keys("RebootProgram")
def test_node_reboots_after_its_job_and_resumes(sandbox: Sandbox) -> None:
    job = submit(sandbox, "-w n3", f"touch {OUT}/runs; while [ -e {OUT}/runs ]; do sleep 0.05; done")
    wait_for_job_state(sandbox, job, "RUNNING")
    refused = sandbox.run("scontrol reboot n3", "alice")
    assert (refused.exit, refused.stderr) == (1, "scontrol_reboot_nodes error: Permission denied\n")
    assert sandbox.run("scontrol reboot asap nextstate=resume reason='new kernel' n3").exit == 0
    output = sandbox.run("sinfo -h -n n3 -p debug -o '%T %t %E'; scontrol show node n3").stdout
    assert output.startswith("draining@ drng@ new kernel\n")
    assert "State=MIXED+DRAIN+REBOOT_REQUESTED" in output
    assert "NextState=RESUME" in output
    deadline = time.monotonic() + 20
    while sandbox.run(f"rm {OUT}/runs").exit:
        assert time.monotonic() < deadline
    wait_for_node_state(sandbox, "n3", "reboot^")
    wait_for_calls(sandbox, "reboot")
    assert "State=DOWN+DRAIN+REBOOT_ISSUED" in sandbox.run("scontrol show node n3").stdout
    refused = sandbox.run("scontrol cancel_reboot n3")
    assert (refused.exit, refused.stderr) == (1, "slurm_update error: Invalid node state specified\n")
    kill_slurmd(sandbox, "n3")
    issued_s = int(time.time())
    while int(time.time()) == issued_s:  # Boot times have a resolution of one second.
        time.sleep(0.05)
    sandbox.spawn(["slurmd", "-D", "-b", "-N", "n3"], f"{CLUSTER_DIR}/real-n3.out.log")
    wait_for_node_state(sandbox, "n3")
    assert "Reason=" not in sandbox.run("scontrol show node n3").stdout


def test_prolog_dies_with_controller_and_reruns_after_restart(flurm: tuple[Sandbox, FlurmDaemons]) -> None:
    sandbox, daemons = flurm
    sandbox.run(f"rm -f {OUT}/*; touch {OUT}/hold-prolog")
    job = submit(sandbox, "-w n1", "true")
    pid = wait_for_file_text(sandbox, f"{OUT}/held-prolog", "\n").strip()
    controller = re.search(r"^\d+", sandbox.run("pgrep -f 'flurm foreground'").stdout)
    assert controller is not None
    assert sandbox.run(f"kill -KILL {controller[0]}").exit == 0
    daemons.controller.wait(10)
    deadline = time.monotonic() + 10
    while sandbox.run(f"kill -0 {pid}").exit == 0:
        assert time.monotonic() < deadline
        time.sleep(0.05)
    sandbox.run(f"rm {OUT}/hold-prolog")
    daemons.controller = spawn_daemon(sandbox, "flurm")
    wait_for_job_state(sandbox, job, "COMPLETED", timeout_s=40)
    assert [variables["SLURM_JOB_ID"] for _, variables in wait_for_calls(sandbox, "prolog", 2)] == [job, job]
