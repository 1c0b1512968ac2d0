# One compute node that joins an existing cluster from another machine:
#
#     FLURM_JOIN_TOKEN=eyJ... FLURM_NODE_NAME=nuc docker compose -f worker.yaml up --detach --wait
#
# If the cluster itself runs in Compose, also set FLURM_CLUSTER_HOST. Add worker.mac.yaml or worker.qnap.yaml on those
# machines. The variables are described in docs/administration/deployment.md, and can be kept in a file named .env.
name: flurm-worker

services:
  worker:
    image: ${FLURM_IMAGE:-flurm:local}
    build: { context: ../.., dockerfile: deploy/container/Dockerfile }
    hostname: ${FLURM_NODE_NAME:-worker}
    command: [worker]
    user: root # to start each job as its owner
    working_dir: /home/user
    init: true
    restart: unless-stopped
    security_opt: ["no-new-privileges:true"]
    cap_add: [NET_ADMIN, NET_RAW] # for FLURM_CLUSTER_HOST; flurm-worker drops them before the daemon starts
    environment:
      FLURM_CONF: /var/lib/flurm/etc/flurm.toml
      FLURM_JOIN_TOKEN: ${FLURM_JOIN_TOKEN:-}
      FLURM_CLUSTER_HOST: ${FLURM_CLUSTER_HOST:-}
      FLURM_CPUS: ${FLURM_CPUS:-}
      FLURM_MEMORY: ${FLURM_MEMORY:-4096}
      FLURM_FEATURES: ${FLURM_FEATURES:-}
      FLURM_PARTITIONS: ${FLURM_PARTITIONS:-}
      FLURM_USERS: ${FLURM_USERS:-}
      FLURM_LOGIN_PORTS: ${FLURM_LOGIN_PORTS:-61001-61100}
      FLURM_WORKER_PORTS: ${FLURM_WORKER_PORTS:-62001-62100}
    # The cluster contacts the node at the address from which it joins, so each port must keep its number.
    ports: ["6818:6818", "${FLURM_WORKER_PORTS:-62001-62100}:${FLURM_WORKER_PORTS:-62001-62100}"]
    mem_limit: ${FLURM_MEMORY:-4096}m
    shm_size: 1g # MPI and PyTorch need more than the default of 64 MiB
    healthcheck: { test: [CMD, flurm-health, node], interval: 5s, timeout: 10s, retries: 6, start_period: 3m }
    logging:
      driver: json-file
      options: { max-size: 10m, max-file: "3" }
    volumes: [state:/var/lib/flurm, spool:/var/spool/flurm, home:/home]

volumes:
  home: {}
  spool: {}
  state: {}
