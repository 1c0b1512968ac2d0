"""What the pages show of a made-up cluster, to whom, and in which order."""

from __future__ import annotations

import json
import pwd
import re
import shutil
import time

import pytest

from actors.health_checker import census
from flurm import web
from flurm.bridge import rights
from flurm.bridge.context import Context
from flurm.bridge.shown.jobs import job_info
from flurm.bridge.shown.which_jobs import in_listing_order
from flurm.client.jobs import job_id_text
from flurm.client.squeue.fields import View
from flurm.client.squeue.order import latest_first, sort_jobs
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.reservations import Wish
from flurm.web.page import PAGES
from flurm.web.pages import foresight, queue, words
from flurm.web.pages.kinds import Kinds
from protocol.errno import Errno
from protocol.versions import NEWEST
from tests.application.controllers import until
from tests.buffers.site import Depot
from tests.power.site import Cloud
from tests.web.stage import PATIENCE_S, Visitor, campus, site_of, token_of, with_many_jobs

NOBODY = pwd.getpwnam("nobody").pw_uid
MARKUP = "<img src=x onerror='x'>\"\u202e\x1b"


@pytest.fixture(scope="module")
def busy():
    return campus()


@pytest.fixture
def stranger(stage, busy):
    stage.show(busy)
    return Visitor(stage.port)


def everything(visitor: Visitor, *more: str) -> str:
    answers = [visitor.get(path) for path in (*(each for each in PAGES if "{" not in each), "/?state=all", *more)]
    assert {answer.status for answer in answers} <= {200, 404}
    return "".join(answer.html for answer in answers)


def test_jobs_are_in_the_order_of_squeue(stranger, busy):
    cluster = busy.cluster
    told = [job_info(cluster, cluster.jobs[each], NEWEST, 0, str) for each in in_listing_order(cluster)]
    view = View(time.time())
    assert stranger.get("/").jobs == [job_id_text(job) for job in sort_jobs(latest_first(told, view), "P,t,-p", view)]


@pytest.mark.parametrize(
    ("query", "fits"),
    [
        ("user=u3,1001", lambda job: job.spec.user_id in (1001, 1003)),
        ("account=ml", lambda job: job.spec.account == "ml"),
        ("partition=gpu&state=running", lambda job: job.partition == "gpu" and job.node_names),
        ("state=PD,failed", lambda job: job.is_pending),
        ("q=OCEAN", lambda job: job.script.name.startswith("ocean")),
        ("q=61_7", lambda job: job.script.name == "sweep"),
        ("node=gpu2", lambda job: "gpu2" in job.node_names),
    ],
)
def test_the_address_filters(stranger, busy, query, fits):
    expected = sorted(job.id for job in busy.cluster.jobs.values() if fits(job))
    assert sorted(int(label.partition("_")[0]) for label in stranger.get(f"/?{query}").jobs) == expected != []


@pytest.mark.parametrize(
    ("query", "found"),
    [("user=Mary+Ann", [0]), ("user=Ann,+Mary+Ann+", [0, 2]), ("account=big+lab", [0]), ("user=+,", [0, 1, 2])],
)
def test_a_blank_is_part_of_a_name_in_a_filter(stage, query, found):
    site, owners = site_of(), (("Mary Ann", "big lab"), ("Mary", "big"), ("Ann", "lab"))
    for uid, (name, account) in enumerate(owners, 4711):
        site.submit(user=uid, user_name=name, account=account)
    stage.show(site)
    ids = sorted(site.cluster.jobs)
    assert sorted(map(int, Visitor(stage.port).get(f"/?{query}").jobs)) == [ids[each] for each in found]


@pytest.mark.parametrize(
    ("query", "found"),
    [("user=ann@lab", ["one"]), ("user=4711,Root", ["one", "two"]), ("user=root", []), ("account=Bio", ["one", "two"])],
)
def test_a_filter_takes_other_capitals_unless_they_are_somebody_elses_name(own_stage, query, found):
    site = site_of()
    for uid, owner, name in ((4711, "Ann@LAB", "job-one"), (4712, "Root", "job-two")):
        site.start(user=uid, user_name=owner, name=name, account="bio", time_limit_min=30)
    own_stage.show(site)
    visitor = Visitor(own_stage.port)
    for shown in (visitor.get(f"/?{query}"), planned(visitor, f"/timetable?{query}")):
        assert sorted(set(re.findall(r"job-(one|two)", shown.text))) == found


def test_the_address_sorts_either_way(stranger, busy):
    by_name = sorted(busy.cluster.jobs.values(), key=lambda job: (job.script.name, job.id))
    assert [int(each.partition("_")[0]) for each in stranger.get("/?sort=name").jobs] == [job.id for job in by_name]
    for column in queue.ORDERS:
        assert stranger.get(f"/?sort={column}").jobs == stranger.get(f"/?sort=-{column}").jobs[::-1]


def test_a_long_queue_comes_in_pages_that_have_each_job_once(stage, monkeypatch):
    monkeypatch.setattr(queue, "PIECE", 50)
    site = with_many_jobs(site_of("PartitionName=batch Nodes=ALL"), 431)
    stage.show(site)
    pages = [Visitor(stage.port).get(f"/?page={number}") for number in (1, 2, 99)]
    assert [re.search(r"\S+ of 431", page.text)[0] for page in pages] == [
        "200 of 431",
        "201–400 of 431",
        "401–431 of 431",
    ]
    by_priority = sorted(site.cluster.jobs.values(), key=lambda job: (-job.priority, job.id))
    assert [int(each) for page in pages for each in page.jobs] == [job.id for job in by_priority]
    assert words.number(2031) == "2,031"


@pytest.mark.parametrize(
    ("path", "status", "said"),
    [
        ("/?state=sleepy", 400, "Unknown job state “sleepy”"),
        ("/?sort=colour", 400, "cannot be sorted by “colour”"),
        (f"/?page={'9' * 5000}&q={'9' * 5000}", 200, "No jobs match"),
        ("/?page=%C2%B2&user=%ff%00", 200, "No jobs match"),
        ("/jobs/999", 404, "Job not found"),
        ("/jobs/61_9999999", 404, "Job not found"),
        (f"/jobs/{'9' * 5000}", 404, "Job not found"),
        ("/nodes/cpu99", 404, "Node not found"),
        ("/nodes?partition=none&page=-1", 200, "No nodes to show"),
        ("/timetable?hours=1e9", 200, "This forecast"),
        ("/static/page.py", 404, "File not found"),
    ],
)
def test_an_address_that_means_nothing_is_answered_in_words(stranger, path, status, said):
    answer = stranger.get(path)
    assert (answer.status, said in answer.text) == (status, True)


def test_a_job_tells_what_it_has_or_why_it_waits(stranger, busy):
    jobs = busy.cluster.jobs.values()
    first = max((job for job in jobs if job.is_pending and job.partition == "batch"), key=lambda job: job.priority)
    assert f"Job {first.id} is next to start in partition batch" in stranger.get(f"/jobs/{first.id}").text
    assert "Job 61_[0-99] is held by the user" in stranger.get("/jobs/61_7").text
    training = next(job for job in jobs if job.partition == "gpu" and job.allocation)
    held = f"Nodes {training.batch_host} CPUs 8 Memory 64 GiB GPUs {len(training.allocation.gres)}"
    assert held in stranger.get(f"/jobs/{training.id}").text


def test_the_map_has_load_gpus_and_reasons_and_many_nodes_become_squares(stranger, stage):
    shown = stranger.get("/nodes").text
    assert re.search(r"gpu1 mixed-? CPUs \d+/32 Memory \d+ % a100 4/4", shown)
    assert re.search(r"cpu07 drained .* DIMM 3 reports errors", shown)
    assert re.findall(r"<b>([a-z]\w+)</b>", stranger.get("/nodes?state=down").html) == ["cpu15"]
    assert len(re.findall(r"<b>gpu\d</b>", stranger.get("/nodes?q=a100").html)) == 6
    stage.show(site_of("NodeName=m[1-250] CPUs=4"))
    assert stranger.get("/nodes").html.count('class="square good idle" data-line') == 252


def test_a_node_that_takes_jobs_again_is_not_out_of_service_for_the_reason_of_its_last_power_down(stage, stranger):
    site = site_of("ResumeProgram=/up", "SuspendProgram=/down", "SuspendTime=100")
    site.do(c.UpdateNode(0, "n1", "power_down_asap", "thrift", now_s=site.now_s))
    for later_s in (0, 30):
        site.do(c.LookAtPower(now_s=site.now_s + later_s))
        for number in site.cluster.programs:
            site.do(c.ProgramDone(number, now_s=site.now_s))
    stage.show(site)
    assert site.node("n1").is_schedulable and "Out of service" not in stranger.get("/nodes").text


def test_partitions_reservations_and_accounts_add_up(stranger, busy):
    runs = [job for job in busy.cluster.jobs.values() if job.spec.account == "ml" and job.allocation]
    waits = sum(job.spec.account == "ml" and job.is_pending for job in busy.cluster.jobs.values())
    gpus = sum(len(job.allocation.gres) for job in runs)
    assert f"GPUs in use {gpus} of 24 Jobs {len(runs)} running , {waits} pending" in stranger.get("/partitions").text
    assert f"ml {len(runs)} {waits} {gpus} {8 * len(runs)}" in stranger.get("/usage").text
    assert re.search(r"course upcoming From .* Nodes gpu\[5-6\] Users u3", stranger.get("/reservations").text)
    assert "flurm_core_sup rest_for_one" in stranger.get("/tree").text


def test_each_task_counts_as_pending_and_a_suspended_job_holds_no_cpus(stage):
    site = site_of()
    site.submit(account="ml", array="1-50", hold=True)
    site.do(c.SuspendJob(0, Target(site.start(account="ml")), now_s=site.now_s))
    stage.show(site)
    assert "0 running , 50 pending" in Visitor(stage.port).get("/partitions").text
    assert "ml 0 50 0 " in Visitor(stage.port).get("/usage").text


def test_a_task_that_was_cancelled_among_others_is_not_said_to_be_none(stage):
    site = site_of()
    site.submit(array="1-9", hold=True)
    site.kill("1_[4-5]")
    stage.show(site)
    assert "cancelled while pending" in Visitor(stage.port).get("/jobs/1_4").text
    assert "Job not found" in Visitor(stage.port).get("/jobs/1_10").text


@pytest.mark.parametrize(("flags", "state"), [(("MAINT",), "maint"), ((), "reserved")])
def test_a_node_that_is_reserved_is_called_as_by_sinfo(stage, flags, state):
    site = site_of()
    wish = Wish(site.now_s, duration_s=600, nodes="n1", flags=flags, lists={"users": ("0",)}, uids={"0": 0})
    site.do(c.Reserve(0, "r", wish, is_new=True, now_s=site.now_s))
    stage.show(site)
    assert all(f"n1 {state}" in Visitor(stage.port).get(path).text for path in ("/nodes", "/nodes/n1"))


def test_the_timetable_has_a_job_begin_where_the_one_before_it_ends(own_stage):
    site = site_of()
    first = site.start(name="first", num_tasks=4, time_limit_min=30)
    site.submit(name="second", num_tasks=4, time_limit_min=15)
    own_stage.show(site)
    shown = planned(Visitor(own_stage.port), "/timetable?hours=6")
    (second_left, _), (_, first_right) = re.findall(
        r'<i class="(?:runs|waits)" style="left:(.*)%;right:(.*)%', shown.html
    )
    assert float(second_left) == pytest.approx(100 - float(first_right), abs=0.11)
    assert time.strftime("%H:%M", time.localtime(site.job(first).end_s)) in shown.text.partition("second")[2]


def test_where_the_replay_is_cut_short_the_timetable_has_what_the_scheduler_has_promised(own_stage, monkeypatch):
    monkeypatch.setattr(foresight, "MOST_WORK_S", -1)
    site = site_of()
    site.start(num_tasks=4, time_limit_min=50)
    site.submit(name="second", num_tasks=4, time_limit_min=15)
    site.schedule()
    own_stage.show(site)
    assert re.search(r"the queue is long.* second \S+ n\[1-2\]", planned(Visitor(own_stage.port)).text)


def planned(visitor: Visitor, path: str = "/timetable"):
    return until(lambda: "Computing the forecast" not in (answer := visitor.get(path)).text and answer, PATIENCE_S)


def secretive(*lines: str):
    site = site_of(
        "NodeName=attic CPUs=2 RealMemory=9",
        "PartitionName=cellar Nodes=attic Hidden=YES",
        "PartitionName=vault Nodes=attic AllowGroups=no-such-group", *lines,
    )  # fmt: skip
    debug = site.cluster.partitions["debug"]
    open_ones = debug.with_(nodes="n[1-2]", node_mask=site.cluster.mask_of(["n1", "n2"]))
    site.cluster = site.cluster.with_(partitions=site.cluster.partitions.set("debug", open_ones))
    site.start(name="zebra", user=4711, user_name="keeper", account="zoo", time_limit_min=30)
    site.start(name="okapi", memory_per_node_mib=1, user=4712, partition="cellar", time_limit_min=30)
    site.start(name="wombat", memory_per_node_mib=1, user=NOBODY, partition="cellar", time_limit_min=30)
    wish = Wish(
        site.now_s + 7200, duration_s=600, nodes="n1,attic", lists={"users": ("keeper",)}, uids={"keeper": 4711}
    )
    site.do(c.Reserve(0, "feeding", wish, is_new=True, now_s=site.now_s))
    return site


WORDS = ("zebra", "keeper", "zoo", "feeding", "debug", "n1", "okapi", "wombat", "cellar", "vault", "attic")


@pytest.mark.parametrize(
    ("private", "user", "seen"),
    [
        ("", None, "zebra keeper zoo feeding debug n1"),
        ("jobs,reservations,nodes,partitions,usage", None, ""),
        ("jobs,reservations", "nobody", "debug n1 wombat cellar attic"),  # the last two as those of his own job
        ("jobs,reservations,nodes,partitions,usage", "root", " ".join(WORDS)),
    ],
)
def test_no_page_tells_what_is_private_or_hidden(own_stage, private, user, seen):
    own_stage.show(secretive(*[f"PrivateData={private}"] * bool(private)))
    visitor = Visitor(own_stage.port, user and token_of(own_stage.env, user))
    shown = planned(visitor).html + everything(visitor, "/jobs/1", "/jobs/2", "/jobs/3", "/?q=2&state=all")
    assert [word for word in WORDS if re.search(rf"\b{word}\b", shown)] == seen.split()
    assert visitor.get("/nodes/attic").status == (200 if user == "root" else 404)


@pytest.mark.parametrize(("user", "jobs", "nodes"), [(None, 1, 2), ("nobody", 1, 2), ("root", 3, 3)])
def test_totals_count_hidden_partitions_for_an_operators_token_alone(own_stage, user, jobs, nodes):
    own_stage.show(site := secretive())
    health = census(site.cluster) | {"status": "healthy"}
    own_stage.system.call = lambda *_: health
    token = {"Authorization": f"Bearer {token_of(own_stage.env, user)}"} if user else {}
    told = json.loads(Visitor(own_stage.port).get("/health", **token).html)
    assert (told["jobs"]["running"], told["nodes"]["total"]) == (jobs, nodes)
    lines = Visitor(own_stage.port).get("/metrics", **token).html.splitlines()
    assert {f"flurm_jobs_running {jobs}.0", f"flurm_nodes_total {nodes}.0"} <= set(lines)


def test_usage_that_is_private_is_not_added_up_from_the_queue(stage):
    stage.show(secretive("PrivateData=usage"))
    assert "zoo" not in Visitor(stage.port).get("/usage").text


def test_a_job_is_of_a_kind_with_those_that_rights_treat_alike():
    site = secretive("PrivateData=jobs")
    for partition in ("debug", "cellar", "debug,cellar", "cellar,debug") * 2:
        site.submit(user=4711, partition=partition)
    for uid in (0, 4711, 4712, 9):
        context = Context(site.cluster, NEWEST, uid, uid, site.now_s, site.config)
        own = {job.id for job in site.cluster.jobs.values() if job.spec.user_id == uid}
        listed = {job.id for job in rights.listed_jobs(context, site.cluster.jobs.values())}
        assert {job.id for kind in Kinds().seen(context) for job in kind.jobs} == listed | own


def test_what_users_write_stays_text_on_every_page(own_stage):
    site = site_of()
    texts = dict.fromkeys(("name", "comment", "account", "user_name"), MARKUP)
    site.start(**texts, time_limit_min=30)
    site.do(c.UpdateNode(0, "n2", "drain", MARKUP, now_s=site.now_s))
    wish = Wish(
        site.now_s + 7200, duration_s=60, nodes="n1", lists={"users": ("0",)}, uids={"0": 0}, plain={"comment": MARKUP}
    )
    site.do(c.Reserve(0, "r", wish, is_new=True, now_s=site.now_s))
    own_stage.show(site)
    visitor, typed = Visitor(own_stage.port), "%22%3E%3Cimg%20src=x%3E"
    asked = [f"/?{name}={typed}" for name in ("q", "user", "account", "partition", "node")]
    shown = planned(visitor).html + everything(visitor, "/jobs/1", "/nodes/n2", f"/login?back=/{typed}", *asked)
    with visitor.events("/jobs/1") as events:
        shown += "".join(next(parts for kind, parts in events if kind == "parts").values())
    assert shown.count("&lt;img src=x onerror=&#39;x&#39;&gt;&#34;??") > 15
    assert not re.search("<img src=x|\u202e|\x1b", shown)


def test_style_and_script_are_the_controllers_own_and_may_be_kept(stranger):
    named = re.findall(r'(?:src|<link[^>]* href)="([^"]*)"', everything(stranger))
    assert all(each.startswith("/static/") for each in named) and len(set(named)) == 3
    assert {stranger.get(each).headers["Cache-Control"] for each in set(named)} == {"max-age=31536000, immutable"}
    assert stranger.get("/static/page.js?v=older").headers["Cache-Control"] == "no-store"


def test_the_look_is_that_of_the_release_that_runs(stranger, tmp_path, monkeypatch):
    before = stranger.get("/tree").html
    shutil.copytree(web.__path__[0], newer := tmp_path / "web")
    (newer / "templates" / "tree.html").write_text("a newer tree")
    with monkeypatch.context() as upgraded:
        upgraded.setattr(web, "__path__", [str(newer), *web.__path__])
        assert stranger.get("/tree").html == "a newer tree"
    assert "Supervision tree" in before and "Supervision tree" in stranger.get("/tree").html


def test_the_buttons_on_the_page_of_a_waiting_task_are_for_it_alone(stage, busy):
    stage.show(busy)
    root = Visitor(stage.port, token_of(stage.env, "root"))
    targets = [re.findall(r'name="job" value="(.*?)"', root.get(f"/jobs/{name}").html) for name in ("61_7", "61")]
    assert targets == [["61_7"], ["61_0-99"]]


def test_a_job_whose_nodes_are_powering_up_tells_so(stage):
    site = Cloud()
    job = site.place("c1")
    stage.show(site)
    assert "is waiting for its allocated nodes to be powered up" in Visitor(stage.port).get(f"/jobs/{job}").text


def test_a_job_that_is_requeued_and_held_is_not_expected(stage):
    site = Cloud()
    job = site.place("n1")
    site.do(c.RequeueJob(0, Target(job), hold=True, now_s=site.now_s))
    site.do(c.EpilogDone(job, "n1", now_s=site.now_s))
    stage.show(site)
    text = Visitor(stage.port).get(f"/jobs/{job}").text
    assert ("is held" in text, "Expected" in text) == (True, False)


@pytest.mark.parametrize(
    ("status", "said"),
    [(253, "it ran out of memory"), (Errno.ESLURMD_IO_ERROR, "its input or output files could not be opened")],
)
def test_what_a_node_tells_in_place_of_a_status_is_no_signal(stage, status, said):
    site = Cloud()
    job = site.place("n1")
    site.do(c.BatchEnded(job, "n1", status, now_s=site.now_s))
    stage.show(site)
    text = Visitor(stage.port).get(f"/jobs/{job}").text
    assert (f"The job ended: {said}" in text, "signal" in text) == (True, False)


@pytest.mark.parametrize(
    ("cause", "said"),
    [
        (c.UpdateNode(0, "n1", "down", "fan", now_s=1000), "The job ended: one of its nodes failed"),
        (c.ExpireJobs((1,), now_s=1000), "The job ended: it reached its time limit"),
        (c.KillJob(0, Target(1), 19, now_s=1000), "was stopped by a signal"),
    ],
)
def test_a_job_that_is_ended_or_stopped_from_outside_is_given_no_exit_status(stage, cause, said):
    site = Cloud()
    job = site.place("n1", requeue=False)
    site.do(cause)
    stage.show(site)
    text = Visitor(stage.port).get(f"/jobs/{job}").text
    assert (said in text, "exit status" in text) == (True, False)


def test_a_job_whose_data_could_not_be_staged_out_tells_so(stage):
    site = Depot()
    job = site.run()
    site.do(c.BatchEnded(job, "n1", 0, now_s=site.now_s))
    site.do(c.EpilogDone(job, "n1", now_s=site.now_s))
    site.answer(job, failure="full")
    stage.show(site)
    assert "its burst buffer data could not be staged out" in Visitor(stage.port).get(f"/jobs/{job}").text
