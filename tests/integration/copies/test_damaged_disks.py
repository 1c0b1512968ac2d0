"""A disk changes stored bytes, in a lab whose hosts share no files. Nobody gets them, and they are repaired."""

import json
import re

import pytest

from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.three_nodes import STORE, ThreeNodes
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(600)]
SPOOL = "/var/spool/flurm/slurmd"
MAKE = "head -c 6M /dev/urandom | tee {} | md5sum"


@pytest.fixture(scope="module")
def lab():
    with Network(has_slurm=False) as network:
        yield ThreeNodes(network)


@pytest.fixture
def project(lab, request):
    yield lab.project(re.sub(r"\W", "", request.node.name)[-40:])
    lab.power_on()


def damage(node, pattern):
    change = "t=$(stat -c %.9Y {}); printf damaged! | dd of={} bs=1 seek=100000 conv=notrunc status=none"
    change += "; touch -d @$t {}; echo {}"  # A disk changes no times.
    assert node.check(f"find {pattern} -type f -size +200k -exec sh -c '{change}' ';'")


def scrub(node):
    node.check(f"rm -f {SPOOL}/scrubbed")


def await_repair(lab, node):
    wait_until(lambda: not node.run(f"test -e {STORE}/_damaged/_last").exit, 60)
    wait_until(
        lambda: (
            not node.check(f"ls {STORE}/_damaged {SPOOL}/data 2>&1 | grep -E '^(data|job)-|^[0-9]+-|damaged$' || true")
        ),
        60,
    )
    lab.wait_for(f"flurm status | grep {node.name}", "have been repaired")
    assert f"node {node.name}: stored files in {SPOOL} were found damaged" in lab.controller.check("flurm status")
    node.check(f"rm {STORE}/_damaged/_last")


def put(lab, project, name):
    """Upload a data set, and return its checksum and its holders."""
    checksum = project.check(f"mkdir {name}; {MAKE.format(f'{name}/data')}")
    project.check(f"flurm data put {name} {name}")
    holders = [node for node in lab.nodes if not node.run(f"grep -q '\"{name}\"' {STORE}/data-*/head").exit]
    return checksum, holders


def copy_of(name):
    return f"$(dirname $(grep -l '\"{name}\"' {STORE}/data-*/head))"


def test_data_set_comes_from_the_intact_holder_which_repairs_the_other(lab, project):
    checksum, (bad, good) = put(lab, project, "one")
    damage(bad, copy_of("one"))
    assert project.check(f"flurm run -w {bad.name} --data one 'md5sum < one/data'") == checksum
    await_repair(lab, bad)
    lab.power_off(good.name)
    assert project.check("flurm data get one again >&2; md5sum < again/data") == checksum


def test_data_set_without_an_intact_holder_fails_and_names_the_file(lab, project):
    _, holders = put(lab, project, "two")
    for node in holders:
        damage(node, copy_of("two"))
    for line in ("flurm run --data two true", "flurm data get two again"):
        result = project.run(line)
        assert result.exit and "data is damaged" in result.stdout + result.stderr, result
    lab.wait_for("flurm status", "are not repaired yet")
    project.check("flurm data rm two")
    for node in holders:
        await_repair(lab, node)


def test_plain_files_that_jobs_read_are_reread_and_repaired(lab, project):
    checksum, node = put(lab, project, "three")[0], lab.nodes[0]
    run = "flurm run -w node1 --data three 'md5sum < three/data'"
    cached = project.check("flurm run -w node1 --data three readlink three").strip()
    wait_until(lambda: not node.run(f"test -e {cached.removesuffix('/files')}.sums").exit, 60)
    damage(node, cached)
    scrub(node)
    await_repair(lab, node)
    assert project.check(run) == checksum


@pytest.mark.parametrize("rest", ["true", "sleep 600"], ids=["ended", "running"])
def test_copies_of_a_directory_and_of_output_are_sent_again(lab, project, rest):
    job, holder = project.submit(f"--sync -w node1 '{MAKE.format('model')}; seq 99999; {rest}'"), lab.nodes[1]

    def is_copied():
        head = json.loads(holder.run(f"cat {STORE}/job-{job}-*/head").stdout or "{}")
        return head.get("size", 0) > 6 << 20 and holder.run(f"grep -qx 99999 {STORE}/_output/{job}-*.stdout").exit == 0

    wait_until(is_copied, 90)
    output = project.check(f"flurm logs {job}")
    damage(holder, f"{STORE}/job-{job}-* {STORE}/_output/{job}-*")
    scrub(holder)
    await_repair(lab, holder)
    lab.power_off("node1")
    assert project.check(f"flurm cp {job}:model . && md5sum < model") == output.partition("\n")[0] + "\n"
    assert project.check(f"flurm logs {job}") == output
    damage(holder, f"{STORE}/job-{job}-*")
    result = project.run(f"flurm cp {job}:model again")
    assert result.exit == 1 and "model is damaged" in result.stderr and project.run("test -e again").exit
    project.check(f"flurm cancel {job} || true")
    lab.power_on()
    wait_until(lambda: project.run(f"flurm wait {job} || true; flurm clean {job}").exit == 0, 60)
    await_repair(lab, holder)


def test_status_names_a_controller_whose_snapshot_is_damaged(lab, project):
    project.write("train.py", "print('trained')")
    job = project.submit("--sync --hold python train.py")
    update = "UPDATE contents SET data = zeroblob(9)"
    change = f"import sqlite3, sys; sqlite3.connect(sys.argv[1], autocommit=True).execute({update!r})"
    lab.controller.check(f'python -c "{change}" /var/lib/flurm/code/$(id -u alice).db')
    project.run(f"flurm scontrol release {job}; flurm wait {job}")
    assert "code snapshots in /var/lib/flurm were found damaged" in project.check("flurm status")
    assert "controller ctl1" in lab.controller.check("flurm status | grep damaged")


def test_copies_without_a_head_are_sent_again(lab, project):
    checksum, (bad, good) = put(lab, project, "four")
    job, holder = project.submit("--sync -w node1 'echo weights > model; echo done'"), lab.nodes[1]
    heads = f"{STORE}/job-{job}-*/head {STORE}/_output/{job}-*.json"
    wait_until(lambda: holder.run(f"cat {heads}").stdout.count('is_final": true') == 2, 90)
    holder.check(f"truncate -s 9 {heads} {STORE}/job-{job}-*/spare")
    bad.check(f"truncate -s 9 {copy_of('four')}/{{head,spare}}")
    for node in {holder, bad}:
        scrub(node)
        await_repair(lab, node)
    lab.power_off(good.name)
    assert project.check("flurm data get four again >&2; md5sum < again/data") == checksum
    lab.power_on()
    lab.power_off("node1")
    assert project.check(f"flurm cp {job}:model . && cat model && flurm logs {job}") == "weights\ndone\n"


def test_run_whose_data_set_has_changed_is_killed_and_the_next_gets_the_stored_bytes(lab, project):
    checksum, _ = put(lab, project, "five")
    job = project.submit("-w node1 --data five 'readlink five; sleep 600'")
    cached = lab.wait_for(f"flurm logs {job}", "/files").strip()
    lab.nodes[0].check(f"echo edited > {cached}/data")
    assert project.check("flurm run -w node1 --data five 'md5sum < five/data'") == checksum
    assert "FAILED" in project.run(f"flurm wait {job}").stdout
    assert "data has changed or is damaged" in project.check(f"flurm why {job}")


def test_controller_rebuilds_a_database_that_it_cannot_open(lab, project):
    project.check("flurm run --sync true")
    lab.controller.check("printf R | dd of=/var/lib/flurm/code/$(id -u alice).db conv=notrunc status=none")
    assert project.check("flurm run --sync python train.py") == "version 1\n"
    assert lab.controller.check("ls /var/lib/flurm/code/*.damaged-*")
