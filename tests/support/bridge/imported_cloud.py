"""A cluster with power saving whose state was imported from slurmctld."""

from msgspec.structs import replace

from flurm.bridge import configure
from flurm.bridge.info.nodes import node_info
from flurm.core.records.power import SuspendExclusions
from flurm.migrate.convert.cluster import convert_cluster
from flurm.migrate.convert.snapshot import SlurmSnapshot
from protocol.versions import Version
from tests.support.bridge.import_builders import ENVIRONMENT, NOW_S, SCRIPT
from tests.support.power.site import CloudSite


class ImportedCloudCluster(CloudSite):
    """A power-saving test cluster whose state is imported from simulated slurmctld responses.

    `node_overrides` maps node names to the NodeInfo fields that differ from a newly configured cluster.
    """

    def __init__(
        self, *jobs, lines: tuple[str, ...] = (), exclusions: SuspendExclusions | None = None, **node_overrides: dict
    ) -> None:
        super().__init__("ResumeTimeout=300", "SuspendExcNodes=n[1-2]", *lines)
        self.now_s = NOW_S
        nodes = [node_info(node.with_(last_busy_s=NOW_S), None) for node in self.cluster.nodes.values()]
        responses = SlurmSnapshot(
            cluster_name="testc",
            release="22.05.8",
            version=Version.V22_05,
            fetched_s=NOW_S,
            next_job_id=100,
            jobs=jobs,
            nodes=tuple(replace(item, **node_overrides.get(item.name, {})) for item in nodes),
            partitions=(),
            scripts={7: SCRIPT},
            environments={7: ENVIRONMENT},
            suspend_exclusions=exclusions,
        )
        self.command = configure.build_configure_command(self.config, now_s=NOW_S, keep_changes=True)
        imported = convert_cluster(responses, self.command, {1001: "alice"}.get)
        self.cluster, self.notes = (
            imported.cluster,
            [item for item in imported.differences if "partition" not in item[0]],
        )
        self.do(self.command)
