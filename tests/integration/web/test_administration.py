"""Tests of the administration forms' guards and editing rules, with a real controller."""

import html
import re

import pytest

from flurm.client.node_resumption import explain_unresumed
from flurm.web.pages.admin.page import ADMIN_FORMS, WHO_MAY
from protocol.constants import NodeStateFlag
from protocol.messages.nodes import NodeInfo
from tests.support.controller.in_process import running_controller
from tests.support.web.administration import ADMINISTRATOR, COORDINATOR, MEMBER, OPERATOR, SETTINGS, AdminSite
from tests.support.web.harness import MARKUP, WebClient
from tests.thorough import thorough_only

RESERVATION = {"StartTime": "now+1day", "Duration": "600", "Nodes": "n1", "Users": OPERATOR, "Flags": "OVERLAP"}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_controller(tmp_path_factory.mktemp("admin"), **SETTINGS) as application:
        yield AdminSite(application)


@pytest.fixture(scope="module")
def admin(site):
    return site.log_in(ADMINISTRATOR)


def form_values(response) -> dict[str, str]:
    pairs = re.findall(r'<input [^>]*?name="([^"]+)" value="([^"]*)"', response.html)
    return {name: html.unescape(value) for name, value in pairs}


def edit(client: WebClient, path: str, **values: str) -> None:
    """Open a form, change some fields and submit it successfully."""
    response = client.post(path, form_values(client.get(path)) | values)
    assert response.status == 303, response.text


def test_every_form_needs_a_login_and_the_same_origin(site, admin):
    anonymous, foreign = WebClient(site.port), {"Origin": "http://other.example"}
    for path in (f"/admin/{name}" for name in ADMIN_FORMS):
        assert (anonymous.get(path).status, anonymous.post(path, {}).status) == (401, 401)
        assert "sent from another site" in admin.post(path, {}, foreign).text
    assert admin.get("/admin/config").status == 404


def test_refusal_says_who_may_do_it(site):
    response = site.log_in(MEMBER).post("/admin/drain-nodes", {"Nodes": "n1", "Reason": "mine"})
    assert response.status == 403 and "Only administrators may do this" in response.text
    assert "Invalid user id" not in response.text and WHO_MAY.keys() == ADMIN_FORMS.keys()


def test_resuming_succeeds_if_only_some_nodes_were_drained(site, admin):
    assert admin.post("/admin/drain-nodes", {"Nodes": "n3", "Reason": "disk"}).status == 303
    assert admin.post("/admin/resume-nodes", {"Nodes": "n[3-4]"}).status == 303
    assert not site.cluster.nodes["n3"].is_out_of_service
    assert admin.post("/admin/resume-nodes", {"Nodes": "n9"}).status == 409


def test_node_that_cannot_be_resumed_is_named():
    nodes = [
        NodeInfo(name="n1", node_state=NodeStateFlag.DRAIN, reason="Low RealMemory"),
        NodeInfo(name="n2", node_state=0),
    ]
    expected = "n1 cannot return to service yet: Low RealMemory. The other nodes are in service."
    assert [explain_unresumed(names, nodes) for names in ("n[1-2]", "ALL", "n2")] == [expected, expected, None]


def test_ordinary_user_is_offered_no_forms(site):
    client = site.log_in(MEMBER)
    for path in ("/nodes", "/nodes/n1", "/reservations", "/accounts", "/accounts?account=lab", "/qos"):
        assert (response := client.get(path)).status == 200 and "/admin/" not in response.html


def test_private_data_applies_to_listings_and_forms(site, admin):
    edit(admin, "/admin/create-reservation", Name="private", **RESERVATION)
    member = site.log_in(MEMBER)
    text = "".join(member.get(f"/accounts{query}").text for query in ("", "?account=lab", f"?q={OPERATOR}"))
    assert f"{MEMBER} in lab" in text and not {COORDINATOR, "staff", "confidential"} & {*text.split()}
    assert {MEMBER, "confidential"} <= {*site.log_in(COORDINATOR).get("/accounts?account=lab").text.split()}
    for path in (
        "/accounts?account=staff",
        "/admin/change-account?account=staff",
        f"/admin/change-user?account=lab&user={COORDINATOR}",
        "/admin/change-reservation?reservation=private",
    ):
        assert (member.get(path).status, admin.get(path).status) == (404, 200)


@pytest.mark.parametrize(
    "path",
    [
        "remove-user?account=lab",
        f"remove-user?user={MEMBER}",
        "delete-account?account=x,lab",
        "delete-account?account='lab'",
        "delete-account?account=lab%00x",
        "delete-qos",
    ],
)
def test_missing_or_ambiguous_target_deletes_nothing(site, admin, path):
    before = site.cluster.registry
    assert admin.post(f"/admin/{path}", {}).status == 400 and site.cluster.registry == before


@pytest.mark.parametrize("text", [MARKUP, ",", "9" * 30, "n[", "-"])
@thorough_only
def test_invalid_values_are_reported_and_stay_in_the_form(admin, text):
    for name, valid, keys in (
        ("drain-nodes", {"Reason": "x"}, "Nodes"),
        ("create-reservation", RESERVATION, "StartTime Duration NodeCnt TRES"),
        ("create-account", {"Name": "invalid"}, "Parent MaxJobs DefaultQOS MaxWallDurationPerJob"),
    ):
        for key in keys.split():
            response = admin.post(f"/admin/{name}", valid | {key: text})
            assert response.status in (400, 409) and "<img src=x" not in response.html, key
            assert form_values(response)[key][:20] == text[:20]


@thorough_only
def test_durations_take_units(admin):
    assert admin.post("/admin/create-qos", {"Name": "units", "MaxWallDurationPerJob": "2h"}).status == 303
    assert form_values(admin.get("/admin/change-qos?qos=units"))["MaxWallDurationPerJob"] == "02:00:00"
    times = {"Name": "units", "StartTime": "2090-01-31T08:00", "Duration": "1h30m"}
    assert admin.post("/admin/create-reservation", RESERVATION | times).status == 303
    assert form_values(admin.get("/admin/change-reservation?reservation=units"))["EndTime"] == "2090-01-31T09:30:00"


@thorough_only
def test_form_keeps_changes_made_while_it_was_open(site, admin):
    site.sacctmgr("add account shared maxjobs=1 grptres=cpu=1,node=1")
    opened = form_values(admin.get(path := "/admin/change-account?account=shared"))
    site.sacctmgr("modify account shared set maxjobs=2 grptres=node=2")
    assert admin.post(path, opened | {"GrpTRES": "cpu=5,node=1"}).status == 303
    assert "GrpTRES cpu=5,node=2 MaxJobs 2" in admin.get("/accounts?account=shared").text


@thorough_only
def test_partly_refused_form_changes_nothing(site, admin):
    before = site.cluster.registry
    response = admin.post("/admin/change-account?account=lab", {"Description": "new", "Parent": "missing"})
    assert response.status == 409 and site.cluster.registry == before


@pytest.mark.parametrize("kind", ["account", "qos"])
@thorough_only
def test_every_limit_can_be_set_and_cleared(site, admin, kind):
    site.sacctmgr(f"add qos other-{kind}", f"add {kind} every")
    initial = form_values(admin.get(path := f"/admin/change-{kind}?{kind}=every"))
    names = {field.name for field in ADMIN_FORMS[f"change-{kind}"].fields} - {"Parent", "Description", "Organization"}
    special = dict.fromkeys(("QOSLevel", "DefaultQOS", "Preempt"), f"other-{kind}")
    special |= dict.fromkeys(("GrpWall", "MaxWallDurationPerJob", "PreemptExemptTime"), "01:00:00")
    special |= dict.fromkeys(("UsageFactor", "UsageThreshold", "LimitFactor"), "0.5")
    special |= {"Flags": "NoDecay", "PreemptMode": "cancel"}
    values = {name: special.get(name, "cpu=7" if "TRES" in name else "7") for name in names}
    edit(admin, path, **values)
    assert {name: text for name, text in form_values(admin.get(path)).items() if name in names} == values
    edit(admin, path, **dict.fromkeys(names, ""))
    assert form_values(admin.get(path)) | {"form-id": initial["form-id"]} == initial  # Each page has its own.


@thorough_only
def test_changes_spare_other_partitions_and_clusters(site, admin):
    site.sacctmgr("add cluster far", "add account both", "add user di account=both", "add user di account=both part=p")
    edit(admin, "/admin/change-user?account=both&user=di", MaxJobs="9")
    rows = [row for row in site.cluster.registry.associations.values() if row.limits.get("max_jobs") == 9]
    assert rows == [site.association("both", "di")]
    edit(admin, "/admin/remove-user?account=both&user=di&partition=p")
    assert site.association("both", "di") and not site.association("both", "di", "p")
    edit(admin, "/admin/delete-account?account=both")
    assert site.cluster.registry.association("far", "both") and not site.association("both")


@thorough_only
def test_reservation_becomes_what_the_form_shows(site, admin):
    values = {"Name": "edited", "Users": f"-{MEMBER},-{OPERATOR}", "Comment": "old"}
    edit(admin, "/admin/create-reservation", **RESERVATION | values)
    end_s = site.cluster.reservations["edited"].end_s
    edit(admin, "/admin/change-reservation?reservation=edited", StartTime="now+25hours", Users=f"-{MEMBER}", Comment="")
    stored = site.cluster.reservations["edited"]
    assert (stored.end_s, stored.users, stored.comment) == (end_s, (f"-{MEMBER}",), None)
