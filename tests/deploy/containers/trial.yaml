# What tests add to compose.cluster.yaml: nodes that give a request up sooner, and one whose volume is soon full.
x-node: &node
  environment:
    CQUEUE_REQUEST_TIMEOUT_S: "2"
  # The tests ask the nodes themselves. A health check would start processes in a container that is being paused.
  healthcheck: &unchecked
    disable: true

services:
  node1: *node
  node2: *node
  node3: *node

  # Holds the small volume, which would be gone with the last container that has it, and fills it when told to.
  holder:
    image: ${CQUEUE_IMAGE}
    entrypoint: [sleep, infinity]
    stop_signal: SIGKILL
    healthcheck: *unchecked
    networks: [clients]
    volumes:
      - node3:/var/lib/cqueue

networks:
  raft:
    ipam:
      config:
        - subnet: 198.19.255.0/24 # so that a node can be given an address

volumes:
  node3:
    driver_opts:
      type: tmpfs
      device: tmpfs
      o: size=32m,uid=10001,gid=10001,mode=0750
