"""Tests for job mail. The expected subjects were observed from slurmctld 22.05."""

from collections import Counter

import pytest

from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.jobs.timers import find_due_work
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.enums import MailType as M
from flurm.core.records.jobs import Job
from flurm.core.scripts.mail import sanitize_mail_args
from flurm.core.scripts.prolog_epilog import MAIL, MAX_MAILS_PER_USER, TRIGGER, queue_program, remove_program
from tests.support.call_count import count_calls
from tests.support.core.world import World, spec_and_script

MAIL_ALL = int(M.BEGIN | M.END | M.FAIL | M.REQUEUE | M.STAGE_OUT | M.INVALID_DEPEND)


def make_world():
    return World(settings=Settings(default_memory_per_cpu_mib=100, requeue_delay_s=0, mail_program="/bin/mail"))


def take_subjects(world):
    """Mark all queued mail as sent and return the subjects."""
    mails = [world.cluster.programs[number] for number in sorted(world.cluster.programs)]
    for mail in mails:
        assert mail.arguments[0] == "-s"
        assert mail.arguments[2] == "alice@example.org"
        world.do(c.ProgramDone(now_s=world.now_s, id=mail.id))
    return [mail.arguments[1] for mail in mails]


def start_with_mail(world, mail_type=MAIL_ALL, **options):
    return world.start(name="hello", mail_type=mail_type, mail_user="alice@example.org", **options)


def submit_with_mail(world, mail_type=MAIL_ALL, **options):
    return world.submit(name="hello", mail_type=mail_type, mail_user="alice@example.org", **options)


@pytest.mark.parametrize(
    "recipient",
    [
        "alice",
        "alice,bob@example.org",
        "o'brien+jobs@mail.example.org",
        "SITE\\alice",
        "jörg",
        "1001",
        "root@[10.0.0.1]",
        "alice, bob@example.org",
        "alice@example.org bob@example.org",
        "Alice B. <alice@example.org>",
        "<alice@example.org>",
    ],
)
def test_valid_recipient_is_accepted(recipient):
    assert sanitize_mail_args(("-s", "hello", recipient)) == ("-s", "hello", recipient)


@pytest.mark.parametrize(
    "recipient",
    [
        "",
        "-x",
        "|touch /tmp/x",
        "bob,|id",
        "/etc/motd",
        "+folder",
        "~alice",
        "a\nb",
        "bob\n",
        "a b",
        "a;id",
        "$(id)",
        "@",
        "a@b@c",
        "alice -bbob",
        "alice@example.org -bbob@example.org",
        " -x",
        "<-x@example.org>",
        '"-x"@example.org',
    ],
)
def test_unsafe_recipient_is_rejected(recipient):
    assert sanitize_mail_args(("-s", "hello", recipient)) is None


def test_job_name_cannot_inject_mail_header():
    assert sanitize_mail_args(("-s", "Name=a\r\nBcc: bob Began", "alice")) == ("-s", "Name=a Bcc: bob Began", "alice")


def test_begin_and_end_mail():
    world = make_world()
    job_id = submit_with_mail(world)
    world.now_s += 61
    world.schedule()
    assert take_subjects(world) == [f"Slurm Job_id={job_id} Name=hello Began, Queued time 00:01:01"]
    world.now_s += 3600
    world.end(job_id)
    assert take_subjects(world) == [f"Slurm Job_id={job_id} Name=hello Ended, Run time 01:00:00, COMPLETED, ExitCode 0"]


def test_mail_program_gets_job_status_in_environment():
    world = make_world()
    job_id = start_with_mail(world, mail_type=int(M.FAIL))
    world.now_s += 3
    world.end(job_id, 3 << 8)
    assert dict(world.cluster.programs[1].variables) == {
        "SLURM_JOB_MAIL_TYPE": "Failed", "SLURM_JOB_STATE": "FAILED", "SLURM_JOB_DERIVED_EC": "0",
        "SLURM_JOB_EXIT_CODE": "768", "SLURM_JOB_EXIT_CODE2": "3:0", "SLURM_JOB_EXIT_CODE_MAX": "3",
        "SLURM_JOB_RUN_TIME": "00:00:03",
    }  # fmt: skip
    assert take_subjects(world) == [f"Slurm Job_id={job_id} Name=hello Failed, Run time 00:00:03, FAILED, ExitCode 3"]


def test_a_job_that_was_killed_has_no_exit_code_in_its_mail():
    world = make_world()
    job_id = start_with_mail(world, mail_type=int(M.FAIL))
    world.end(job_id, 9)
    assert take_subjects(world) == [f"Slurm Job_id={job_id} Name=hello Failed, Run time 00:00:00, FAILED"]


def test_end_mail_is_also_sent_on_failure():
    world = make_world()
    world.end(job_id := start_with_mail(world, mail_type=int(M.END)), 3 << 8)
    assert take_subjects(world) == [f"Slurm Job_id={job_id} Name=hello Ended, Run time 00:00:00, FAILED, ExitCode 3"]
    submit_with_mail(world, mail_type=int(M.END), array="1")
    world.end(*world.schedule(), 256)
    assert [subject.partition("hello ")[2] for subject in take_subjects(world)] == ["Ended, FAILED, ExitCode [1-1]"]


def test_cancellation_sends_end_mail_but_not_fail_mail():
    world = make_world()
    world.kill(start_with_mail(world, mail_type=int(M.FAIL)))
    assert take_subjects(world) == []
    job_id = start_with_mail(world, mail_type=int(M.END | M.FAIL))
    world.kill(job_id)
    assert take_subjects(world) == [f"Slurm Job_id={job_id} Name=hello Ended, Run time 00:00:00, CANCELLED, ExitCode 0"]


def test_cancelling_pending_job_sends_end_mail():
    world = make_world()
    job_id = submit_with_mail(world, hold=True)
    world.kill(job_id)
    assert take_subjects(world) == [f"Slurm Job_id={job_id} Name=hello Ended, Run time 00:00:00, CANCELLED, ExitCode 0"]


def test_requeue_mail_includes_run_time():
    world = make_world()
    job_id = start_with_mail(world, mail_type=int(M.REQUEUE))
    world.now_s += 7
    world.requeue(job_id)
    assert take_subjects(world) == [f"Slurm Job_id={job_id} Name=hello Requeued, Run time 00:00:07"]


def test_invalid_dependency_mail_is_sent_once():
    world = make_world()
    first = world.start()
    before = submit_with_mail(world, dependency=f"afterok:{first}")
    world.end(first, 256)
    after = submit_with_mail(world, dependency=f"afterok:{first}")
    world.do(c.WakeJobs(now_s=world.now_s))
    assert take_subjects(world) == [
        f"Slurm Job_id={number} Name=hello Invalid dependency" for number in (before, after)
    ]


def test_invalid_dependency_of_array_sends_summary_mail():
    world = make_world()
    first = world.start()
    array_id = submit_with_mail(world, array="1-3", dependency=f"afterok:{first}")
    world.end(first, 256)
    world.do(c.WakeJobs(now_s=world.now_s))
    assert take_subjects(world) == [
        f"Slurm Array Summary Job_id={array_id}_* ({array_id}) Name=hello Invalid dependency"
    ]


def test_time_limit_mail_is_sent_at_each_threshold():
    world = make_world()
    kinds = int(M.TIME_50 | M.TIME_80 | M.TIME_90 | M.TIME_100)
    job_id = start_with_mail(world, mail_type=kinds, time_limit_min=10)
    subjects = []
    for _ in range(10):
        world.now_s += 60
        due_actions = find_due_work(world.cluster, world.now_s)
        if due_actions.reminders:
            world.do(c.SendTimeLimitWarnings(now_s=world.now_s, ids=due_actions.reminders))
        if due_actions.timed_out:
            world.do(c.ExpireJobs(now_s=world.now_s, ids=due_actions.timed_out))
        subjects += take_subjects(world)
    prefix = f"Slurm Job_id={job_id} Name=hello Reached"
    assert subjects == [
        f"{prefix} 50% of time limit, Run time 00:05:00", f"{prefix} 80% of time limit, Run time 00:08:00",
        f"{prefix} 90% of time limit, Run time 00:09:00", f"{prefix} time limit, Run time 00:10:00",
    ]  # fmt: skip


def array_end_summary(statuses):
    """Run an array whose tasks end with `statuses` and return its final subject after the job name."""
    world = make_world()
    array_id = submit_with_mail(world, array=f"1-{len(statuses)}")
    world.schedule()
    assert take_subjects(world) == [f"Slurm Array Summary Job_id={array_id}_* ({array_id}) Name=hello Began"]
    for job_id, status in zip(sorted(world.cluster.active), statuses, strict=True):
        world.end(job_id, status)
    (subject,) = take_subjects(world)
    return subject.partition("Name=hello ")[2]


def test_array_summary_combines_task_exit_statuses():
    assert array_end_summary([0, 0]) == "Ended, COMPLETED, ExitCode [0-0]"
    assert array_end_summary([0, 256]) == "Failed, Mixed, ExitCode [0-1]"
    assert array_end_summary([256, 512, 768]) == "Failed, FAILED, ExitCode [1-3]"
    assert array_end_summary([1, 2]) == "Ended, Mixed, MaxSignal [2]"


def test_timed_out_array_is_not_reported_as_completed():
    world = make_world()
    submit_with_mail(world, array="1-2")
    world.schedule()
    world.do(c.ExpireJobs(tuple(world.cluster.active), now_s=world.now_s))
    assert take_subjects(world)[-1].endswith(" Ended, Mixed, MaxSignal [9]")


@pytest.mark.parametrize(
    ("mail_type", "expected"),
    [
        (M.END | M.REQUEUE, ["Ended, COMPLETED, ExitCode [0-0], with requeued tasks", "Requeued"]),
        (M.REQUEUE, ["Requeued"]),
    ],
)
def test_requeued_tasks_are_reported_once_at_array_end(mail_type, expected):
    world = make_world()
    array_id = submit_with_mail(world, mail_type=int(mail_type), array="1-2")
    world.schedule()
    tasks = sorted(world.cluster.active)
    world.requeue(array_id)
    assert take_subjects(world) == []
    for job_id in tasks:
        world.finish_epilogs(job_id)
    world.schedule()
    for job_id in tasks:
        world.end(job_id)
    assert take_subjects(world) == [
        f"Slurm Array Summary Job_id={array_id}_* ({array_id}) Name=hello {subject}" for subject in expected
    ]


def test_array_tasks_option_sends_mail_for_each_requeue():
    world = make_world()
    array_id = submit_with_mail(world, mail_type=int(M.REQUEUE | M.ARRAY_TASKS), array="1-2")
    world.schedule()
    world.requeue(array_id)
    assert [subject.split()[2] for subject in take_subjects(world)] == ["Task", "Task"]


def start_and_suspend(world, mail_type):
    """Run a job for a minute, leave it suspended for an hour and return its ID."""
    job_id = start_with_mail(world, mail_type=int(mail_type), time_limit_min=10)
    world.now_s += 60
    assert world.do(c.SuspendJob(0, Target(job_id), now_s=world.now_s))
    world.now_s += 3600
    return job_id


def test_run_time_excludes_suspension():
    world = make_world()
    world.kill(start_and_suspend(world, M.END))
    assert "Run time 00:01:00" in take_subjects(world)[0]


def test_time_limit_thresholds_exclude_suspension():
    world = make_world()
    job_id = start_and_suspend(world, M.TIME_50)
    world.do(c.SuspendJob(0, Target(job_id), resumes=True, now_s=world.now_s))
    assert [find_due_work(world.cluster, world.now_s + offset_s).reminders for offset_s in (239, 240)] == [
        (),
        (job_id,),
    ]
    world.do(c.SendTimeLimitWarnings(ids=(job_id,), now_s=world.now_s + 240))
    assert take_subjects(world)[0].endswith("50% of time limit, Run time 00:05:00")


def test_hetjob_sends_mail_only_for_first_component():
    world = make_world()
    component = c.SubmitJob(world.job(submit_with_mail(world, mail_type=0)).spec, now_s=world.now_s)
    leader = world.do(component.with_(other_components=(component,))).job_id
    world.update(leader, mail_type=int(M.END))
    world.kill(leader)
    assert len(take_subjects(world)) == 1


def test_array_tasks_option_sends_mail_per_task():
    world = make_world()
    array_id = submit_with_mail(world, mail_type=MAIL_ALL | int(M.ARRAY_TASKS), array="7,8")
    world.schedule()
    first, second = sorted(world.cluster.active, reverse=True)
    assert sorted(take_subjects(world)) == [
        f"Slurm Array Task Job_id={array_id}_7 ({first}) Name=hello Began, Queued time 00:00:00",
        f"Slurm Array Task Job_id={array_id}_8 ({second}) Name=hello Began, Queued time 00:00:00",
    ]


def test_no_mail_without_mail_type():
    world = make_world()
    world.end(start_with_mail(world, mail_type=0), 256)
    assert take_subjects(world) == []


def test_recipient_that_looks_like_option_gets_no_mail():
    world = make_world()
    world.end(world.start(mail_type=MAIL_ALL, mail_user="-A/etc/shadow"))
    assert not world.cluster.programs


def test_per_user_mail_limit_does_not_affect_other_users_or_triggers():
    cluster = Cluster()
    jobs = {
        user: Job(id=user, **spec_and_script(name="x", user_id=user, group_id=user), partition="all") for user in (1, 2)
    }
    for _ in range(MAX_MAILS_PER_USER + 1):
        cluster = queue_program(cluster, MAIL, ("/bin/mail",), 0, job=jobs[1])
    cluster = queue_program(cluster, MAIL, ("/bin/mail",), 0, job=jobs[2])
    cluster = queue_program(cluster, TRIGGER, ("/bin/tell",), 0)
    queued = Counter((run.kind, run.job and run.job.id) for run in cluster.programs.values())
    assert queued == {(MAIL, 1): MAX_MAILS_PER_USER, (MAIL, 2): 1, (TRIGGER, None): 1}
    assert count_calls(lambda: queue_program(cluster, MAIL, ("/bin/mail",), 0, job=jobs[1])) < 50
    assert len(queue_program(remove_program(cluster, 1), MAIL, ("/bin/mail",), 0, job=jobs[1]).programs) == len(
        cluster.programs
    )


def test_fail_mail_is_sent_even_if_job_is_requeued():
    world = World(settings=Settings(default_memory_per_cpu_mib=100, mail_program="/bin/mail", requeue_exit_hold=(86,)))
    held, moved = (start_with_mail(world, int(M.FAIL), required_nodes=node) for node in ("n1", "n2"))
    world.end(held, 86 << 8)
    assert take_subjects(world) == [f"Slurm Job_id={held} Name=hello Failed, Run time 00:00:00, FAILED, ExitCode 86"]
    world.do(c.UpdateNode(now_s=world.now_s, user_id=0, names="n2", state="down", reason="dead"))
    assert take_subjects(world) == [f"Slurm Job_id={moved} Name=hello Failed, Run time 00:00:00, NODE_FAIL, ExitCode 0"]


def test_queued_time_excludes_earlier_run():
    world = make_world()
    job_id = start_with_mail(world, int(M.BEGIN))
    world.now_s += 600
    world.requeue(job_id)
    world.finish_epilogs(job_id)
    world.now_s += 5
    world.schedule()
    assert take_subjects(world)[-1] == f"Slurm Job_id={job_id} Name=hello Began, Queued time 00:00:05"


def test_unstarted_tasks_are_reported_under_array_id():
    world = make_world()
    array_id = submit_with_mail(world, mail_type=MAIL_ALL | int(M.ARRAY_TASKS), array="7,8")
    world.kill(array_id)
    assert take_subjects(world) == [
        f"Slurm Job_id={array_id} Name=hello Ended, Run time 00:00:00, CANCELLED, ExitCode 0"
    ]
