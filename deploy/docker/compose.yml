# Three regions on one machine, for development. The nodes have no certificates, so their ports are published only on
# 127.0.0.1. Build the image first: see docs/operating/deployment.md.
name: latitude

x-image: &image
  image: localhost/latitude:0.7.0
  pull_policy: never
  read_only: true
  cap_drop: [ALL]

x-node: &node
  <<: *image
  restart: unless-stopped
  stop_grace_period: 30s
  environment:
    LATITUDE_LISTEN: 0.0.0.0:7400
    LATITUDE_INSECURE: "true"
    LATITUDE_JOIN: eu:7400,us:7400,ap:7400
    LATITUDE_MEMORY: 512MiB

services:
  eu:
    <<: *node
    command: start --region eu --advertise eu:7400
    ports: ["127.0.0.1:7401:7400"]
    volumes: ["eu:/var/lib/latitude"]
  us:
    <<: *node
    command: start --region us --advertise us:7400
    ports: ["127.0.0.1:7402:7400"]
    volumes: ["us:/var/lib/latitude"]
  ap:
    <<: *node
    command: start --region ap --advertise ap:7400
    ports: ["127.0.0.1:7403:7400"]
    volumes: ["ap:/var/lib/latitude"]
  # Runs at every `up`. It changes nothing in a cluster that is already initialized, also if a node has lost its
  # volume. That node waits for `latitude admin node forget`.
  init:
    <<: *image
    command: init --to eu:7400 --wait 5m
    restart: on-failure
    depends_on: [eu, us, ap]

volumes:
  eu:
  us:
  ap:
