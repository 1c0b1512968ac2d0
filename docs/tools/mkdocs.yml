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
      - user-guide/long-runs.md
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
      - user-guide/curves.md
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
          - decisions/001-state-machine.md
          - decisions/004-helper-processes.md
          - decisions/005-actor-communication.md
          - decisions/009-raft-storage.md
          - decisions/012-stored-data-compatibility.md
          - decisions/014-accounting-history.md
          - decisions/016-package-nesting.md
          - decisions/017-optional-c-extension.md
          - decisions/019-scheduling.md
          - decisions/020-job-listing-cache.md
          - decisions/021-short-job-overhead.md
          - decisions/022-federation-job-lock.md
          - decisions/026-actor-runtime.md
          - decisions/029-election-backoff.md
          - decisions/030-upgrades.md
          - decisions/032-job-recovery.md
          - decisions/036-joining-hosts.md
          - decisions/039-read-replica.md
          - decisions/040-warm-client.md
          - decisions/044-gateway.md
          - decisions/045-code-snapshots.md
          - decisions/047-tunnels.md
          - decisions/049-container-images.md
          - decisions/051-user-names.md
          - decisions/053-tls-between-hosts.md
          - decisions/056-second-copies.md
          - decisions/057-working-directories.md
  - Changelog: changelog.md
