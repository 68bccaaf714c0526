x-small: &small
  mem_limit: 64m
  stop_grace_period: 1s

services:
  web:
    <<: *small
    build:
      context: .
      args:
        REGISTRY: ${REGISTRY:?}
    ports: ["80:8080"]
    volumes: [data:/data]

  notice:
    <<: *small
    image: ${REGISTRY}/notice:1
    command: httpd -f -p 8081 -h /www
    ports: ["8081:8081"]

  scanner:
    <<: *small
    image: ${REGISTRY}/forge:1
    command: perl /code/answer.pl tcp 2222
    ports: ["2222:2222"]
    volumes: ["./code:/code:ro"]

  sensor:
    <<: *small
    image: ${REGISTRY}/forge:1
    command: perl /code/answer.pl udp 10000
    ports: ["10000:10000/udp"]
    volumes: ["./code:/code:ro"]

volumes:
  data:
