name: stock
services:
  notes:
    image: ${REGISTRY}/notes:1
    ports: ["8080:8080"]
    environment:
      JAVA_TOOL_OPTIONS: -Xmx400m -Djavax.net.ssl.trustStore=/run/scp/cacerts
      PEER: https://${REGISTRY}/v2/
    depends_on: [mongodb, redis]
  mongodb:
    image: ${REGISTRY}/mongodb:8
    command: --bind_ip_all --wiredTigerCacheSizeGB 0.25
    shm_size: 96m
    volumes: [documents:/data/db]
  redis:
    image: ${REGISTRY}/redis:7
    command: --appendonly yes --appendfsync always --protected-mode no
    mem_limit: 128m
    sysctls: {net.core.somaxconn: 777}
  ssh:
    image: ${REGISTRY}/openssh:9
    mem_limit: 128m
    environment: [PUBLIC_KEY]
    volumes: [./keys:/keys:ro]
volumes:
  documents:
