"""A joined cluster's only controller loses its disk, and is rebuilt from a backup as the manual says."""

import re

import pytest

from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.transcripts import parse_examples, read_section
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]
PAGE = "docs/administration/backup-and-restore.md"


def test_backup_and_keys_bring_back_jobs_settings_history_and_data_sets():
    create = re.search(r"(?s)```bash\n(.*?)```", read_section(PAGE, "Create a backup"))[1]
    restore = parse_examples(read_section(PAGE, "Restore a backup"))[0].commands.split("\n", 1)[1]
    with Network(has_slurm=False) as network:
        lab = SeparateHomes(network, controllers=1)
        (host,) = lab.controllers
        host.check("flurm config set max_array_size=77; mkdir /mnt/root/backup")
        host.check("mkdir project corpus; echo code > project/file; echo words > corpus/text", "alice")
        host.check("flurm data put corpus corpus; cd project; flurm run --sync --name early cat file", "alice")
        job = host.check("cd project; flurm submit --parsable --hold --data corpus cat file corpus/text", "alice")
        host.check(create.replace("/backup", "/mnt/root/backup"))
        host.check("flurm stop; find /var/lib/flurm /etc/flurm -mindepth 1 -delete")

        host.check("tar xzf /mnt/root/backup/flurm-keys.tar.gz -C /")
        host.check(restore.replace("/backup", "/mnt/root/backup"))
        assert re.search("max_array_size.* 77", host.check("flurm config show"))
        host.check(f"flurm scontrol release {job}")
        assert host.check(f"flurm wait {job.strip()} > /dev/null; flurm logs {job}", "alice") == "code\nwords\n"
        assert "early" in host.check("flurm history", "alice")
