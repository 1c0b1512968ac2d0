"""Tests of the content, visibility and ordering of web UI pages for synthetic clusters."""

import json
import pwd
import re
import shutil
import time

import pytest

from actors.health_checker import count_nodes_and_jobs
from flurm import web
from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.info.job_filter import in_listing_order
from flurm.bridge.info.jobs import job_info
from flurm.client.jobs import format_job_id
from flurm.client.squeue.fields import FormatContext
from flurm.client.squeue.sorting import sort_jobs, sort_latest_first
from flurm.core import commands as c
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import Reason
from flurm.core.records.reservations import ReservationRequest
from flurm.core.records.tables import put_job
from flurm.web.pages import filters, forecast, queue
from flurm.web.pages.job_groups import JobGroupCache
from flurm.web.routes import PAGES
from protocol.errno import Errno
from protocol.versions import NEWEST
from tests.support.burst_buffer.virtual_cluster import BurstBufferSite
from tests.support.power.site import CloudSite
from tests.support.waiting import wait_until
from tests.support.web.harness import MARKUP, TIMEOUT_S, WebClient, make_busy_site, make_site, token_of, with_many_jobs

NOBODY = pwd.getpwnam("nobody").pw_uid


@pytest.fixture(scope="module")
def busy_site():
    return make_busy_site()


@pytest.fixture
def anonymous(web_ui, busy_site):
    """Publish the busy cluster and return a client that is not logged in."""
    web_ui.show(busy_site)
    return WebClient(web_ui.port)


def fetch_all_pages(client: WebClient, *extra_paths: str) -> str:
    """Return the concatenated HTML of all pages without path parameters, and of `extra_paths`."""
    responses = [
        client.get(path) for path in (*(route for route in PAGES if "{" not in route), "/?state=all", *extra_paths)
    ]
    assert {response.status for response in responses} <= {200, 404}
    return "".join(response.html for response in responses)


def test_job_order_matches_squeue(anonymous, busy_site):
    cluster = busy_site.cluster
    infos = [job_info(cluster, cluster.jobs[job_id], NEWEST, 0, str) for job_id in in_listing_order(cluster)]
    view = FormatContext(time.time())
    assert anonymous.get("/").jobs == [
        format_job_id(job) for job in sort_jobs(sort_latest_first(infos, view), "P,t,-p", view)
    ]


@pytest.mark.parametrize(
    ("query", "matches"),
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
def test_query_parameters_filter_jobs(anonymous, busy_site, query, matches):
    expected = sorted(job.id for job in busy_site.cluster.jobs.values() if matches(job))
    assert sorted(int(label.partition("_")[0]) for label in anonymous.get(f"/?{query}").jobs) == expected != []


@pytest.mark.parametrize(
    ("query", "expected"),
    [("user=Mary+Ann", [0]), ("user=Ann,+Mary+Ann+", [0, 2]), ("account=big+lab", [0]), ("user=+,", [0, 1, 2])],
)
def test_filter_values_may_contain_spaces(web_ui, query, expected):
    site, owners = make_site(), (("Mary Ann", "big lab"), ("Mary", "big"), ("Ann", "lab"))
    for uid, (name, account) in enumerate(owners, 4711):
        site.submit(user=uid, user_name=name, account=account)
    web_ui.show(site)
    ids = sorted(site.cluster.jobs)
    assert sorted(map(int, WebClient(web_ui.port).get(f"/?{query}").jobs)) == [ids[index] for index in expected]


@pytest.mark.parametrize(
    ("query", "expected"),
    [("user=ann@lab", ["one"]), ("user=4711,Root", ["one", "two"]), ("user=root", []), ("account=Bio", ["one", "two"])],
)
def test_filter_ignores_case_unless_that_names_another_user(fresh_web_ui, query, expected):
    site = make_site()
    for uid, owner, name in ((4711, "Ann@LAB", "job-one"), (4712, "Root", "job-two")):
        site.start(user=uid, user_name=owner, name=name, account="bio", time_limit_min=30)
    fresh_web_ui.show(site)
    client = WebClient(fresh_web_ui.port)
    for page in (client.get(f"/?{query}"), await_forecast(client, f"/timetable?{query}")):
        assert sorted(set(re.findall(r"job-(one|two)", page.text))) == expected


def test_every_column_sorts_in_both_directions(anonymous, busy_site):
    by_name = sorted(busy_site.cluster.jobs.values(), key=lambda job: (job.script.name, job.id))
    assert [int(label.partition("_")[0]) for label in anonymous.get("/?sort=name").jobs] == [job.id for job in by_name]
    for column in queue.SORT_KEYS:
        assert anonymous.get(f"/?sort={column}").jobs == anonymous.get(f"/?sort=-{column}").jobs[::-1]


def test_pagination_lists_each_job_once(web_ui, monkeypatch):
    monkeypatch.setattr(queue, "SORT_CHUNK_SIZE", 50)
    site = with_many_jobs(make_site("PartitionName=batch Nodes=ALL"), 431)
    web_ui.show(site)
    pages = [WebClient(web_ui.port).get(f"/?page={number}") for number in (1, 2, 99)]
    assert [re.search(r"\S+ of 431", page.text)[0] for page in pages] == [
        "200 of 431",
        "201–400 of 431",
        "401–431 of 431",
    ]
    by_priority = sorted(site.cluster.jobs.values(), key=lambda job: (-job.priority, job.id))
    assert [int(label) for page in pages for label in page.jobs] == [job.id for job in by_priority]
    assert filters.format_number(2031) == "2,031"


@pytest.mark.parametrize(
    ("path", "status", "message"),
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
def test_invalid_url_gets_readable_message(anonymous, path, status, message):
    response = anonymous.get(path)
    assert (response.status, message in response.text) == (status, True)


def test_job_page_shows_allocation_or_pending_reason(anonymous, busy_site):
    jobs = busy_site.cluster.jobs.values()
    first = max((job for job in jobs if job.is_pending and job.partition == "batch"), key=lambda job: job.priority)
    assert f"Job {first.id} is next to start in partition batch" in anonymous.get(f"/jobs/{first.id}").text
    assert "Job 61_[0-99] is held by the user" in anonymous.get("/jobs/61_7").text
    training = next(job for job in jobs if job.partition == "gpu" and job.allocation)
    allocation = f"Nodes {training.batch_host} CPUs 8 Memory 64 GiB GPUs {len(training.allocation.gres)}"
    assert allocation in anonymous.get(f"/jobs/{training.id}").text


def test_node_map_shows_load_gpus_and_reasons_and_compacts_large_cluster(anonymous, web_ui):
    page = anonymous.get("/nodes").text
    assert re.search(r"gpu1 mixed-? CPUs \d+/32 Memory \d+ % a100 4/4", page)
    assert re.search(r"cpu07 drained .* DIMM 3 reports errors", page)
    assert re.findall(r"<b>([a-z]\w+)</b>", anonymous.get("/nodes?state=down").html) == ["cpu15"]
    assert len(re.findall(r"<b>gpu\d</b>", anonymous.get("/nodes?q=a100").html)) == 6
    web_ui.show(make_site("NodeName=m[1-250] CPUs=4"))
    assert anonymous.get("/nodes").html.count('class="square good idle" data-line') == 252


def test_old_power_down_reason_does_not_mark_node_out_of_service(web_ui, anonymous):
    site = make_site("ResumeProgram=/up", "SuspendProgram=/down", "SuspendTime=100")
    site.do(c.UpdateNode(0, "n1", "power_down_asap", "thrift", now_s=site.now_s))
    for later_s in (0, 30):
        site.do(c.PowerSaveTick(now_s=site.now_s + later_s))
        for number in site.cluster.programs:
            site.do(c.ProgramDone(number, now_s=site.now_s))
    web_ui.show(site)
    assert site.node("n1").is_schedulable and "Out of service" not in anonymous.get("/nodes").text


def test_partition_reservation_and_usage_pages_match_cluster_state(anonymous, busy_site):
    running = [job for job in busy_site.cluster.jobs.values() if job.spec.account == "ml" and job.allocation]
    pending = sum(job.spec.account == "ml" and job.is_pending for job in busy_site.cluster.jobs.values())
    gpus = sum(len(job.allocation.gres) for job in running)
    partitions = anonymous.get("/partitions").text
    assert re.search(f"GPUs in use {gpus} of 24 .* Jobs {len(running)} running , {pending} pending", partitions)
    assert f"ml {len(running)} {pending} {gpus} {8 * len(running)}" in anonymous.get("/usage").text
    assert re.search(r"course upcoming From .* Nodes gpu\[5-6\] Users u3", anonymous.get("/reservations").text)
    assert "flurm_core_sup rest_for_one" in anonymous.get("/tree").text


def test_each_task_counts_as_pending_and_a_suspended_job_holds_no_cpus(web_ui):
    site = make_site()
    site.submit(account="ml", array="1-50", hold=True)
    site.do(c.SuspendJob(0, Target(site.start(account="ml")), now_s=site.now_s))
    web_ui.show(site)
    assert "0 running , 50 pending" in WebClient(web_ui.port).get("/partitions").text
    assert "ml 0 50 0 " in WebClient(web_ui.port).get("/usage").text
    assert "Running 0 Pending 50 " in WebClient(web_ui.port).get("/").text


def test_job_list_explains_pending_reasons(web_ui):
    site = make_site()
    job_id = site.submit()
    job = site.cluster.jobs[job_id].with_(reason=Reason.LIMIT, reason_text="QOSMaxGRESPerUser")
    site.cluster = put_job(site.cluster, job)
    web_ui.show(site)
    page = WebClient(web_ui.port).get("/")
    assert "GPU or device limit of its user reached" in page.text and 'title="QOSMaxGRESPerUser: ' in page.html


def test_only_operators_get_the_tab_for_controllers_and_processes(anonymous, web_ui):
    def links_to_them(client):
        return any(f'href="{path}"' in client.get("/").html.partition("<nav")[2] for path in ("/controllers", "/tree"))

    user, root = (WebClient(web_ui.port, token_of(web_ui.env, name)) for name in ("nobody", "root"))
    assert [links_to_them(client) for client in (anonymous, user, root)] == [False, False, True]


def test_cancelled_pending_task_is_not_reported_as_missing(web_ui):
    site = make_site()
    site.submit(array="1-9", hold=True)
    site.kill("1_[4-5]")
    web_ui.show(site)
    assert "cancelled while pending" in WebClient(web_ui.port).get("/jobs/1_4").text
    assert "Job not found" in WebClient(web_ui.port).get("/jobs/1_10").text


@pytest.mark.parametrize(("flags", "state"), [(("MAINT",), "maint"), ((), "reserved")])
def test_reserved_node_state_matches_sinfo(web_ui, flags, state):
    site = make_site()
    spec = ReservationRequest(
        site.now_s, duration_s=600, nodes="n1", flags=flags, lists={"users": ("0",)}, uids={"0": 0}
    )
    site.do(c.SetReservation(0, "r", spec, is_new=True, now_s=site.now_s))
    web_ui.show(site)
    assert all(f"n1 {state}" in WebClient(web_ui.port).get(path).text for path in ("/nodes", "/nodes/n1"))


def test_forecast_starts_job_when_previous_one_ends(fresh_web_ui):
    site = make_site()
    first = site.start(name="first", num_tasks=4, time_limit_min=30)
    site.submit(name="second", num_tasks=4, time_limit_min=15)
    fresh_web_ui.show(site)
    page = await_forecast(WebClient(fresh_web_ui.port), "/timetable?hours=6")
    (second_left, _), (_, first_right) = re.findall(
        r'<i class="(?:runs|waits)" style="left:(.*)%;right:(.*)%', page.html
    )
    assert float(second_left) == pytest.approx(100 - float(first_right), abs=0.11)
    assert time.strftime("%H:%M", time.localtime(site.job(first).end_s)) in page.text.partition("second")[2]


@pytest.mark.parametrize("limit", ["MAX_COMPUTE_S", "MAX_SIMULATED_PENDING", "MAX_SIMULATED_PLANNED"])
def test_truncated_forecast_falls_back_to_backfill_reservations(fresh_web_ui, monkeypatch, limit):
    monkeypatch.setattr(forecast, limit, -1)
    site = make_site()
    site.start(num_tasks=4, time_limit_min=50)
    site.submit(name="second", num_tasks=4, time_limit_min=15)
    site.schedule()
    fresh_web_ui.show(site)
    assert re.search(r"forecast is incomplete.* second \S+ n\[1-2\]", await_forecast(WebClient(fresh_web_ui.port)).text)


def await_forecast(client: WebClient, path: str = "/timetable"):
    """Reload the forecast page until the forecast is computed, and return the response."""
    return wait_until(
        lambda: "Computing the forecast" not in (response := client.get(path)).text and response, TIMEOUT_S
    )


def make_site_with_hidden_data(*lines: str):
    """Build a cluster with hidden and restricted partitions, and distinctively named jobs and reservations."""
    site = make_site(
        "NodeName=attic CPUs=2 RealMemory=9",
        "PartitionName=cellar Nodes=attic Hidden=YES",
        "PartitionName=vault Nodes=attic AllowGroups=no-such-group", *lines,
    )  # fmt: skip
    debug = site.cluster.partitions["debug"]
    public = debug.with_(nodes="n[1-2]", node_mask=site.cluster.mask_of(["n1", "n2"]))
    site.cluster = site.cluster.with_(partitions=site.cluster.partitions.set("debug", public))
    site.start(name="zebra", user=4711, user_name="keeper", account="zoo", time_limit_min=30)
    site.start(name="okapi", memory_per_node_mib=1, user=4712, partition="cellar", time_limit_min=30)
    site.start(name="wombat", memory_per_node_mib=1, user=NOBODY, partition="cellar", time_limit_min=30)
    spec = ReservationRequest(
        site.now_s + 7200, duration_s=600, nodes="n1,attic", lists={"users": ("keeper",)}, uids={"keeper": 4711}
    )
    site.do(c.SetReservation(0, "feeding", spec, is_new=True, now_s=site.now_s))
    return site


SENSITIVE_NAMES = ("zebra", "keeper", "zoo", "feeding", "debug", "n1", "okapi", "wombat", "cellar", "vault", "attic")


@pytest.mark.parametrize(
    ("private", "user", "visible"),
    [
        ("", None, "zebra keeper zoo feeding debug n1"),
        ("jobs,reservations,nodes,partitions,usage", None, ""),
        ("jobs,reservations", "nobody", "debug n1 wombat cellar attic"),  # The last two come from the user's own job.
        ("jobs,reservations,nodes,partitions,usage", "root", " ".join(SENSITIVE_NAMES)),
    ],
)
def test_no_page_reveals_private_or_hidden_data(fresh_web_ui, private, user, visible):
    fresh_web_ui.show(make_site_with_hidden_data(*[f"PrivateData={private}"] * bool(private)))
    client = WebClient(fresh_web_ui.port, user and token_of(fresh_web_ui.env, user))
    html = await_forecast(client).html + fetch_all_pages(client, "/jobs/1", "/jobs/2", "/jobs/3", "/?q=2&state=all")
    assert [name for name in SENSITIVE_NAMES if re.search(rf"\b{name}\b", html)] == visible.split()
    assert client.get("/nodes/attic").status == (200 if user == "root" else 404)


@pytest.mark.parametrize(("user", "jobs", "nodes"), [(None, 1, 2), ("nobody", 1, 2), ("root", 3, 3)])
def test_totals_include_hidden_partitions_only_for_operator_token(fresh_web_ui, user, jobs, nodes):
    fresh_web_ui.show(site := make_site_with_hidden_data())
    health = count_nodes_and_jobs(site.cluster) | {"status": "healthy"}
    fresh_web_ui.system.call = lambda *_: health
    token = {"Authorization": f"Bearer {token_of(fresh_web_ui.env, user)}"} if user else {}
    body = json.loads(WebClient(fresh_web_ui.port).get("/health", **token).html)
    assert (body["jobs"]["running"], body["nodes"]["total"]) == (jobs, nodes)
    lines = WebClient(fresh_web_ui.port).get("/metrics", **token).html.splitlines()
    assert {f"flurm_jobs_running {jobs}.0", f"flurm_nodes_total {nodes}.0"} <= set(lines)


def test_private_usage_is_not_derived_from_queue(web_ui):
    web_ui.show(make_site_with_hidden_data("PrivateData=usage"))
    assert "zoo" not in WebClient(web_ui.port).get("/usage").text


def test_job_visibility_groups_agree_with_permission_checks():
    site = make_site_with_hidden_data("PrivateData=jobs")
    for partition in ("debug", "cellar", "debug,cellar", "cellar,debug") * 2:
        site.submit(user=4711, partition=partition)
    for uid in (0, 4711, 4712, 9):
        context = Context(site.cluster, NEWEST, uid, uid, site.now_s, site.config)
        owned = {job.id for job in site.cluster.jobs.values() if job.spec.user_id == uid}
        listed = {job.id for job in authorization.filter_visible_jobs(context, site.cluster.jobs.values())}
        assert {job.id for group in JobGroupCache().visible_groups(context) for job in group.jobs} == listed | owned


def test_user_text_is_escaped_on_every_page(fresh_web_ui):
    site = make_site()
    texts = dict.fromkeys(("name", "comment", "account", "user_name"), MARKUP)
    site.start(**texts, time_limit_min=30)
    site.do(c.UpdateNode(0, "n2", "drain", MARKUP, now_s=site.now_s))
    spec = ReservationRequest(
        site.now_s + 7200, duration_s=60, nodes="n1", lists={"users": ("0",)}, uids={"0": 0}, plain={"comment": MARKUP}
    )
    site.do(c.SetReservation(0, "r", spec, is_new=True, now_s=site.now_s))
    fresh_web_ui.show(site)
    client, payload = WebClient(fresh_web_ui.port), "%22%3E%3Cimg%20src=x%3E"
    paths = [f"/?{name}={payload}" for name in ("q", "user", "account", "partition", "node")]
    html = await_forecast(client).html + fetch_all_pages(
        client, "/jobs/1", "/nodes/n2", f"/login?back=/{payload}", *paths
    )
    with client.events("/jobs/1") as events:
        html += "".join(next(parts for kind, parts in events if kind == "parts").values())
    assert html.count("&lt;img src=x onerror=&#39;x&#39;&gt;&#34;??") > 15
    assert not re.search("<img src=x|\u202e|\x1b", html)


def test_static_assets_are_local_and_cacheable(anonymous):
    urls = re.findall(r'(?:src|<link[^>]* href)="([^"]*)"', fetch_all_pages(anonymous))
    assert all(url.startswith("/static/") for url in urls) and len(set(urls)) == 3
    assert {anonymous.get(url).headers["Cache-Control"] for url in set(urls)} == {"max-age=31536000, immutable"}
    assert anonymous.get("/static/page.js?v=older").headers["Cache-Control"] == "no-store"


def test_templates_follow_running_release(anonymous, tmp_path, monkeypatch):
    before = anonymous.get("/tree").html
    shutil.copytree(web.__path__[0], newer := tmp_path / "web")
    (newer / "templates" / "tree.html").write_text("a newer tree")
    with monkeypatch.context() as upgraded:
        upgraded.setattr(web, "__path__", [str(newer), *web.__path__])
        assert anonymous.get("/tree").html == "a newer tree"
    assert "Supervision tree" in before and "Supervision tree" in anonymous.get("/tree").html


def test_buttons_on_pending_task_page_target_only_that_task(web_ui, busy_site):
    web_ui.show(busy_site)
    root = WebClient(web_ui.port, token_of(web_ui.env, "root"))
    targets = [re.findall(r'name="job" value="(.*?)"', root.get(f"/jobs/{name}").html) for name in ("61_7", "61")]
    assert targets == [["61_7"], ["61_0-99"]]


def test_job_page_shows_nodes_powering_up(web_ui):
    site = CloudSite()
    job = site.allocate("c1")
    web_ui.show(site)
    assert "is waiting for its allocated nodes to be powered up" in WebClient(web_ui.port).get(f"/jobs/{job}").text


def test_requeued_held_job_has_an_unknown_start(web_ui):
    site = CloudSite()
    job = site.allocate("n1")
    site.do(c.RequeueJob(0, Target(job), hold=True, now_s=site.now_s))
    site.do(c.EpilogDone(job, "n1", now_s=site.now_s))
    web_ui.show(site)
    text = WebClient(web_ui.port).get(f"/jobs/{job}").text
    assert "is held" in text and "Expected start unknown" in text


@pytest.mark.parametrize(
    ("status", "message"),
    [(253, "it ran out of memory"), (Errno.ESLURMD_IO_ERROR, "its input or output files could not be opened")],
)
def test_special_exit_status_is_not_shown_as_signal(web_ui, status, message):
    site = CloudSite()
    job = site.allocate("n1")
    site.do(c.BatchEnded(job, "n1", status, now_s=site.now_s))
    web_ui.show(site)
    text = WebClient(web_ui.port).get(f"/jobs/{job}").text
    assert (f"The job ended: {message}" in text, "signal" in text) == (True, False)


@pytest.mark.parametrize(
    ("cause", "message"),
    [
        (c.UpdateNode(0, "n1", "down", "fan", now_s=1000), "The job ended: one of its nodes failed"),
        (c.ExpireJobs((1,), now_s=1000), "The job ended: it reached its time limit"),
        (c.KillJob(0, Target(1), 19, now_s=1000), "was stopped by a signal"),
    ],
)
def test_externally_ended_or_stopped_job_shows_no_exit_status(web_ui, cause, message):
    site = CloudSite()
    job = site.allocate("n1", requeue=False)
    site.do(cause)
    web_ui.show(site)
    text = WebClient(web_ui.port).get(f"/jobs/{job}").text
    assert (message in text, "exit status" in text) == (True, False)


def test_job_page_shows_stage_out_failure(web_ui):
    site = BurstBufferSite()
    job = site.run_with_buffer()
    site.do(c.BatchEnded(job, "n1", 0, now_s=site.now_s))
    site.do(c.EpilogDone(job, "n1", now_s=site.now_s))
    site.finish_call(job, failure="full")
    web_ui.show(site)
    assert "its burst buffer data could not be staged out" in WebClient(web_ui.port).get(f"/jobs/{job}").text
