"""Every field of every administration form changes a cluster as scontrol or sacctmgr changes its twin."""

import shlex
from typing import NamedTuple

import pytest

from flurm.client.connection import client_from_config
from flurm.client.sacctmgr import command as sacctmgr
from flurm.client.scontrol import command as scontrol
from flurm.client.version_negotiation import NegotiatingClient
from flurm.web.pages.admin.page import ADMIN_FORMS
from tests.support.controller.in_process import running_controller
from tests.support.web.administration import ADMINISTRATOR, MEMBER, OPERATOR, SETTINGS, AdminSite


class Case(NamedTuple):
    """A form's path and values, the command that is to get the same values, and a command that prepares for both."""

    path: str
    values: dict[str, str]
    command: str
    setup: str = ""


def every_field(form: str, **given: str) -> dict[str, str]:
    """Return values for all fields of a form. The numbers differ, so that no field can pass for another."""
    values = {"QOSLevel": "normal,spare", "DefaultQOS": "spare", "Preempt": "spare", "PreemptMode": "cancel"}
    values |= {"Flags": "NoDecay", "Parent": "staff", "Partitions": "p", "Users": MEMBER} | given
    return {
        field.name: values.get(field.name, f"cpu={number}" if "TRES" in field.name else str(number))
        for number, field in enumerate(ADMIN_FORMS[form].fields, 2)
    }


RESERVATION = {"StartTime": "2090-01-31T08:00", "EndTime": "2090-01-31T18:00", "Users": OPERATOR, "PartitionName": "p"}
CREATE = "scontrol create ReservationName=r"
EXISTING = f"{CREATE} StartTime=2090-01-30T08:00 EndTime=2090-01-31T12:00 Users={OPERATOR} PartitionName=p NodeCnt=1"
RESERVATION_EDITS = [
    {"NodeCnt": "2"},
    {"NodeCnt": "2", "Comment": "a field of newer protocol versions"},
    {"CoreCnt": "3"},
    {"CoreCnt": "3", "Comment": "newer"},
    {"Nodes": "m[2-3]", "CoreCnt": "1,3"},
    {"TRES": "node=3"},
    {"TRES": "cpu=2,license/matlab=1"},
    {"NodeCnt": "1", "Features": "fast"},
    {"NodeCnt": "1", "PartitionName": "q"},
    {"Licenses": "matlab:2", "Flags": "OVERLAP", "Accounts": "staff"},
    {"Users": "", "Groups": "root"},
    {"StartTime": "2090-01-31T09:00", "EndTime": "2090-01-31T10:00"},
    {"Duration": "90", "EndTime": ""},
]
NODES, DRAIN = {"Nodes": "m[1-2]"}, "scontrol update NodeName=m[1-2] State=drain"
ADD_USER, OF_USER = f"sacctmgr add user {MEMBER} account=", f"user={MEMBER}"
CASES = [
    *(Case("create-reservation", {"Name": "r"} | RESERVATION | edit, CREATE) for edit in RESERVATION_EDITS),
    *(
        Case("change-reservation?reservation=r", edit, "scontrol update ReservationName=r", EXISTING)
        for edit in RESERVATION_EDITS
    ),
    Case("delete-reservation?reservation=r", {}, "scontrol delete ReservationName=r", EXISTING),
    Case("drain-nodes", NODES | {"Reason": "a disk"}, DRAIN),
    Case("move-jobs", NODES | {"Reason": "a fan"}, DRAIN),
    Case("resume-nodes", NODES, "scontrol update NodeName=m[1-2] State=resume", f"{DRAIN} Reason=old"),
    Case("create-account", every_field("create-account", Name="a"), "sacctmgr add account"),
    Case("change-account?account=b", every_field("change-account"), "sacctmgr modify account b set",
         "sacctmgr add account b"),
    Case("delete-account?account=c", {}, "sacctmgr delete account c", "sacctmgr add account c"),
    Case("add-users?account=d", every_field("add-users"), "sacctmgr add user account=d", "sacctmgr add account d"),
    Case(f"change-user?account=lab&{OF_USER}", every_field("change-user"),
         f"sacctmgr modify user {MEMBER} where account=lab set"),
    Case(f"set-default-account?account=e&{OF_USER}", {}, f"sacctmgr modify user {MEMBER} set DefaultAccount=e",
         f"{ADD_USER}e"),
    Case(f"remove-user?account=f&{OF_USER}", {}, f"sacctmgr delete user {MEMBER} account=f", f"{ADD_USER}f"),
    Case("add-coordinators?account=e", {"Users": MEMBER}, "sacctmgr add coordinator account=e"),
    Case(f"remove-coordinator?account=f&{OF_USER}", {}, f"sacctmgr delete coordinator account=f names={MEMBER}",
         f"sacctmgr add coordinator account=f names={MEMBER}"),
    Case("create-qos", every_field("create-qos", Name="g"), "sacctmgr add qos"),
    Case("change-qos?qos=h", every_field("change-qos"), "sacctmgr modify qos h set", "sacctmgr add qos h"),
    Case("delete-qos?qos=i", {}, "sacctmgr delete qos i", "sacctmgr add qos i"),
]  # fmt: skip


class Twin(AdminSite):
    """A site with two partitions, whose nodes have something for each field of a reservation."""

    def __init__(self, application) -> None:
        super().__init__(application)
        self.config, self.admin = application.config, self.log_in(ADMINISTRATOR)
        self.run("scontrol create NodeName=m[1-3] CPUs=4 State=CLOUD")
        self.run("scontrol create NodeName=m4 CPUs=4 Feature=fast State=CLOUD")
        self.run("scontrol create PartitionName=p Nodes=m[1-4]")
        self.run("scontrol create PartitionName=q Nodes=m3")
        self.sacctmgr("add qos spare", "add account e,f")

    def run(self, line: str, *more: str) -> None:
        program, *args = shlex.split(line)
        run, args = (scontrol.run, args) if program == "scontrol" else (sacctmgr.run, ["-i", *args])
        assert run([*args, *more], lambda: NegotiatingClient(client_from_config(self.config))) == 0

    def state(self):
        """Return all that a form can change, without the times at which it happened."""
        cluster, registry = self.cluster, self.cluster.registry
        reservations = [item.with_(lead_s=0) for item in cluster.reservations.values()]
        nodes = {name: (node.is_out_of_service, node.reason) for name, node in cluster.nodes.items()}
        return reservations, nodes, *map(dict, (registry.accounts, registry.users, registry.associations, registry.qos))


@pytest.fixture(scope="module")
def running_twins(tmp_path_factory):
    settings = SETTINGS | {"licenses": "matlab:4", "slurm.GresTypes": "gpu"}
    # With power saving, nodes can be reserved although they have no daemon.
    settings |= {"slurm.SuspendProgram": "/bin/true", "slurm.ResumeProgram": "/bin/true", "slurm.SuspendTime": 3600}
    with (
        running_controller(tmp_path_factory.mktemp("forms"), **settings) as first,
        running_controller(tmp_path_factory.mktemp("commands"), **settings) as second,
    ):
        yield Twin(first), Twin(second)


@pytest.fixture
def twins(running_twins):
    yield running_twins
    for site in running_twins:
        for name in site.cluster.reservations:
            site.run(f"scontrol delete ReservationName={name}")


def test_cases_cover_every_field_of_every_form():
    covered = {}
    for case in CASES:
        covered.setdefault(case.path.partition("?")[0], set()).update(case.values)
    assert covered == {name: {field.name for field in form.fields} for name, form in ADMIN_FORMS.items()}


def shown_values(case: Case) -> dict[str, str]:
    """Return the fields that a browser sends for the reservation `EXISTING` before any is edited."""
    if not case.path.startswith("change-reservation"):
        return {}
    values = {"StartTime": "2090-01-30T08:00", "EndTime": "2090-01-31T12:00", "Users": OPERATOR, "PartitionName": "p"}
    return values | {f"before-{name}": value for name, value in values.items()}


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.path.partition("?")[0])
def test_form_does_what_its_command_does(twins, case):
    by_form, by_command = twins
    for site in twins if case.setup else ():
        site.run(case.setup)
    before = by_command.state()
    named = {"Nodes"} if "NodeName" in case.command else {"Name"} if case.command == CREATE else set()
    is_clearing = case.path.startswith("change-reservation")
    args = [
        f"{name}={value}"
        for name, value in case.values.items()
        if name not in named and (value or (is_clearing and name == "Users"))
    ]
    by_command.run(case.command, *args)
    response = by_form.admin.post(f"/admin/{case.path}", shown_values(case) | case.values)
    assert response.status == 303, response.text
    assert by_form.state() == by_command.state() != before


def test_limits_and_reservations_take_the_resource_names_of_quotas(twins):
    by_form, by_command = twins
    for path, values, command in (
        ("create-account", {"Name": "j", "GrpTRES": "gpus=2, CPUs=4,memory=1G"},
         "sacctmgr add account j GrpTRES=gres/gpu=2,cpu=4,mem=1G"),
        ("change-account?account=j", {"before-GrpTRES": "cpu=4,gres/gpu=2,mem=1G", "GrpTRES": "cpu=4,gpus=3"},
         "sacctmgr modify account j set GrpTRES=gres/gpu=3,mem=-1"),
        ("create-reservation", {"Name": "r", "TRES": "cpus=3"} | RESERVATION,
         " ".join([CREATE, "TRES=cpu=3", *map("=".join, RESERVATION.items())])),
    ):  # fmt: skip
        by_command.run(command)
        assert by_form.admin.post(f"/admin/{path}", values).status == 303
        assert by_form.state() == by_command.state()


def test_reservation_of_gpus_that_no_node_has_is_refused(twins):
    response = twins[0].admin.post("/admin/create-reservation", RESERVATION | {"TRES": "gpus=1"})
    assert response.status == 409 and "Requested nodes are busy" in response.text


def test_core_counts_that_scontrol_cannot_send_are_refused(twins):
    values = RESERVATION | {"Nodes": "m[2-3]", "CoreCnt": "1,3", "Comment": "newer"}
    response = twins[0].admin.post("/admin/create-reservation", values)
    assert response.status == 400 and "CoreCnt must be a single total" in response.text
