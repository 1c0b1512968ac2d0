"""The GPU page and the page of usage over time, as HTML and in Chromium."""

import re
import time

import pytest
from msgspec.structs import replace
from playwright.sync_api import expect

from flurm.bridge.gpus.listing import list_gpus
from flurm.config.accounting import accounting_addresses
from flurm.core import commands as c
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from flurm.core.records.reservations import ReservationRequest
from flurm.net.persistent import connect_to_accounting
from flurm.slurm.periods import HOUR_S, hour_start
from flurm.web import metrics
from flurm.web.pages import purged_jobs, utilization
from flurm.web.viewer import Viewer
from protocol.constants import DbdMessageType
from protocol.gpu_samples import GpuReport, GpuSample, total_by_model, total_by_user
from protocol.messages import DbCluster, DbClusterAccounting, DbdRollUsage, DbTresNoalloc
from tests.support.controller.in_process import running_controller
from tests.support.waiting import wait_until
from tests.support.web.browser import chromium, open_tab
from tests.support.web.harness import MARKUP, WebClient, make_gpu_lab, make_site, token_of
from tests.support.web.user_actions import CURRENT_USER
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture
def history(monkeypatch):
    """Let accounting report 8 GPUs, of which 6 were allocated in the last day and 2 in the 29 days before."""
    end_s, gpus = hour_start(int(time.time())), DbTresNoalloc(count=8, type="gres", name="gpu")
    hours = [
        DbClusterAccounting(
            tres_rec=gpus, period_start=end_s - age * HOUR_S, alloc_secs=HOUR_S * (6 if age <= 24 else 2)
        )
        for age in range(1, 30 * 24 + 1)
    ]
    monkeypatch.setattr(purged_jobs, "query_accounting", lambda *_: [DbCluster(accounting_list=hours)])


def test_gpu_page_shows_each_device_and_the_totals(web_ui):
    web_ui.show(make_gpu_lab())
    text = WebClient(web_ui.port, token_of(web_ui.env, "nobody")).get("/gpus").text
    assert (
        "a100 1 of 8 free 66 % utilized rtx_4090 1 of 4 free 42 % utilized GPUs by user alice 4 bob 2 carol 1" in text
    )
    assert "gpu1 #0 a100 allocated 1 finetune-7b alice 98 % 37.0 / 40 GiB" in text
    assert re.search(r"gpu2 #2 a100 allocated 3 notebook ends at .+ if idle carol 0 % 0.3 / 40 GiB 21:40", text)
    assert "ws1 #0 rtx_4090 occupied outside FLURM: python (pid 48213) dave 83 %" in text
    assert "ws2 #1 rtx_4090 unavailable not measured" in text


@pytest.mark.parametrize(("private", "shown"), [("jobs", "gpu1 #0 a100 allocated 98 %"), ("nodes", "Only operators")])
def test_gpu_page_honors_private_data(web_ui, private, shown):
    site = make_gpu_lab()
    site.config = replace(site.config, private_data=(private,))
    web_ui.show(site)
    client = WebClient(web_ui.port, token_of(web_ui.env, "nobody"))
    assert shown in client.get("/gpus").text
    assert not re.search("alice|finetune|dave|48213", client.get("/gpus").html + client.get("/gpus?q=lic").html)
    assert "No GPUs to show" in client.get("/gpus?q=alice").text or private == "nodes"


def test_link_of_a_user_selects_the_whole_name(web_ui):
    web_ui.show(make_gpu_lab())
    client = WebClient(web_ui.port)
    assert 'href="/gpus?user=alice"' in client.get("/gpus").html
    assert "4 of 4" in client.get("/gpus?user=alice").text
    assert "No GPUs to show" in client.get("/gpus?user=al").text


def test_job_page_shows_the_idle_warning(web_ui):
    web_ui.show(make_gpu_lab())
    assert "unless it uses a GPU (idle_gpu_timeout): its GPU was at 0%" in WebClient(web_ui.port).get("/jobs/3").text


def test_job_name_stays_text(web_ui):
    web_ui.show(make_gpu_lab(MARKUP))
    assert "&lt;img src=x" in WebClient(web_ui.port).get("/gpus").html


def test_cluster_without_gpus_says_so(web_ui):
    web_ui.show(make_site())
    assert "No node has a GPU" in WebClient(web_ui.port).get("/gpus").text


@pytest.mark.usefixtures("history")
@pytest.mark.parametrize(("period", "mean"), [("day", "6"), ("week", "2.57"), ("month", "2.13"), ("ever", "6")])
def test_usage_over_time_has_the_mean_of_the_period(web_ui, period, mean):
    web_ui.show(make_gpu_lab())
    text = WebClient(web_ui.port, token_of(web_ui.env, "nobody")).get(f"/utilization?period={period}").text
    assert f"GPUs {mean} of 8 on average · peak 6" in text


@thorough_only
def test_usage_over_time_comes_from_accounting(tmp_path, monkeypatch):
    monkeypatch.setattr(utilization, "hour_start", lambda now_s: hour_start(now_s) + HOUR_S)  # This hour is over.
    with running_controller(tmp_path, embedded_node=True) as controller:
        env = controller.system.env
        client = WebClient(env.config.http_port, token_of(env, CURRENT_USER.pw_name))

        def find_cpu_chart():
            with connect_to_accounting(accounting_addresses(env.config), "test", env.authority.signer) as accounting:
                now_s = int(time.time())
                accounting.ask(DbdMessageType.DBD_ROLL_USAGE, DbdRollUsage(start=now_s - HOUR_S, end=now_s + HOUR_S))
            return re.search(r"CPUs 0 of (\d+) on average", client.get("/utilization?period=month").text)

        assert int(wait_until(find_cpu_chart, 60)[1]) == sum(node.cpus for node in env.published.cluster.nodes.values())


@pytest.mark.usefixtures("history")
def test_usage_over_time_needs_a_login(web_ui):
    web_ui.show(make_gpu_lab())
    assert "on average" not in WebClient(web_ui.port).get("/utilization").text


@thorough_only
def test_gpu_page_follows_new_samples_and_filters_while_typing(browser, fresh_web_ui):
    fresh_web_ui.show(site := make_gpu_lab())
    with open_tab(browser, fresh_web_ui.port) as page:
        page.goto("/")
        page.get_by_role("navigation", name="Pages").get_by_role("link", name="GPUs").click()
        expect(page.locator("#live")).to_have_text("live")
        site.gpu_samples.record(GpuReport("gpu1", 9, (GpuSample(0, 12, 12, 1024, 40960),)), site.now_s, 3600)
        expect(page.locator("td.load").first).to_have_text("12 %")
        page.get_by_role("searchbox").fill("bob")
        expect(page.locator("td.device")).to_have_text(["gpu2 #0", "gpu2 #1"])
        page.get_by_role("link", name="2", exact=True).first.click()
        expect(page).to_have_title(re.compile("sweep-lr"))


@thorough_only
@pytest.mark.usefixtures("history")
@pytest.mark.parametrize("size", ["phone", "tablet", "desk"])
def test_pages_fit_the_screen_and_lead_to_each_period(browser, fresh_web_ui, size):
    fresh_web_ui.show(make_gpu_lab("w" * 1000))
    overflow = "document.documentElement.scrollWidth - innerWidth"
    with open_tab(browser, fresh_web_ui.port, size) as page:
        page.goto(f"/login?back=/gpus#{token_of(fresh_web_ui.env, 'root')}", wait_until="commit")
        expect(page.locator("#live")).to_have_text("live")
        assert page.evaluate(overflow) <= 0
        assert page.locator("#devices").evaluate("(card) => card.scrollWidth <= card.clientWidth")
        page.get_by_role("link", name="Use over the last day").click()
        page.get_by_role("link", name="Last month").click()
        expect(page.locator("figcaption")).to_contain_text("2.13 of 8")
        expect(page.get_by_role("img", name="GPUs over time")).to_be_visible()
        assert page.evaluate(overflow) <= 0


def make_divided_site():
    """Build a node with two GPUs, of which alice holds 0.75."""
    site = make_site(
        "GresTypes=gpu", "SelectType=select/cons_tres", "NodeName=ws CPUs=8 RealMemory=8000 Gres=gpu:a100:2",
        "PartitionName=gpu Nodes=ws Default=YES DefMemPerCPU=100",
    )  # fmt: skip
    devices = [Device(name, index, "a100", n) for name, n in (("gpu", 1), ("milligpu", 1000)) for index in range(2)]
    facts = NodeFacts(cpus=8, real_memory_mib=8000, is_flurm=True)
    site.do(c.RegisterNode(now_s=site.now_s, name="ws", facts=facts, reported_gres=tuple(devices)))
    site.submit(user=1001, user_name="alice", tres_per_job="gres:milligpu:750", time_limit_min=60)
    site.schedule()
    return site


def test_part_of_a_gpu_has_one_count_everywhere(web_ui):
    web_ui.show(make_divided_site())
    client = WebClient(web_ui.port)
    assert re.findall(r"([\d.]+) of 2\b", client.get("/nodes/ws").text) == ["0.75"] * 3
    assert "GPUs in use 0.75 of 2" in client.get("/").text and "a100 0.75/2" in client.get("/nodes").text
    assert "1.25 of 2 free GPUs by user alice 0.75" in client.get("/gpus").text
    listing = list_gpus(Viewer(web_ui.system, 0).context)
    assert total_by_user(listing) == [("alice", 0.75)]
    samples = {sample.name: sample.value for family in _gpu_families(web_ui) for sample in family.samples}
    assert (samples["flurm_user_gpus"], samples["flurm_allocated_gpus"]) == (0.75, 0.75)


def _gpu_families(web_ui):
    context = Viewer(web_ui.system, 0).context
    return [*metrics._gpu_metrics(context), *metrics._resource_metrics([context.cluster.nodes["ws"]])]


def test_reserved_gpu_is_not_free(web_ui):
    site = make_divided_site()
    request = ReservationRequest(
        site.now_s, duration_s=3600, nodes="ws", flags=("IGN_JOBS",), lists={"users": ("bob",)}, uids={"bob": 1002}
    )
    site.do(c.SetReservation(0, "course", request, is_new=True, now_s=site.now_s))
    site.cluster = site.cluster.with_(
        reservations=site.cluster.reservations.set("course", site.cluster.reservations["course"].with_(has_begun=True))
    )
    web_ui.show(site)
    text = WebClient(web_ui.port).get("/gpus").text
    assert "0 of 2 free" in text and "a100 reserved" in text
    (total,) = total_by_model(list_gpus(Viewer(web_ui.system, 0).context))
    assert (total.allocated, total.unavailable, total.free) == (0.75, 1.25, 0)


def test_usage_over_time_includes_parts_of_gpus():
    hours = [
        DbClusterAccounting(tres_rec=DbTresNoalloc(count=n, type="gres", name=name), alloc_secs=held * HOUR_S)
        for name, n, held in (("gpu", 2, 1), ("milligpu", 0, 750))
    ]
    (chart,) = utilization.build_usage_charts(hours, utilization.Period(1, 1), HOUR_S)
    assert (chart.last, chart.peak, chart.allocated) == ("1.75", "1.75", "2")
