# The image for controllers, compute nodes, accounting and login hosts. It has FLURM and Debian's Slurm commands.
# From the root of the repository:  docker build -f deploy/container/Dockerfile -t flurm .

# Compile in separate stages, so that the final image needs no compiler. This dependency has no wheel.
FROM python:3.15-slim-trixie AS dependencies
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends gcc libc6-dev \
    && python3 -m pip wheel --no-cache-dir --wheel-dir /wheels immutables

FROM dependencies AS wheel
COPY . /usr/src/flurm/
RUN python3 -m pip wheel --no-cache-dir --no-deps --wheel-dir /made /usr/src/flurm \
    && cp /usr/src/flurm/deploy/container/flurm-* /made/

FROM python:3.15-slim-trixie

# Delete the key that the munge package generates, or all copies of the image would share it.
# Only flurm-worker uses iptables.
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        curl iptables munge slurm-client slurm-wlm-jwt-plugin \
    && rm -rf /var/lib/apt/lists/* /etc/munge/munge.key \
    && python3 -m venv /opt/flurm

# Install dependencies in a separate layer, which stays cached when only FLURM's code changes.
COPY --from=dependencies /wheels/ /usr/src/flurm/wheels/
COPY pyproject.toml /usr/src/flurm/
RUN python3 -c "import tomllib; p = tomllib.load(open('/usr/src/flurm/pyproject.toml', 'rb'))['project']; \
        extras = [each for name in ('mariadb', 'oidc', 'otel') for each in p['optional-dependencies'][name]]; \
        print(*p['dependencies'], *extras, sep='\n')" > /usr/src/flurm/requirements.txt \
    && /opt/flurm/bin/pip install --no-cache-dir --find-links /usr/src/flurm/wheels -r /usr/src/flurm/requirements.txt

# Unprivileged daemons run as Debian's `slurm` user (uid 64030). `user` is a sample account for submitting jobs.
# New volumes inherit the ownership of these directories.
RUN useradd --uid 1000 --user-group --create-home --shell /bin/bash user \
    && install -d -o slurm -g slurm /var/lib/flurm /var/lib/flurm-dbd \
        /keys/database /join /tokens/controller-tokens /tokens/host-tokens \
    && mkdir -p /etc/slurm && ln -s /var/lib/flurm/slurm.conf /etc/slurm/

COPY --from=wheel /made/ /usr/src/flurm/
RUN /opt/flurm/bin/pip install --no-cache-dir --no-deps /usr/src/flurm/*.whl \
    && ln -s /opt/flurm/bin/flurm /opt/flurm/bin/flurmd /opt/flurm/bin/flurmdbd /usr/local/bin/ \
    && rm /usr/src/flurm/*.whl \
    && install -m 755 /usr/src/flurm/flurm-* /usr/local/bin/ \
    && rm -r /usr/src/flurm

ENV FLURM_CONF=/var/lib/flurm/etc/flurm.toml
USER 64030:64030
ENTRYPOINT ["flurm-service"]
CMD ["controller"]
