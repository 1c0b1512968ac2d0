"""Names with capitals beyond A to Z, which Slurm's programs leave as they are."""

import pytest

from tests.accounting.office import Cast, Office, why_not
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
CONF = "AccountingStorageEnforce=associations,qos", "PartitionName=Øst Nodes=n1 AllowAccounts=Økonomi AllowQos=Über"
SET_UP = (
    "add account ØKONOMI", "add account Århus parent=Økonomi", "add qos Über", "add user alice account=Århus",
    "modify user alice set qos+=Über",
    "add resource Ørsted server=s type=license count=1 cluster=testc percentallowed=100",
)  # fmt: skip


@pytest.mark.parametrize(
    ("keeper", "database", "whose"),
    [("embedded", "sqlite", ""), ("embedded", "postgresql", "flurm "), ("slurmdbd", "mariadb", "")],
)
def test_such_an_account_is_made_charged_listed_and_rid_of_its_jobs(keeper, database, whose):
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with Office(Cast(keeper, database, "flurm"), conf=CONF, nodes=("n1",)) as office:
        for each in SET_UP:
            office.does(f"{whose}sacctmgr -i {each}")
        office.until("scontrol show licenses | grep -q Ørsted@s")
        office.does(f"{whose}sbatch -p Øst -A ÅRHUS -q Über -L Ørsted@s --wrap 'sleep 60'", "alice")
        office.until(f"{whose}sacct -anPX -A Århus -q Über -o account,qos,state | grep -qx 'Århus|Über|RUNNING'")
        assert office.does(f"{whose}squeue -h -A Århus -q Über -o '%a %q'") == "Århus Über\n"
        assert "Århus|alice" in office.does(f"{whose}sshare -anP -A Århus -o account,user")
        assert office.does(f"{whose}scancel -A Århus; squeue -h -t running") == ""


@pytest.mark.parametrize("whose", ["", "flurm "])
def test_such_a_cluster_has_accounts_and_a_history(whose):
    if reason := why_not("22.05"):
        pytest.skip(reason)
    conf = "AccountingStorageEnforce=associations", "ClusterName=TROMSØ"
    with Office(Cast("embedded", "sqlite", "flurm"), conf=conf, nodes=("n1",)) as office:
        for each in ("account fisk", "user alice account=fisk"):
            office.does(f"{whose}sacctmgr -i add {each} cluster=TROMSØ")
        office.until(f"{whose}sbatch -M TROMSØ --wrap true", user="alice")
        office.until(f"{whose}sacct -anPX -o cluster,account,state | grep -qx 'tromsØ|fisk|COMPLETED'")
        assert "fisk|alice" in office.does(f"{whose}sshare -anP -o account,user")
