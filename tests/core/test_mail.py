"""Mail about jobs: the subjects are those that slurmctld 22.05 was seen to send."""

from __future__ import annotations

from collections import Counter

import pytest

from flurm.core import commands as c
from flurm.core.around.mail import MailType as M
from flurm.core.around.mail import words_for
from flurm.core.around.programs import MAIL, MOST_MAILS_OF_ONE_USER, TRIGGER, decide, forget
from flurm.core.jobs.deadlines import due
from flurm.core.jobs.targets import Target
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.jobs import Job
from tests.core.test_many_jobs import calls_of
from tests.core.world import World, asked

ALL = int(M.BEGIN | M.END | M.FAIL | M.REQUEUE | M.STAGE_OUT | M.INVALID_DEPEND)


def world():
    return World(settings=Settings(default_memory_per_cpu_mib=100, requeue_delay_s=0, mail_program="/bin/mail"))


def sent(w):
    """What has been mailed since the last look, subjects alone."""
    mails = [w.cluster.programs[number] for number in sorted(w.cluster.programs)]
    for mail in mails:
        assert mail.arguments[0] == "-s"
        assert mail.arguments[2] == "alice@example.org"
        w.do(c.ProgramDone(now_s=w.now_s, id=mail.id))
    return [mail.arguments[1] for mail in mails]


def start(w, mail_type=ALL, **asked):
    return w.start(name="hello", mail_type=mail_type, mail_user="alice@example.org", **asked)


def submit(w, mail_type=ALL, **asked):
    return w.submit(name="hello", mail_type=mail_type, mail_user="alice@example.org", **asked)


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
def test_users_and_addresses_are_written_to(recipient):
    assert words_for(("-s", "hello", recipient)) == ("-s", "hello", recipient)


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
def test_nothing_else_is_a_recipient(recipient):
    assert words_for(("-s", "hello", recipient)) is None


def test_the_name_of_a_job_adds_no_line_to_the_head_of_a_mail():
    assert words_for(("-s", "Name=a\r\nBcc: bob Began", "alice")) == ("-s", "Name=a Bcc: bob Began", "alice")


def test_beginning_and_end_of_a_job_are_told():
    w = world()
    job_id = submit(w)
    w.now_s += 61
    w.schedule()
    assert sent(w) == [f"Slurm Job_id={job_id} Name=hello Began, Queued time 00:01:01"]
    w.now_s += 3600
    w.end(job_id)
    assert sent(w) == [f"Slurm Job_id={job_id} Name=hello Ended, Run time 01:00:00, COMPLETED, ExitCode 0"]


def test_what_a_mail_says_is_in_its_environment_too():
    w = world()
    job_id = start(w, mail_type=int(M.FAIL))
    w.now_s += 3
    w.end(job_id, 3 << 8)
    assert dict(w.cluster.programs[1].variables) == {
        "SLURM_JOB_MAIL_TYPE": "Failed", "SLURM_JOB_STATE": "FAILED", "SLURM_JOB_DERIVED_EC": "0",
        "SLURM_JOB_EXIT_CODE": "768", "SLURM_JOB_EXIT_CODE2": "3:0", "SLURM_JOB_EXIT_CODE_MAX": "3",
        "SLURM_JOB_RUN_TIME": "00:00:03",
    }  # fmt: skip
    assert sent(w) == [f"Slurm Job_id={job_id} Name=hello Failed, Run time 00:00:03, FAILED, ExitCode 3"]


def test_a_job_that_was_killed_has_no_exit_code_in_its_mail():
    w = world()
    job_id = start(w, mail_type=int(M.FAIL))
    w.end(job_id, 9)
    assert sent(w) == [f"Slurm Job_id={job_id} Name=hello Failed, Run time 00:00:00, FAILED"]


def test_who_asks_for_the_end_alone_hears_of_a_failure_too():
    w = world()
    w.end(job_id := start(w, mail_type=int(M.END)), 3 << 8)
    assert sent(w) == [f"Slurm Job_id={job_id} Name=hello Ended, Run time 00:00:00, FAILED, ExitCode 3"]
    submit(w, mail_type=int(M.END), array="1")
    w.end(*w.schedule(), 256)
    assert [each.partition("hello ")[2] for each in sent(w)] == ["Ended, FAILED, ExitCode [1-1]"]


def test_a_cancellation_is_told_under_end_alone():
    w = world()
    w.kill(start(w, mail_type=int(M.FAIL)))
    assert sent(w) == []
    job_id = start(w, mail_type=int(M.END | M.FAIL))
    w.kill(job_id)
    assert sent(w) == [f"Slurm Job_id={job_id} Name=hello Ended, Run time 00:00:00, CANCELLED, ExitCode 0"]


def test_a_job_that_is_cancelled_while_it_waits_has_ended():
    w = world()
    job_id = submit(w, hold=True)
    w.kill(job_id)
    assert sent(w) == [f"Slurm Job_id={job_id} Name=hello Ended, Run time 00:00:00, CANCELLED, ExitCode 0"]


def test_a_requeue_is_told_with_the_time_that_was_lost():
    w = world()
    job_id = start(w, mail_type=int(M.REQUEUE))
    w.now_s += 7
    w.requeue(job_id)
    assert sent(w) == [f"Slurm Job_id={job_id} Name=hello Requeued, Run time 00:00:07"]


def test_a_dependency_that_never_comes_true_is_told_once():
    w = world()
    first = w.start()
    before = submit(w, dependency=f"afterok:{first}")
    w.end(first, 256)
    after = submit(w, dependency=f"afterok:{first}")
    w.do(c.Wake(now_s=w.now_s))
    assert sent(w) == [f"Slurm Job_id={number} Name=hello Invalid dependency" for number in (before, after)]


def test_an_array_whose_dependency_never_comes_true_is_told_of_as_a_whole():
    w = world()
    first = w.start()
    array_id = submit(w, array="1-3", dependency=f"afterok:{first}")
    w.end(first, 256)
    w.do(c.Wake(now_s=w.now_s))
    assert sent(w) == [f"Slurm Array Summary Job_id={array_id}_* ({array_id}) Name=hello Invalid dependency"]


def test_parts_of_the_time_limit_are_told_as_they_are_reached():
    w = world()
    kinds = int(M.TIME_50 | M.TIME_80 | M.TIME_90 | M.TIME_100)
    job_id = start(w, mail_type=kinds, time_limit_min=10)
    seen = []
    for _ in range(10):
        w.now_s += 60
        found = due(w.cluster, w.now_s)
        if found.reminders:
            w.do(c.RemindJobs(now_s=w.now_s, ids=found.reminders))
        if found.timed_out:
            w.do(c.ExpireJobs(now_s=w.now_s, ids=found.timed_out))
        seen += sent(w)
    begin = f"Slurm Job_id={job_id} Name=hello Reached"
    assert seen == [
        f"{begin} 50% of time limit, Run time 00:05:00", f"{begin} 80% of time limit, Run time 00:08:00",
        f"{begin} 90% of time limit, Run time 00:09:00", f"{begin} time limit, Run time 00:10:00",
    ]  # fmt: skip


def ends_of_array(statuses):
    w = world()
    array_id = submit(w, array=f"1-{len(statuses)}")
    w.schedule()
    assert sent(w) == [f"Slurm Array Summary Job_id={array_id}_* ({array_id}) Name=hello Began"]
    for job_id, status in zip(sorted(w.cluster.active), statuses, strict=True):
        w.end(job_id, status)
    (subject,) = sent(w)
    return subject.partition("Name=hello ")[2]


def test_an_array_begins_and_ends_as_a_whole():
    assert ends_of_array([0, 0]) == "Ended, COMPLETED, ExitCode [0-0]"
    assert ends_of_array([0, 256]) == "Failed, Mixed, ExitCode [0-1]"
    assert ends_of_array([256, 512, 768]) == "Failed, FAILED, ExitCode [1-3]"
    assert ends_of_array([1, 2]) == "Ended, Mixed, MaxSignal [2]"


def test_an_array_whose_tasks_were_out_of_time_has_not_completed():
    w = world()
    submit(w, array="1-2")
    w.schedule()
    w.do(c.ExpireJobs(tuple(w.cluster.active), now_s=w.now_s))
    assert sent(w)[-1].endswith(" Ended, Mixed, MaxSignal [9]")


@pytest.mark.parametrize(
    ("mail_type", "told"),
    [
        (M.END | M.REQUEUE, ["Ended, COMPLETED, ExitCode [0-0], with requeued tasks", "Requeued"]),
        (M.REQUEUE, ["Requeued"]),
    ],
)
def test_requeued_tasks_are_told_of_once_when_their_array_is_over(mail_type, told):
    w = world()
    array_id = submit(w, mail_type=int(mail_type), array="1-2")
    w.schedule()
    tasks = sorted(w.cluster.active)
    w.requeue(array_id)
    assert sent(w) == []
    for job_id in tasks:
        w.clean(job_id)
    w.schedule()
    for job_id in tasks:
        w.end(job_id)
    assert sent(w) == [f"Slurm Array Summary Job_id={array_id}_* ({array_id}) Name=hello {each}" for each in told]


def test_who_wants_to_hear_of_tasks_hears_of_each_requeue():
    w = world()
    array_id = submit(w, mail_type=int(M.REQUEUE | M.ARRAY_TASKS), array="1-2")
    w.schedule()
    w.requeue(array_id)
    assert [each.split()[2] for each in sent(w)] == ["Task", "Task"]


def suspended_for_an_hour(w, mail_type):
    job_id = start(w, mail_type=int(mail_type), time_limit_min=10)
    w.now_s += 60
    assert w.do(c.SuspendJob(0, Target(job_id), now_s=w.now_s))
    w.now_s += 3600
    return job_id


def test_a_job_that_ends_while_it_is_suspended_has_not_run_meanwhile():
    w = world()
    w.kill(suspended_for_an_hour(w, M.END))
    assert "Run time 00:01:00" in sent(w)[0]


def test_a_job_comes_no_nearer_to_its_limit_while_it_is_suspended():
    w = world()
    job_id = suspended_for_an_hour(w, M.TIME_50)
    w.do(c.SuspendJob(0, Target(job_id), resumes=True, now_s=w.now_s))
    assert [due(w.cluster, w.now_s + each).reminders for each in (239, 240)] == [(), (job_id,)]
    w.do(c.RemindJobs(ids=(job_id,), now_s=w.now_s + 240))
    assert sent(w)[0].endswith("50% of time limit, Run time 00:05:00")


def test_of_a_heterogeneous_job_only_the_first_part_is_told():
    w = world()
    part = c.SubmitJob(w.job(submit(w, mail_type=0)).spec, now_s=w.now_s)
    leader = w.do(part.with_(followers=(part,))).job_id
    w.update(leader, mail_type=int(M.END))
    w.kill(leader)
    assert len(sent(w)) == 1


def test_tasks_are_told_of_one_by_one_where_that_is_asked_for():
    w = world()
    array_id = submit(w, mail_type=ALL | int(M.ARRAY_TASKS), array="7,8")
    w.schedule()
    first, second = sorted(w.cluster.active, reverse=True)
    assert sorted(sent(w)) == [
        f"Slurm Array Task Job_id={array_id}_7 ({first}) Name=hello Began, Queued time 00:00:00",
        f"Slurm Array Task Job_id={array_id}_8 ({second}) Name=hello Began, Queued time 00:00:00",
    ]


def test_nobody_who_did_not_ask_gets_mail():
    w = world()
    w.end(start(w, mail_type=0), 256)
    assert sent(w) == []


def test_a_recipient_that_is_an_option_of_the_mail_program_gets_none():
    w = world()
    w.end(w.start(mail_type=ALL, mail_user="-A/etc/shadow"))
    assert not w.cluster.programs


def test_the_mails_of_one_user_take_nobody_elses_nor_any_trigger():
    cluster = Cluster()
    jobs = {user: Job(id=user, **asked(name="x", user_id=user, group_id=user), partition="all") for user in (1, 2)}
    for _ in range(MOST_MAILS_OF_ONE_USER + 1):
        cluster = decide(cluster, MAIL, ("/bin/mail",), 0, job=jobs[1])
    cluster = decide(cluster, MAIL, ("/bin/mail",), 0, job=jobs[2])
    cluster = decide(cluster, TRIGGER, ("/bin/tell",), 0)
    waiting = Counter((run.kind, run.job and run.job.id) for run in cluster.programs.values())
    assert waiting == {(MAIL, 1): MOST_MAILS_OF_ONE_USER, (MAIL, 2): 1, (TRIGGER, None): 1}
    assert calls_of(lambda: decide(cluster, MAIL, ("/bin/mail",), 0, job=jobs[1])) < 50
    assert len(decide(forget(cluster, 1), MAIL, ("/bin/mail",), 0, job=jobs[1]).programs) == len(cluster.programs)


def test_a_run_that_fails_is_told_though_the_job_is_requeued():
    w = World(settings=Settings(default_memory_per_cpu_mib=100, mail_program="/bin/mail", requeue_exit_hold=(86,)))
    held, moved = (start(w, int(M.FAIL), required_nodes=node) for node in ("n1", "n2"))
    w.end(held, 86 << 8)
    assert sent(w) == [f"Slurm Job_id={held} Name=hello Failed, Run time 00:00:00, FAILED, ExitCode 86"]
    w.do(c.UpdateNode(now_s=w.now_s, user_id=0, names="n2", state="down", reason="dead"))
    assert sent(w) == [f"Slurm Job_id={moved} Name=hello Failed, Run time 00:00:00, NODE_FAIL, ExitCode 0"]


def test_an_earlier_run_is_no_time_in_the_queue():
    w = world()
    job_id = start(w, int(M.BEGIN))
    w.now_s += 600
    w.requeue(job_id)
    w.clean(job_id)
    w.now_s += 5
    w.schedule()
    assert sent(w)[-1] == f"Slurm Job_id={job_id} Name=hello Began, Queued time 00:00:05"


def test_tasks_that_never_began_are_told_of_by_their_arrays_number():
    w = world()
    array_id = submit(w, mail_type=ALL | int(M.ARRAY_TASKS), array="7,8")
    w.kill(array_id)
    assert sent(w) == [f"Slurm Job_id={array_id} Name=hello Ended, Run time 00:00:00, CANCELLED, ExitCode 0"]
