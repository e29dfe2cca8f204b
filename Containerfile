# The base needs Debian's apt, and Python 3.15 or later in /usr/local.
ARG BASE=docker.io/library/python:3.15-slim

FROM $BASE
# Health checks that were written for Kafka's images call these programs.
RUN apt-get update \
    && apt-get install -y --no-install-recommends curl net-tools netcat-openbsd procps \
    && rm -rf /var/lib/apt/lists/*
# Existing volumes belong to user 999. Apache's and Confluent's images call user 1000 appuser.
RUN useradd --system --uid 999 kavka && useradd --uid 1000 appuser
COPY image-requirements.txt /tmp/requirements.txt
# The fast extra is left out on a platform for which it has no wheels.
RUN grep -vE '^(llvmlite|numba|numpy)==' /tmp/requirements.txt > /tmp/required.txt \
    && pip install --no-cache-dir --no-deps -r /tmp/required.txt \
    && { pip install --no-cache-dir --no-deps --only-binary :all: -c /tmp/requirements.txt \
        llvmlite numba numpy || echo "Going on without the fast extra"; } \
    && rm /tmp/requirements.txt /tmp/required.txt
COPY . /src
# The install without an index fails if a dependency is not pinned, or its pin does not fit.
RUN pip install --no-cache-dir --no-deps /src && rm -r /src \
    && pip install --no-cache-dir --no-index --quiet 'kavka[registry]' \
    && python -m kavka.cli.image.layout
# Kubernetes can verify runAsNonRoot only for a numeric user.
USER 999
# Commands for wurstmeister's image find the scripts through KAFKA_HOME.
# KAVKA_DEFAULT_* ranks below every other source of settings, including a mounted file.
ENV KAFKA_HOME=/opt/kafka \
    KAVKA_KAFKA_ENV=true \
    KAVKA_READY_FILE=/dev/shm/kavka-ready \
    KAVKA_DEFAULT_LOG_DIRS=/var/lib/kavka \
    KAVKA_DEFAULT_HOST_NAME="" \
    KAVKA_DEFAULT_LISTENERS=PLAINTEXT://:9092 \
    KAVKA_DEFAULT_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092 \
    KAVKA_DEFAULT_MANAGEMENT_LISTENER=:9999 \
    KAVKA_DEFAULT_MANAGEMENT_HOSTS=schema-registry
VOLUME /var/lib/kavka
EXPOSE 8081 9092 9999
HEALTHCHECK --interval=5s --timeout=5s --start-period=5m CMD ["kavka-health"]
ENTRYPOINT ["kavka-entrypoint"]
