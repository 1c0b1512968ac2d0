# Opens the cluster of compose.yaml to workers on other machines (worker.yaml). FLURM_CLUSTER_HOST is the IPv4 address
# at which they reach this machine. It must run Linux with a rootful engine, which keeps the workers' source addresses.
#
#     export FLURM_CLUSTER_HOST=192.0.2.10 COMPOSE_FILE=compose.yaml:compose.ports.yaml
#     docker compose down && docker compose up --detach --wait      # the network changes; the volumes are kept
#
# Port 68NN of the Kth controller or flurmdbd is published as 7KNN. flurm-worker relies on that.
# The controllers leave `front`, because they listen only at their address in `cluster`.
services:
  ctl-1:
    networks: { front: !reset null }
    ports: !override
      - ${FLURM_LISTEN:-127.0.0.1}:9091:9090
      - ${FLURM_CLUSTER_HOST:?set it to the address at which workers reach this machine}:7114-7115:6814-6815
      - ${FLURM_CLUSTER_HOST}:7117:6817
  ctl-2:
    networks: { front: !reset null }
    ports: !override
      - ${FLURM_LISTEN:-127.0.0.1}:9092:9090
      - ${FLURM_CLUSTER_HOST}:7214-7215:6814-6815
      - ${FLURM_CLUSTER_HOST}:7217:6817
  ctl-3:
    networks: { front: !reset null }
    ports: !override
      - ${FLURM_LISTEN:-127.0.0.1}:9093:9090
      - ${FLURM_CLUSTER_HOST}:7314-7315:6814-6815
      - ${FLURM_CLUSTER_HOST}:7317:6817

  dbd-1: { ports: ["${FLURM_CLUSTER_HOST}:7119:6819"] }
  dbd-2: { ports: ["${FLURM_CLUSTER_HOST}:7219:6819"] }

  # Workers connect back to srun, which needs about four ports.
  login:
    environment: { FLURM_SRUN_PORTS: "${FLURM_LOGIN_PORTS:-61001-61100}" }
    ports: ["${FLURM_CLUSTER_HOST}:${FLURM_LOGIN_PORTS:-61001-61100}:${FLURM_LOGIN_PORTS:-61001-61100}"]

networks:
  cluster: { internal: false }
