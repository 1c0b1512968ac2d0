"""Tests of job arrays that are folded into one row per state."""

import re

import pytest

from tests.support.web.harness import WebClient, make_site, token_of


@pytest.fixture
def site(web_ui):
    """Publish a cluster with array 1, of which tasks 0 to 3 are running on one node."""
    site = make_site(
        "SelectType=select/cons_tres",
        "SelectTypeParameters=CR_CPU",
        "NodeName=wide CPUs=4",
        "PartitionName=arrays Nodes=wide",
    )
    site.submit(array="0-9", partition="arrays")
    site.schedule()
    web_ui.show(site)
    return site


@pytest.mark.parametrize("path", ["/?state=running", "/?state=running&sort=-job", "/nodes/wide"])
def test_tasks_in_one_state_share_a_row_that_opens_them(site, web_ui, path):
    client = WebClient(web_ui.port)
    folded = client.get(path)
    assert folded.jobs == ["1_[0-3]"] and "4 tasks" in folded.text
    link = re.search(r'<td class="job"><a href="([^"]+)', folded.html)[1].replace("&amp;", "&")
    assert sorted(client.get(link).jobs) == ["1_0", "1_1", "1_2", "1_3"]


def test_search_for_a_job_id_lists_each_task(site, web_ui):
    assert sorted(WebClient(web_ui.port).get("/?q=1").jobs) == ["1_0", "1_1", "1_2", "1_3", "1_[4-9]"]


def test_selecting_a_folded_row_selects_exactly_its_tasks(site, web_ui):
    client = WebClient(web_ui.port, token_of(web_ui.env, "root"))
    (target,) = re.findall(r'name="job" value="([^"]+)', client.get("/?state=running").html)
    site.kill(target)
    web_ui.show(site)
    assert (client.get("/?state=ended").jobs, client.get("/?state=pending").jobs) == (["1_[0-3]"], ["1_[4-9]"])
