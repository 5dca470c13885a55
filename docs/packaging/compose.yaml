# Three kvorum machines on one host. docs/install.md shows how to create the image and the secrets.
name: kvorum

x-node: &node
  image: kvorum:local
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  mem_limit: 1g
  secrets: [cluster-secret, default-password]
  environment:
    # kvorum-0 is machine 1.
    KVORUM_ID: ordinal
    # More groups need cluster clients; see docs/machines.md.
    KVORUM_GROUPS: "1"
    KVORUM_MEMBER: >-
      1=kvorum-0:6379/kvorum-0:7379,
      2=kvorum-1:6379/kvorum-1:7379,
      3=kvorum-2:6379/kvorum-2:7379
    KVORUM_PEER_LISTEN: "[::]:7379"
    KVORUM_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret
    KVORUM_PASSWORD_FILE: /run/secrets/default-password
    KVORUM_MEMORY_MAX: 768MiB
    # Libraries that check the role can write through any node.
    KVORUM_REPORT_ROLE: master

services:
  kvorum-0:
    <<: *node
    hostname: kvorum-0
    ports: ["127.0.0.1:6381:6379"]
    volumes: ["data-0:/var/lib/kvorum"]
  kvorum-1:
    <<: *node
    hostname: kvorum-1
    ports: ["127.0.0.1:6382:6379"]
    volumes: ["data-1:/var/lib/kvorum"]
  kvorum-2:
    <<: *node
    hostname: kvorum-2
    ports: ["127.0.0.1:6383:6379"]
    volumes: ["data-2:/var/lib/kvorum"]

volumes:
  data-0:
  data-1:
  data-2:

secrets:
  cluster-secret:
    file: secrets/cluster-secret
  default-password:
    file: secrets/default-password
