# A mesh of three nodes under load, with dashboards and traces:
#
#   docker compose up --build                         # the first time, this compiles a release build
#   docker compose run --rm client nodes              # any qmesh command
#   docker compose run --rm client call echo.Echo/WhoAmI
#   docker compose stop hall                          # it drains: no call fails
#   docker compose kill attic                         # and look again
#
# Published ports, on loopback only:
#
#   3000   Grafana      http://127.0.0.1:3000    dashboards for the mesh, one service, and messages and gateways
#   9090   Prometheus   http://127.0.0.1:9090    metrics and alerts
#   16686  Jaeger       http://127.0.0.1:16686   each call as one trace over all nodes; click a chart of calls to get there
#
# On the internal network `mesh`, each node listens on 4433/udp (QUIC, mutual TLS) and 9464 (metrics), and the
# collector on 4317 (OTLP). `examples/deploy/README.md` describes what is tested, and what else a real
# deployment needs.

x-hardened: &hardened
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-qmesh: &qmesh
  <<: *hardened
  image: qmesh:dev
  pull_policy: never
  networks: [mesh]
  # A stopping node drains for at most 25 s, and flushes its traces.
  stop_grace_period: 35s
  # The binary queries its own node over the normal port, with a client certificate. It is not a member.
  healthcheck:
    test: [CMD, qmesh, health, --cert, /secrets/probe.pem, --node, "quic://127.0.0.1:4433"]
    interval: 5s
    timeout: 5s
    retries: 3
    start_period: 10s

x-setup: &setup
  <<: *hardened
  image: qmesh:dev
  pull_policy: never
  restart: "no"
  user: "0:0"
  network_mode: none

x-environment: &environment
  RUST_LOG: info
  # Once a policy restricts access, set this to true, so that nodes without one refuse all calls.
  QMESH_REQUIRE_POLICY: ${QMESH_REQUIRE_POLICY:-false}
  # Prometheus scrapes metrics; traces are pushed.
  OTEL_EXPORTER_OTLP_TRACES_ENDPOINT: http://collector:4317
  # This demo samples every trace. In production, use parentbased_traceidratio and 0.01.
  OTEL_TRACES_SAMPLER: parentbased_always_on

services:
  # Issues the certificates. It runs before the nodes, generates missing keys, renews certificates and exits.
  # Only this container sees the CA key, and it has no network.
  secrets:
    <<: *setup
    # The only service that builds the image, because concurrent builds of one tag can fail.
    build:
      context: .
      dockerfile: examples/deploy/Dockerfile
    # Needed to chown each volume to the nodes' user, and to renew the certificates in it.
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER]
    entrypoint: [/bin/sh, /secrets.sh]
    command: [demo, lobby, hall, attic, load, "client:client"]
    volumes:
      - ./examples/deploy/secrets.sh:/secrets.sh:ro,z
      - authority:/secrets/authority
      - lobby:/secrets/lobby
      - hall:/secrets/hall
      - attic:/secrets/attic
      - load:/secrets/load
      - client:/secrets/client

  # The seed: the only node whose address the others are configured with.
  lobby:
    <<: *qmesh
    depends_on: &with-secrets
      secrets: { condition: service_completed_successfully }
    environment:
      <<: *environment
      QMESH_CERT: /secrets/lobby.pem
      OTEL_SERVICE_NAME: lobby
    volumes: ["lobby:/secrets:ro", "lobby-data:/data"]
    command:
      - serve
      - echo.Echo
      - --listen=quic://0.0.0.0:4433
      - --advertise=quic://lobby:4433
      - --metrics=0.0.0.0:9464

  hall:
    <<: *qmesh
    depends_on: *with-secrets
    environment:
      <<: *environment
      QMESH_CERT: /secrets/hall.pem
      OTEL_SERVICE_NAME: hall
    volumes: ["hall:/secrets:ro", "hall-data:/data"]
    command:
      - serve
      - echo.Echo
      - clock.Clock
      - --listen=quic://0.0.0.0:4433
      - --advertise=quic://hall:4433
      - --seed=quic://lobby:4433
      - --metrics=0.0.0.0:9464

  attic:
    <<: *qmesh
    depends_on: *with-secrets
    environment:
      <<: *environment
      QMESH_CERT: /secrets/attic.pem
      OTEL_SERVICE_NAME: attic
    volumes: ["attic:/secrets:ro", "attic-data:/data"]
    command:
      - serve
      - clock.Clock
      - --listen=quic://0.0.0.0:4433
      - --advertise=quic://attic:4433
      - --seed=quic://lobby:4433
      - --metrics=0.0.0.0:9464

  # A load generator: it calls both services, and reports the outcomes when it exits.
  load:
    <<: *qmesh
    depends_on: *with-secrets
    environment:
      <<: *environment
      QMESH_CERT: /secrets/load.pem
      OTEL_SERVICE_NAME: load
    volumes: ["load:/secrets:ro", "load-data:/data"]
    command:
      - load
      - echo.Echo
      - clock.Clock
      - --rate=20
      - --output=json
      - --listen=quic://0.0.0.0:4433
      - --advertise=quic://load:4433
      - --seed=quic://lobby:4433
      - --metrics=0.0.0.0:9464

  # The CLI, for `docker compose run --rm client …`.
  client:
    <<: *qmesh
    profiles: [tools]
    restart: "no"
    healthcheck: { disable: true }
    environment:
      QMESH_CERT: /secrets/client.pem
      QMESH_NODE: quic://lobby:4433
    volumes: ["client:/secrets:ro"]

  # Copies the files of the services below into a volume, and exits. Those services run as other users, who
  # may not be allowed to read the checkout. After you edit a file, run `up` again and restart its service.
  configuration:
    <<: *setup
    # That service builds the image.
    depends_on: *with-secrets
    cap_add: [DAC_OVERRIDE]
    entrypoint: [/bin/sh, /deploy/configuration.sh]
    # With `z`, SELinux lets containers read the files.
    volumes: ["./examples/deploy:/deploy:ro,z", "configuration:/configuration"]

  collector:
    <<: *hardened
    image: otel/opentelemetry-collector-contrib:0.156.0@sha256:125bdbeb7590cc1952c5b3430ecf14063568980c2c93d5b38676cc0446ed8108
    networks: [mesh, view]
    depends_on:
      configuration: { condition: service_completed_successfully }
      jaeger: { condition: service_started }
    command: ["--config=/configuration/collector.yaml"]
    volumes: ["configuration:/configuration:ro"]

  # Keeps the last traces in memory. The dashboards' links search all services, which needs 2.21 or later.
  jaeger:
    <<: *hardened
    image: jaegertracing/jaeger:2.21.0@sha256:3d0ac795ff98aa04d1be04311d2dac6c25b4bfc8322dc02e53bc5b170c5018c3
    networks: [view]
    ports: ["127.0.0.1:16686:16686"]

  prometheus:
    <<: *hardened
    image: prom/prometheus:v3.13.3@sha256:6976aa8a60fec930796ce5772b8d12da7a318a5daa8d40d69c5c7819a05eeed7
    networks: [mesh, view]
    depends_on:
      configuration: { condition: service_completed_successfully }
    ports: ["127.0.0.1:9090:9090"]
    command:
      - --config.file=/configuration/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=1d
    volumes: ["configuration:/configuration:ro", "prometheus:/prometheus"]

  grafana:
    <<: *hardened
    image: grafana/grafana:13.2.3@sha256:b28bae15e219c998fb0e0424ed724930cc61b1f61fb404d47c862f9a23f9e572
    networks: [view]
    depends_on:
      configuration: { condition: service_completed_successfully }
      prometheus: { condition: service_started }
    ports: ["127.0.0.1:3000:3000"]
    # Anonymous read-only access, so there is no password to manage.
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /configuration/dashboards/mesh.json
      GF_PATHS_PROVISIONING: /configuration/provisioning
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      # Otherwise Grafana stops its bundled Prometheus plugin to update it, which fails on the read-only file system.
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
    tmpfs: [/tmp]
    volumes: ["configuration:/configuration:ro", "grafana:/var/lib/grafana"]

networks:
  mesh:
    internal: true
  view: {}

volumes:
  authority: {}
  lobby: {}
  hall: {}
  attic: {}
  load: {}
  client: {}
  # The revocations, the policy and the stores of each node. They have to outlast a reboot of the host.
  lobby-data: {}
  hall-data: {}
  attic-data: {}
  load-data: {}
  configuration: {}
  prometheus: {}
  grafana: {}
