"""Slurm's own clients get from FLURM what they get from real slurmctld: stdout, stderr and exit status of every story.

One cluster per release serves all stories; a story that ends it, or that got stuck, gets or leaves a new one. What real
Slurm answered lies in `golden/` (see record.py); the few answers in which FLURM differs by intent in accepted.py.
Native clients are 22.05; newer ones come from other Debian roots.
"""

from __future__ import annotations

import os
import shutil
import zlib
from collections.abc import Iterator

import pytest

from tests.slurm import flurm_cluster, golden, roots
from tests.slurm.accepted import as_flurm_answers
from tests.slurm.cluster import ALL_RELEASES, Cluster
from tests.slurm.record import difference
from tests.slurm.story import Story, StoryStuck, run, stories
from tests.thorough import THOROUGH, thorough_only


def why_not(release: str) -> str | None:
    """Why stories cannot be played with clients of a release here; None where they can."""
    if os.geteuid() != 0:
        return "namespaces and users of their own need root"
    for program in ("sbatch", "munged", "unshare", "nsenter", "ip"):
        if shutil.which(program) is None:
            return f"{program} is not installed (slurm-client, munge, util-linux, iproute2)"
    if not flurm_cluster.installed():
        return "flurm and flurmd are not installed beside this python"
    if release != "22.05" and not (root := roots.BY_RELEASE[release]).ready():
        return f"no Slurm {release} in {root.directory()}: python -m tests.slurm.roots makes it"
    return None


class Clusters:
    """At most one FLURM cluster per release, brought up when it is first asked for."""

    def __init__(self) -> None:
        self._up: dict[str, flurm_cluster.FlurmCluster] = {}
        self._failed: dict[tuple[str, tuple[str, ...], bool], Exception] = {}

    def of(self, release: str, story: Story) -> Cluster:
        """The cluster of a release that a story wants; what kept it from coming up is raised again for every story."""
        wanted = release, story.conf, story.slurmd
        if wanted in self._failed:
            raise self._failed[wanted]
        if release in self._up and (self._up[release].conf, self._up[release].slurmd) != wanted[1:]:
            self.discard(release)
        if release not in self._up:
            try:
                self._up[release] = flurm_cluster.FlurmCluster(*wanted)
            except Exception as failure:
                self._failed[wanted] = failure
                raise
        return self._up[release]

    def discard(self, release: str) -> None:
        """Give a cluster up: the next story gets a new one."""
        if cluster := self._up.pop(release, None):
            cluster.close()


@pytest.fixture(scope="session")
def clusters() -> Iterator[Clusters]:
    kept = Clusters()
    yield kept
    for release in ALL_RELEASES:
        kept.discard(release)


def played_with(release: str) -> pytest.MarkDecorator:
    """Every story that clients of a release play every day."""
    marks = [pytest.mark.trixie] * (release != "22.05")
    chosen = [story for story in stories() if story.belongs_to(release) and _is_daily(story, release)]
    return pytest.mark.parametrize(
        "story", [pytest.param(story, id=f"{release}-{story.name}", marks=marks) for story in chosen]
    )


def _is_daily(story: Story, release: str) -> bool:
    """Stories of steps take long, and tests/steps plays them with all releases: here one release does for each daemon.
    Unless tests are thorough, a third of the others is played, each with one release, and none that takes a cluster
    of its own."""
    if not THOROUGH and (story.conf or "fresh" in story.options):
        return False
    if len(story.nodes) == 1:
        if THOROUGH or not (story.belongs_to("22.05") and story.belongs_to("24.11")):
            return True
        return release == {0: "22.05", 1: "24.11"}.get(zlib.crc32(story.name.encode()) % 6)
    return "thorough" not in story.options and release == ("24.11" if story.slurmd else "22.05")


@pytest.mark.slurm
class TestNativeClients:
    """Those of 22.05; each class may have a worker of its own."""

    @played_with("22.05")
    def test_clients_get_what_real_slurm_gives(self, story: Story, clusters: Clusters) -> None:
        play("22.05", story, clusters)


@pytest.mark.slurm
class TestNewerClients:
    """Those of 24.11."""

    @played_with("24.11")
    def test_clients_get_what_real_slurm_gives(self, story: Story, clusters: Clusters) -> None:
        play("24.11", story, clusters)


@pytest.mark.slurm
@thorough_only
class TestNewestClients:
    """Those of 26.05; the stories of steps are left to tests/steps."""

    @pytest.mark.parametrize(
        "story", [pytest.param(s, id=f"26.05-{s.name}") for s in stories() if s.belongs_to("26.05") and not s.nodes[1:]]
    )
    def test_clients_get_what_real_slurm_gives(self, story: Story, clusters: Clusters) -> None:
        play("26.05", story, clusters)


def play(release: str, story: Story, clusters: Clusters) -> None:
    """Play a story on FLURM and compare."""
    no_slurmd = story.slurmd and release == "22.05" and shutil.which("slurmd") is None
    if reason := why_not(release) or ("slurmd is not installed" if no_slurmd else None):
        pytest.skip(reason)
    expected = as_flurm_answers(release, story.name, golden.load(release, story))
    if "fresh" in story.options:
        clusters.discard(release)
    cluster = clusters.of(release, story)
    try:
        actual = run(story, cluster)
    except StoryStuck as stuck:
        logs = cluster.logs()
        clusters.discard(release)
        pytest.fail(f"{story.name}: {stuck}\n{logs}", pytrace=False)
    if "fresh" in story.options:
        clusters.discard(release)
    if diff := difference(expected, actual):
        pytest.fail(f"{story.name} with {release} clients:\n{diff}", pytrace=False)
