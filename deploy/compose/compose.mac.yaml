# On a Mac, with Docker Desktop; all images are there for Apple's processors and for Intel's.
#
#     docker compose -f compose.yaml -f compose.mac.yaml up --detach --wait
#
# Jobs and the login host have the Mac's folder $FLURM_DATA as /data.
x-nodes: &nodes ./nodes.mac.conf:/etc/slurm/nodes.conf:ro
x-data: &data ${FLURM_DATA:-/tmp}:/data

services:
  ctl-1: &reader { volumes: [*nodes] }
  ctl-2: *reader
  ctl-3: *reader
  dbd-1: *reader
  dbd-2: *reader
  slurm-exporter: *reader
  login: { volumes: [*nodes, *data] }
  node-1: &node { volumes: [*nodes, *data], mem_limit: 1536m }
  node-2: *node

  # Docker Desktop refuses to pass mounts on (rslave). The figures are those of its virtual machine.
  node-exporter: { volumes: ["/:/host:ro"] }
