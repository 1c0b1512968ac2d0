# Zensical's configuration, in the MkDocs format. build_site.py copies it next to a copy of the pages.
site_name: FLURM
site_description: A fault-tolerant, Slurm-compatible workload manager

theme:
  font: false  # use system fonts instead of downloading web fonts
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: lucide/sun, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: lucide/moon, name: Switch to light mode}

extra_css: [site.css]

plugins:
  - search
  - offline  # lets a browser open the site from disk, without a web server

validation:
  invalid_links: true
  invalid_link_anchors: true

# Enable only syntax that GitHub renders too.
markdown_extensions:
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - {name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format ""}

nav:
  - Home: index.md
  - A GPU lab:
      - getting-started/cluster.md
      - user-guide/laptop.md
      - user-guide/experiments.md
      - user-guide/failures.md
      - user-guide/sharing-gpus.md
  - Getting started:
      - getting-started/install.md
      - getting-started/first-jobs.md
      - getting-started/concepts.md
      - getting-started/slurm-compatibility.md
  - User guide:
      - user-guide/batch-jobs.md
      - user-guide/interactive-jobs.md
      - user-guide/remote-access.md
      - user-guide/code-snapshots.md
      - user-guide/data.md
      - user-guide/containers.md
      - user-guide/gpus.md
      - user-guide/sharing-rules.md
      - user-guide/network-placement.md
      - user-guide/pending-jobs.md
      - user-guide/results.md
      - user-guide/web-ui.md
      - user-guide/fault-tolerance.md
      - user-guide/copies.md
      - user-guide/training.md
      - user-guide/python.md
      - user-guide/rest-api.md
  - Administration:
      - Setup:
          - administration/configuration.md
          - administration/deployment.md
          - administration/hosts.md
          - administration/migrating-from-slurm.md
          - administration/high-availability.md
      - Nodes:
          - administration/compute-nodes.md
          - administration/resources.md
          - administration/topology.md
          - administration/power-saving.md
          - administration/quarantine.md
      - Operations:
          - administration/monitoring.md
          - administration/notifications.md
          - administration/troubleshooting.md
          - administration/upgrading.md
          - administration/backup-and-restore.md
          - administration/storage.md
      - Security:
          - administration/security.md
          - administration/access.md
      - Policies and extensions:
          - administration/scheduling.md
          - administration/accounting.md
          - administration/site-scripts.md
          - administration/burst-buffers.md
          - administration/multi-cluster.md
  - Reference:
      - reference/cli.md
      - reference/python-api.md
      - reference/rest-endpoints.md
      - reference/flurm-toml.md
      - reference/slurm-conf.md
      - reference/metrics.md
      - reference/rpcs.md
      - reference/slurm-differences.md
      - reference/limits.md
      - reference/special-cases.md
  - Internals:
      - internals/architecture.md
      - internals/storage-formats.md
      - internals/wire-protocol.md
      - internals/actor-runtime.md
      - internals/pykka.md
      - internals/release-handover.md
      - internals/simulation.md
      - internals/tla-specs.md
      - internals/benchmarks.md
      - internals/dependencies.md
      - internals/contributing.md
      - Design decisions:
          - decisions/README.md
          - decisions/001-msgspec-records.md
          - decisions/002-job-id-assignment.md
          - decisions/003-connection-handling.md
          - decisions/004-embedded-node-process.md
          - decisions/005-actor-communication.md
          - decisions/006-state-machine-exceptions.md
          - decisions/007-greenlet-simulator.md
          - decisions/008-munge-socket.md
          - decisions/009-commit-after-local-sync.md
          - decisions/010-consensus-gen-server.md
          - decisions/011-controller-scripts.md
          - decisions/012-stored-data-compatibility.md
          - decisions/013-step-management.md
          - decisions/014-accounting-history.md
          - decisions/015-deterministic-priorities.md
          - decisions/016-package-nesting.md
          - decisions/017-optional-c-extension.md
          - decisions/018-shared-dispatcher-thread.md
          - decisions/019-incremental-scheduling.md
          - decisions/020-job-listing-cache.md
          - decisions/021-short-job-overhead.md
          - decisions/022-federation-job-lock.md
          - decisions/023-state-digests.md
          - decisions/024-storage-identity.md
          - decisions/025-versioned-rules.md
          - decisions/026-pykka-actors.md
          - decisions/027-supervised-threads.md
          - decisions/028-stuck-actors.md
          - decisions/029-election-backoff.md
          - decisions/030-restart-in-place.md
          - decisions/031-self-repair.md
          - decisions/032-retries.md
          - decisions/033-fencing.md
          - decisions/034-node-quarantine.md
          - decisions/035-history-and-webhooks.md
          - decisions/036-joining-hosts.md
          - decisions/037-managed-configuration.md
          - decisions/038-proportional-defaults.md
          - decisions/039-read-replica.md
          - decisions/040-warm-client.md
          - decisions/041-fair-sharing.md
          - decisions/042-gpu-samples.md
          - decisions/044-gateway.md
          - decisions/045-code-snapshots.md
          - decisions/046-retained-jobs.md
          - decisions/047-tunnels.md
          - decisions/049-container-images.md
          - decisions/050-forwarded-workers.md
          - decisions/051-user-names.md
          - decisions/052-voter-placement.md
          - decisions/053-tls-between-hosts.md
          - decisions/055-cluster-upgrades.md
          - decisions/056-second-copies.md
          - decisions/057-data-sets.md
  - Changelog: changelog.md
