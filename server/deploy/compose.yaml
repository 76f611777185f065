# One replica set of three instances on one machine. See docs/operating/production.md.
#
#     docker build --file server/deploy/Dockerfile --tag basalt .
#     docker compose --file server/deploy/compose.yaml up --detach --wait
#     docker compose --file server/deploy/compose.yaml exec db1 basalt admin admin.sock

name: basalt

x-container: &container
  image: ${BASALT_IMAGE:-basalt}
  # The default name is that of a local image, and must not be looked up in a registry.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-instance: &instance
  <<: *container
  depends_on:
    secret: {condition: service_completed_successfully}
  # An expelled instance exits with status 0, and must stay down.
  restart: on-failure
  # The server gives its instance 30 seconds to transfer leadership and stop.
  stop_grace_period: 45s
  healthcheck:
    test: [CMD, curl, -fsS, --noproxy, "*", "http://127.0.0.1:5327/health/ready"]
    interval: 2s
    start_period: 10m

x-settings: &settings
  BASALT_LISTEN: 0.0.0.0:3301
  # db1 creates the cluster once the others have answered that they have no data.
  BASALT_PEER: db1:3301,db2:3301,db3:3301
  BASALT_INIT_REPLICATION_FACTOR: 3
  BASALT_CLUSTER_SECRET_FILE: /etc/basalt/cluster.secret
  BASALT_HTTP_AUTH: password

services:
  # Generates the cluster secret at the first start.
  secret:
    <<: *container
    network_mode: none
    entrypoint:
      - sh
      - -c
      - umask 077; test -s cluster.secret || head -c 48 /dev/urandom | base64 > cluster.secret
    healthcheck: {disable: true}
    volumes: [secret:/var/lib/basalt]

  db1:
    <<: *instance
    environment:
      <<: *settings
      BASALT_INSTANCE_NAME: db1
      BASALT_FAILURE_DOMAIN: host=db1
      BASALT_ADVERTISE: db1:3301
      BASALT_PG_ADVERTISE: 127.0.0.1:4327
    ports: ["127.0.0.1:4327:4327", "127.0.0.1:5327:5327"]
    volumes: [db1:/var/lib/basalt, secret:/etc/basalt:ro]

  db2:
    <<: *instance
    environment:
      <<: *settings
      BASALT_INSTANCE_NAME: db2
      BASALT_FAILURE_DOMAIN: host=db2
      BASALT_ADVERTISE: db2:3301
      BASALT_PG_ADVERTISE: 127.0.0.1:4328
    ports: ["127.0.0.1:4328:4327", "127.0.0.1:5328:5327"]
    volumes: [db2:/var/lib/basalt, secret:/etc/basalt:ro]

  db3:
    <<: *instance
    environment:
      <<: *settings
      BASALT_INSTANCE_NAME: db3
      BASALT_FAILURE_DOMAIN: host=db3
      BASALT_ADVERTISE: db3:3301
      BASALT_PG_ADVERTISE: 127.0.0.1:4329
    ports: ["127.0.0.1:4329:4327", "127.0.0.1:5329:5327"]
    volumes: [db3:/var/lib/basalt, secret:/etc/basalt:ro]

volumes:
  secret:
  db1:
  db2:
  db3:
