"""Tests of names with non-ASCII capital letters, which Slurm's programs do not convert to lower case."""

import pytest

from tests.support.accounting.sandbox import AccountingSandbox, Deployment, accounting_skip_reason
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]
CONF = "AccountingStorageEnforce=associations,qos", "PartitionName=Øst Nodes=n1 AllowAccounts=Økonomi AllowQos=Über"
SETUP_COMMANDS = (
    "add account ØKONOMI", "add account Århus parent=Økonomi", "add qos Über", "add user alice account=Århus",
    "modify user alice set qos+=Über",
    "add resource Ørsted server=s type=license count=1 cluster=testc percentallowed=100",
)  # fmt: skip


@pytest.mark.parametrize(
    ("backend", "database", "prefix"),
    [("embedded", "sqlite", ""), ("embedded", "postgresql", "flurm "), ("slurmdbd", "mariadb", "")],
)
def test_non_ascii_account_works_in_all_commands(backend, database, prefix):
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    with AccountingSandbox(Deployment(backend, database, "flurm"), conf=CONF, nodes=("n1",)) as sandbox:
        for args in SETUP_COMMANDS:
            sandbox.check_output(f"{prefix}sacctmgr -i {args}")
        sandbox.wait_until("scontrol show licenses | grep -q Ørsted@s")
        sandbox.check_output(f"{prefix}sbatch -p Øst -A ÅRHUS -q Über -L Ørsted@s --wrap 'sleep 60'", "alice")
        sandbox.wait_until(f"{prefix}sacct -anPX -A Århus -q Über -o account,qos,state | grep -qx 'Århus|Über|RUNNING'")
        assert sandbox.check_output(f"{prefix}squeue -h -A Århus -q Über -o '%a %q'") == "Århus Über\n"
        assert "Århus|alice" in sandbox.check_output(f"{prefix}sshare -anP -A Århus -o account,user")
        assert sandbox.check_output(f"{prefix}scancel -A Århus; squeue -h -t running") == ""


@pytest.mark.parametrize("prefix", ["", "flurm "])
def test_non_ascii_cluster_name_has_accounts_and_history(prefix):
    if reason := accounting_skip_reason("22.05"):
        pytest.skip(reason)
    conf = "AccountingStorageEnforce=associations", "ClusterName=TROMSØ"
    with AccountingSandbox(Deployment("embedded", "sqlite", "flurm"), conf=conf, nodes=("n1",)) as sandbox:
        for args in ("account fisk", "user alice account=fisk"):
            sandbox.check_output(f"{prefix}sacctmgr -i add {args} cluster=TROMSØ")
        sandbox.wait_until(f"{prefix}sbatch -M TROMSØ --wrap true", user="alice")
        sandbox.wait_until(f"{prefix}sacct -anPX -o cluster,account,state | grep -qx 'tromsØ|fisk|COMPLETED'")
        assert "fisk|alice" in sandbox.check_output(f"{prefix}sshare -anP -o account,user")
