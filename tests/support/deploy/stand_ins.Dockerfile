# Debian-based substitutes for the public images that deploy/ uses, with equivalent entry points, plus the tools that
# read the deployment files. Each stage is named after the image that it replaces; see images.py.
FROM debian:trixie-slim AS tools
RUN apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        dnsmasq-base docker-compose kubectl mariadb-server prometheus prometheus-node-exporter wget

FROM tools AS prom/prometheus
RUN install -d -o nobody -g nogroup /prometheus
USER nobody
# Without a container engine, dnsmasq answers the lookups that bypass /etc/hosts. Podman sets the variable.
ENTRYPOINT ["sh", "-c", "[ $container ] || dnsmasq --no-resolv --pid-file= && exec prometheus \"$@\"", "-"]

FROM tools AS prom/node-exporter
USER nobody
ENTRYPOINT ["prometheus-node-exporter"]

FROM tools AS mariadb
COPY tests/support/deploy/mariadb.sh /usr/local/bin/
RUN rm -r /var/lib/mysql/* && ln -s mariadb.sh /usr/local/bin/healthcheck.sh
ENTRYPOINT ["mariadb.sh"]
