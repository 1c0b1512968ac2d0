"""The configuration, accounts and limits of the simulated site.

Timeouts and retention periods are a few seconds, so that half a minute covers a node failure, a requeue, the purge of
finished jobs and the compaction of the log.
"""

import os
from pathlib import Path

from msgspec.structs import replace

from flurm.config.effective_values import with_slurm_setting
from flurm.config.records import Config, PartitionConfig
from flurm.core.records.registry import CPU, ROOT, Account, Association, ClusterRecord, Qos, Row, User
from flurm.otp.runtime.sim import EPOCH_S
from flurm.simulation.tree.name_service import UIDS
from flurm.simulation.tree.plan import NODES, Plan
from flurm.simulation.tree.site.database import SHARED_URL

ACCOUNT = "physics"
ACCOUNT_CPUS = 12
MAX_JOBS_PER_USER = 4
MAX_SUBMITTED_PER_USER = 16
LICENSE, LICENSE_COUNT = "solver", 2
URGENT_PARTITION = "urgent"
HEARTBEAT_TIMEOUT_S = 6


def registry_rows(cluster: str) -> list[Row]:
    """Return the site's account, users and QOS, with their limits."""
    return [
        ClusterRecord(cluster, last_id=3 + len(UIDS)),
        Qos("normal", 1, limits={"max_jobs_pu": MAX_JOBS_PER_USER}),
        Account(ACCOUNT),
        Association(cluster, ACCOUNT, id=3, parent=ROOT, limits={"grp_tres": {CPU: ACCOUNT_CPUS}}),
        *(User(name, uid, default_accounts={cluster: ACCOUNT}) for name, uid in UIDS.items()),
        *(
            Association(cluster, ACCOUNT, name, id=number, limits={"max_submit_jobs": MAX_SUBMITTED_PER_USER})
            for number, name in enumerate(UIDS, start=4)
        ),
    ]


class SiteConfig:
    """The configuration file that all controllers share, and that the administrator edits."""

    def __init__(self, plan: Plan, directory: Path) -> None:
        """Create the first revision. The file in `directory` supplies only a modification time."""
        self._plan, self._directory = plan, directory
        self._file = directory / "flurm.toml"
        self._file.write_text("[flurm]\n")
        self._revision = plan.seed
        self.edit(now_s=0)

    def edit(self, now_s: float) -> None:
        """Change the preemption mode, the nodes of a partition, the node weights and sometimes the scheduler."""
        self._revision += 1
        os.utime(self._file, (EPOCH_S + now_s, EPOCH_S + now_s))

    def load(self, basic: Config) -> Config:
        """Return the current configuration of the controller that has `basic` in the basic simulation."""
        revision = self._revision
        urgent = PartitionConfig(name=URGENT_PARTITION, nodes=NODES[: 1 + revision % 2], priority_tier=2)
        config = with_slurm_setting(basic, "AccountingStorageEnforce", "associations,limits,qos")
        config = with_slurm_setting(config, "DependencyParameters", "kill_invalid_depend")
        return replace(
            config,
            source=str(self._file),
            state_dir=str(self._directory / basic.member_name),
            accounting_url=SHARED_URL if self._plan.shared_database else None,
            raft_snapshot_interval=30,
            read_replica="always" if revision % 4 else "never",
            heartbeat_interval=HEARTBEAT_TIMEOUT_S * 1000 // 3,
            heartbeat_timeout=HEARTBEAT_TIMEOUT_S * 1000,
            min_job_age=2,
            scheduler_plugin="flurm_sched_backfill" if revision % 5 else "flurm_sched_fifo",
            scheduler_parameters="requeue_delay=3",
            preempt_type="preempt/partition_prio",
            preempt_mode="REQUEUE" if revision % 3 else "CANCEL",
            licenses=f"{LICENSE}:{LICENSE_COUNT}",
            nodes=tuple(replace(node, weight=1 + revision % 7 * index) for index, node in enumerate(basic.nodes)),
            partitions=(*basic.partitions, urgent),
        )
