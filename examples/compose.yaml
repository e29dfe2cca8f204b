# Three brokers and one ZooKeeper server on one host, without authentication.
# Build the image as in docs/containers.md, then: docker compose -f examples/compose.yaml up --wait
# Clients on the host use localhost:9092 to 9094, and other services kavka-1:9192 to kavka-3:9192.
name: kavka

x-broker: &broker
  image: kavka
  restart: unless-stopped
  stop_grace_period: 2m
  depends_on:
    zookeeper: { condition: service_healthy }

x-settings: &settings
  KAVKA_CFG_ZOOKEEPER_CONNECT: zookeeper:2181/kafka
  KAVKA_CFG_LISTENERS: INTERNAL://:9192,HOST://:9092
  KAVKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:PLAINTEXT,HOST:PLAINTEXT
  KAVKA_CFG_INTER_BROKER_LISTENER_NAME: INTERNAL
  KAVKA_CFG_DEFAULT_REPLICATION_FACTOR: 3
  KAVKA_CFG_MIN_INSYNC_REPLICAS: 2

services:
  zookeeper:
    image: docker.io/library/zookeeper:3.8
    restart: unless-stopped
    environment:
      ZOO_AUTOPURGE_PURGEINTERVAL: 1 # hours
    volumes: ["zookeeper-data:/data", "zookeeper-log:/datalog"]
    healthcheck:
      test: [CMD, bash, -c, "exec 3<>/dev/tcp/127.0.0.1/2181 && echo srvr >&3 && grep -q Mode: <&3"]
      interval: 5s
      start_period: 2m

  kavka-1:
    <<: *broker
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9999:9999"]
    environment:
      <<: *settings
      KAVKA_CFG_BROKER_ID: 1
      KAVKA_CFG_ADVERTISED_LISTENERS: INTERNAL://kavka-1:9192,HOST://127.0.0.1:9092
    volumes: ["kavka-1:/var/lib/kavka"]

  kavka-2:
    <<: *broker
    ports: ["127.0.0.1:9093:9092"]
    environment:
      <<: *settings
      KAVKA_CFG_BROKER_ID: 2
      KAVKA_CFG_ADVERTISED_LISTENERS: INTERNAL://kavka-2:9192,HOST://127.0.0.1:9093
    volumes: ["kavka-2:/var/lib/kavka"]

  kavka-3:
    <<: *broker
    ports: ["127.0.0.1:9094:9092"]
    environment:
      <<: *settings
      KAVKA_CFG_BROKER_ID: 3
      KAVKA_CFG_ADVERTISED_LISTENERS: INTERNAL://kavka-3:9192,HOST://127.0.0.1:9094
    volumes: ["kavka-3:/var/lib/kavka"]

volumes:
  zookeeper-data:
  zookeeper-log:
  kavka-1:
  kavka-2:
  kavka-3:
