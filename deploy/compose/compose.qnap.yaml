# On a QNAP NAS, with Container Station. It has little memory, so the limits are lower, and no browser, so name the
# address that the pages are to be on:
#
#     FLURM_LISTEN=192.0.2.10 docker compose -f compose.yaml -f compose.qnap.yaml up --detach --wait
#
# Jobs and the login host have the shared folder $FLURM_DATA as /data.
x-nodes: &nodes ./nodes.qnap.conf:/etc/slurm/nodes.conf:ro
x-data: &data ${FLURM_DATA:-/share/Public}:/data

services:
  ctl-1: &controller { volumes: [*nodes], mem_limit: 512m }
  ctl-2: *controller
  ctl-3: *controller
  dbd-1: &reader { volumes: [*nodes] }
  dbd-2: *reader
  slurm-exporter: *reader
  login: { volumes: [*nodes, *data], mem_limit: 512m }
  node-1: &node { volumes: [*nodes, *data], mem_limit: 1g }
  node-2: *node
  database: { command: [--innodb-buffer-pool-size=32M], mem_limit: 512m }
  prometheus: { mem_limit: 512m }

  # Without rslave, which takes a root that shares its mounts.
  node-exporter: { volumes: ["/:/host:ro"] }
